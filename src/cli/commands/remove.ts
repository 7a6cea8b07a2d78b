/**
 * `navstar nodes remove` and `navstar cluster keys rotate` replace the cluster key. The operator confirms
 * the list of members, and exactly those can obtain the new key. Both commands can be repeated.
 */
import type { KeysView, RotationResult } from '../../api/routes/nodes.ts'
import type { StoreView } from '../../api/routes/store.ts'
import { NavstarError } from '../../base/errors.ts'
import { formatCount } from '../../base/text.ts'
import { type NamedNode, resolveNodeName } from '../../cluster/node-names.ts'
import type { NodeRow, NodesView } from '../../model/cluster-view.ts'
import { parseNodeId } from '../../model/node.ts'
import { CLIENT_FLAGS, type CliCommand, callDaemonApi, type ParsedArgs } from '../command.ts'
import { confirm, requireConsent, YES_FLAG } from '../confirm.ts'
import { moveStore } from './store.ts'

const FLAGS = [YES_FLAG, ...CLIENT_FLAGS.filter(({ name }) => name !== 'json')]
const ROTATION_TIMEOUT_MS = 60_000

export const removeNodeCommand: CliCommand = {
  name: 'nodes remove',
  summary: 'Lock a lost or stolen host out of the cluster',
  description: [
    'Revokes the node and all join tokens, and gives the other members a new cluster key. Members that are',
    'offline fetch it when they return. Separate several nodes with commas. It is safe to repeat.',
  ].join('\n'),
  operands: ['NODE'],
  flags: FLAGS,
  run: (args) => rotate(args, args.operands[0]?.split(',') ?? []),
}

export const rotateKeyCommand: CliCommand = {
  name: 'cluster keys rotate',
  summary: 'Give the members a new cluster key, and revoke all join tokens',
  flags: FLAGS,
  run: (args) => rotate(args, []),
}

async function rotate(args: ParsedArgs, names: readonly string[]): Promise<number> {
  const { nodes } = await callDaemonApi<NodesView>(args, 'cluster/nodes')
  const before = await callDaemonApi<KeysView>(args, 'keys')
  const removed = names.map((name) => findTarget(name, nodes, before))
  const kept = nodes.filter(
    ({ id, state }) => state !== 'left' && !removed.some((node) => node.id === id),
  )
  printNodes('These nodes will be removed and revoked:', removed)
  printNodes('These members will get a new cluster key. Check that you know all of them:', kept)
  await requireConsent(args, 'Replace the cluster key, and revoke all join tokens?')
  const { keyId, ...result } = await callDaemonApi<RotationResult>(args, 'keys/rotate', {
    body: {
      members: kept.map(({ id }) => id),
      removed: removed.map(({ id, host, hostname }) => ({ id, host, hostname })),
    },
    timeoutMs: ROTATION_TIMEOUT_MS,
  })
  console.log(`The cluster key is now ${keyId}. All earlier join tokens are revoked.`)
  const offline = kept.filter(({ id }) => result.offline.includes(id))
  const failed = kept.filter(({ id }) => result.failed.includes(id))
  printNodes(
    'These members are offline. They trust the old key until they have fetched the new one:',
    offline,
  )
  printNodes(
    'These members did not confirm that they saved the key. Start navstar or run navstar status on them, and repeat this command:',
    failed,
  )
  await offerStoreMove(args, kept)
  if (failed.length > 0) return 1
  if (removed.length > 0)
    console.log(
      `Removed ${formatCount(removed.length, 'node')}. Review what it may have changed: navstar cluster drains; navstar networks list; navstar cluster store show`,
    )
  return 0
}

/**
 * Finds a member, or a node that an interrupted run has removed already. A hostile node chooses its own
 * names, so a full id decides, and any other name must fit exactly one node.
 *
 * @throws NavstarError `GOSSIP_MEMBER_UNKNOWN`, `USAGE_INVALID`
 */
function findTarget(name: string, nodes: readonly NodeRow[], { removed }: KeysView): NamedNode {
  const attempt = `remove ${name}`
  const fits = (node: NamedNode): boolean => {
    if (parseNodeId(name) !== undefined) return node.id === name
    try {
      return Boolean(resolveNodeName([node], name))
    } catch {
      return false
    }
  }
  const [node, ...others] = nodes.filter(fits)
  if (others.length > 0 && node !== undefined) {
    const cause = `it may mean ${[node, ...others].map(describeNode).join(' or ')}`
    throw new NavstarError('USAGE_INVALID', {
      attempt,
      cause,
      hint: 'Give the full id of the node.',
    })
  }
  if (node?.isSelf) {
    const hint = 'Run the command on another member, or run: navstar leave'
    throw new NavstarError('USAGE_INVALID', { attempt, cause: 'it is this node', hint })
  }
  const target =
    node ??
    removed.map(({ host = '', ...each }) => ({ ...each, host, state: 'left' as const })).find(fits)
  if (target !== undefined) return target
  const hint =
    'See navstar nodes list. To lock out a node that is no longer listed: navstar cluster keys rotate'
  throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', { attempt, hint })
}

/** The store is rebuilt only after the rotation, so that a hostile holder neither is warned nor supplies the data. */
async function offerStoreMove(args: ParsedArgs, members: readonly NodeRow[]): Promise<void> {
  const store = await callDaemonApi<StoreView>(args, 'store').catch((error: unknown) => {
    // A node without an overlay has no store.
    if (error instanceof NavstarError && error.code === 'ADMIN_NOT_FOUND') return undefined
    throw error
  })
  const holder = store?.holder
  const self = members.find(({ isSelf }) => isSelf)
  if (holder === undefined || self === undefined || members.some(({ id }) => id === holder.id))
    return
  if (await confirm(args, 'The allocation store was on a removed node. Rebuild it on this one?'))
    await moveStore(args, self.id)
  else console.log(`No host can join until you run: navstar cluster store move ${self.host}`)
}

function printNodes(title: string, nodes: readonly NamedNode[]): void {
  if (nodes.length > 0) console.log(title)
  for (const node of nodes) console.log(`  ${describeNode(node)}`)
}

/** The id is complete and comes first, because a hostile node chooses its names and a prefix of its id. */
function describeNode({ id, host, hostname, state }: NamedNode): string {
  return [id, state, host, hostname].filter(Boolean).join('  ')
}
