/** `navstar cluster store` shows and moves the allocation store of the overlay, through the local daemon. */

import { text } from 'node:stream/consumers'
import type { StoreView } from '../../api/routes/store.ts'
import type { MoveResult } from '../../overlay/overlay.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  type CliGroup,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { formatProblems } from '../format.ts'
import { runViewCommand, VIEW_FLAGS } from '../watch.ts'

const showStoreCommand: CliCommand = {
  name: 'cluster store show',
  summary: 'Show where the allocation store is',
  description: 'Exits with 1 if it does not answer, or if nodes use different stores.',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => callDaemonApi<StoreView>(args, 'store'),
      format: formatStore,
      isHealthy: ({ problems }) => problems.length === 0,
    }),
}

export const storeGroup: CliGroup = {
  name: 'cluster store',
  summary: 'Show or move the allocation store of the overlay networks',
  defaultCommand: showStoreCommand,
  commands: [
    showStoreCommand,
    {
      name: 'cluster store move',
      summary: 'Move the store to a node or to ZooKeeper',
      description: [
        'TARGET is a node, or zk://USER:PASSWORD@HOSTS/PATH. With - as TARGET, it is read from standard input,',
        'which keeps a password out of ps.',
        '',
        'Containers are not affected. If the old store is lost, the nodes rebuild it. The move overrides the',
        'option overlay-store on all nodes, also on those that join later.',
      ].join('\n'),
      operands: ['TARGET'],
      flags: CLIENT_FLAGS,
      run: move,
    },
  ],
}

/** Longer than the daemon's own limits for copying the store and for the nodes to follow. */
const MOVE_TIMEOUT_MS = 120_000

async function move(args: ParsedArgs): Promise<number> {
  const [operand = ''] = args.operands
  const target = operand === '-' ? (await text(process.stdin)).trim() : operand
  return moveStore(args, target)
}

/** Moves the store and prints the result. @throws NavstarError `STORE_MOVE_FAILED` */
export async function moveStore(args: ParsedArgs, target: string): Promise<number> {
  const request = { body: { target }, timeoutMs: MOVE_TIMEOUT_MS }
  printView(args, await callDaemonApi<MoveResult>(args, 'store/move', request), formatMove)
  return 0
}

const KIND_NAMES = { node: 'embedded', zookeeper: 'ZooKeeper', file: 'a file on this host' }

function formatStore(view: StoreView): string {
  const { kind, location, configured, moves, holder, nodes, differing, problems } = view
  const overridden = moves > 0 ? `, overridden by move ${moves}` : ''
  const rows = [
    ['store', `${location} (${KIND_NAMES[kind]})`],
    ...(holder ? [['node', `${holder.id.slice(0, 8)}, ${holder.state}`]] : []),
    ...(holder?.file ? [['file', holder.file]] : []),
    ['configured', `${configured}${overridden}`],
    ['used by', nodes === 1 ? '1 running node' : `${nodes} running nodes`],
    ...differing.map((node) => ['differs', `${node.address} uses ${node.location}`]),
  ]
  return [...alignColumns(rows), ...formatProblems(problems)].join('\n')
}

function formatMove({ location, outcome, pendingNodes }: MoveResult): string {
  if (outcome === 'unchanged') return `the store is already at ${location}`
  const method =
    outcome === 'copied'
      ? 'its data was copied'
      : 'the old store did not answer, so the nodes rebuild its data'
  const subject = pendingNodes === 1 ? '1 node has' : `${pendingNodes} nodes have`
  const pending = pendingNodes > 0 ? `\n${subject} not followed yet, and will on returning` : ''
  return `the store is now at ${location}; ${method}${pending}`
}
