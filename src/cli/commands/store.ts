/** `navstar store` shows and moves the allocation store of the overlay, through the local daemon. */
import { text } from 'node:stream/consumers'
import type { StoreView } from '../../api/routes/store.ts'
import type { StoreMoveResult } from '../../overlay/overlay.ts'
import {
  API_CLIENT_FLAGS,
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printTextOrJson,
} from '../command.ts'
import { runFetchAndPrintCommand, WATCH_FLAG } from '../watch.ts'

export const storeCommand: CliCommand = {
  name: 'store',
  summary: 'Show or move the allocation store of the overlay networks',
  description: [
    'Uses the running daemon of any node.',
    '',
    'show          Shows where the store is. Exits with 1 if it does not answer, or if nodes use different stores.',
    'move TARGET   Moves the store to a node (address, host name or id) or to zk://USER:PASSWORD@HOSTS/PATH.',
    '              Containers are not affected. If the old store is lost, the nodes rebuild it.',
    '              The move overrides the option overlay-store on all nodes, also on those that join later.',
    '              With - as TARGET, it is read from standard input, which keeps a password out of ps.',
  ].join('\n'),
  operands: ['', 'show', 'move TARGET'],
  flags: [{ ...WATCH_FLAG, forms: ['', 'show'] }, ...API_CLIENT_FLAGS],
  run,
}

/** Longer than the daemon's own limits for copying the store and for the nodes to follow. */
const MOVE_TIMEOUT_MS = 120_000

async function run(args: ParsedArgs): Promise<number> {
  const [action, operand = ''] = args.operands
  if (action !== 'move')
    return runFetchAndPrintCommand(args, {
      fetch: () => callDaemonApi<StoreView>(args, 'store'),
      format: formatStore,
      isHealthy: ({ problems }) => problems.length === 0,
    })
  const target = operand === '-' ? (await text(process.stdin)).trim() : operand
  const request = { body: { target }, timeoutMs: MOVE_TIMEOUT_MS }
  printTextOrJson(
    args,
    await callDaemonApi<StoreMoveResult>(args, 'store/move', request),
    formatMove,
  )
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
  const problemLines = problems.map(
    ({ code, message, hint }) => `problem ${code}: ${message}\n  hint: ${hint}`,
  )
  return [...alignColumns(rows), ...problemLines].join('\n')
}

function formatMove({ location, outcome, pendingNodes }: StoreMoveResult): string {
  if (outcome === 'unchanged') return `the store is already at ${location}`
  const method =
    outcome === 'copied'
      ? 'its data was copied'
      : 'the old store did not answer, so the nodes rebuild its data'
  const subject = pendingNodes === 1 ? '1 node has' : `${pendingNodes} nodes have`
  const pending = pendingNodes > 0 ? `\n${subject} not followed yet, and will on returning` : ''
  return `the store is now at ${location}; ${method}${pending}`
}
