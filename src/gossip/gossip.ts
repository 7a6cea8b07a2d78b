/**
 * The entry point of the gossip component, which provides cluster membership and replicates each
 * node's records to all nodes. `startGossip` loads the node's identity and binds the sockets. If
 * the node IP is not known yet or may change, a background loop retries and rebinds as needed.
 */

import { pollUntil, sleepUntilNextPeriod } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import type { LostState } from '../base/lost-state.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { type Admission, redeemJoinToken } from './admission/client.ts'
import {
  formatJoinToken,
  formatSeed,
  type JoinToken,
  JoinTokenStore,
  parseJoinToken,
  parseSeed,
  stateOfToken,
  TOKEN_ID_PATTERN,
} from './admission/tokens.ts'
import type { GossipOptions } from './config.ts'
import {
  createKeyFile,
  parseKeyFile,
  readCurrentKeys,
  readKeyFile,
  rotatedKeysPathOf,
  rotationSchema,
} from './identity/keyring.ts'
import type { SignatureVerifier } from './identity/signer.ts'
import { loadNodeId } from './identity/state.ts'
import { GossipNode, type GossipRuntime } from './node.ts'
import { SeedList } from './seeds.ts'

export type { Rotation } from './identity/keyring.ts'
export type { ObservedEviction } from './runner.ts'
export type { Admission, JoinToken }
export {
  createKeyFile,
  formatJoinToken,
  formatSeed,
  JoinTokenStore,
  loadNodeId,
  parseJoinToken,
  parseKeyFile,
  parseSeed,
  readCurrentKeys,
  readKeyFile,
  redeemJoinToken,
  rotatedKeysPathOf,
  rotationSchema,
  stateOfToken,
  TOKEN_ID_PATTERN,
}

/** This node's IP address, or a function that returns it once it is known. */
type NodeIpSource = Ip | (() => Ip | undefined)

/** The running gossip component, without the methods that only `startGossip` may call. */
export type Gossip = Omit<
  GossipNode,
  | 'listen'
  | 'prepare'
  | 'joinBlocker'
  | 'completeWhenAlone'
  | 'admission'
  | 'isAlone'
  | 'sendingKey'
  | 'setSeeds'
  | 'seedAddress'
> &
  Readonly<Pick<GossipNode, 'joinBlocker'>>

interface GossipDependencies {
  /** A faster replacement for the Ed25519 verification of `node:crypto`. */
  readonly verifySignature?: SignatureVerifier
  readonly nodeIp: NodeIpSource
  /** If absent, the host is assumed to have no entries of other nodes. */
  readonly lostState?: LostState
  /** The options that a host receives when it joins with a token, by option name. */
  readonly sharedOptions?: () => Readonly<Record<string, string>>
}

/** How often to check whether this node's IP address is available, until the sockets are bound. */
const RETRY_MS = 200
/** The interval at which the node IP is checked for changes once the sockets are bound. */
const WATCH_MS = 1000

/**
 * Starts gossip. With a fixed `nodeIp` the sockets are bound when this returns, unless the node is
 * still checking whether its identity was cloned from another host. If `nodeIp` is a function,
 * gossip starts once it returns a bindable address, and rebinds when that changes.
 *
 * @throws NavstarError `GOSSIP_STATE_UNUSABLE`; `GOSSIP_BIND_FAILED`, with a fixed `nodeIp` only
 */
export async function startGossip(
  ctx: GossipRuntime,
  options: GossipOptions,
  { nodeIp, lostState, verifySignature, sharedOptions }: GossipDependencies,
): Promise<Gossip> {
  const gossipCtx = { ...ctx, log: ctx.log.child('gossip') }
  const address = chooseAdvertisedAddress(options, nodeIp)
  const currentAddress = typeof address === 'function' ? address : () => address
  const seeds = new SeedList(options)
  await seeds.resolve()
  const resolved = { ...options, seeds: seeds.endpoints }
  const node = await GossipNode.open(gossipCtx, resolved, currentAddress(), verifySignature)
  if (sharedOptions) node.admission.sharedOptions = sharedOptions
  if (options.seeds.length > 0 || options.seedNames)
    ctx.scope.run((signal) => seeds.maintain(ctx, node, signal))
  if (node.clusterId !== undefined) watchProblems(ctx.health, node)
  node.completeWhenAlone(lostState)
  if (typeof address === 'function' || node.isCloneCheckPending || !(await node.prepare(address))) {
    ctx.scope.run((signal) => watchAddress(gossipCtx, seeds, { node, currentAddress }, signal))
  } else await node.listen(address)
  return node
}

function watchProblems(health: DaemonContext['health'], node: GossipNode): void {
  health.watch('NOT_JOINED', () => node.joinBlocker && `not joined: ${node.joinBlocker}`)
  health.watch('PARTITIONED', () => node.isIsolated() && 'partitioned: no other node answers')
  health.watch(
    'GOSSIP_SYNCING',
    () => !node.records.snapshot.isComplete && (node.note ?? 'still syncing'),
  )
  health.watch('RECORDS_OVER_QUOTA', () => node.quotaProblems.list())
}

/** Returns the address that peers use. An explicit listen address overrides the node IP. */
function chooseAdvertisedAddress(
  { clusterId, listen }: GossipOptions,
  address: NodeIpSource,
): NodeIpSource {
  const listening =
    listen.address === undefined || UNSPECIFIED.includes(listen.address)
      ? undefined
      : listen.address
  if (typeof address !== 'function') return listening ?? address
  return () => listening ?? address() ?? (clusterId === undefined ? LOOPBACK : undefined)
}

const UNSPECIFIED: readonly string[] = ['0.0.0.0', '::']
const LOOPBACK: Ip = parseIp('127.0.0.1') as Ip

/**
 * Binds the gossip sockets to the node's IP address once that address is usable, and rebinds them
 * whenever it changes.
 */
async function watchAddress(
  { clock, log }: Pick<DaemonContext, 'clock' | 'log'>,
  seeds: SeedList,
  { node, currentAddress }: { node: GossipNode; currentAddress: () => Ip | undefined },
  signal: AbortSignal,
): Promise<void> {
  const isDue = (address: Ip | undefined) =>
    currentAddress() !== address ||
    node.joinBlocker !== undefined ||
    node.isCloneCheckPending ||
    node.isAlone()
  // A node that gives up on its seeds must not look healthy until the next poll.
  const stop = node.records.onChange(({ snapshot }) => {
    if (!snapshot.isComplete) return
    stop()
    const self = node.endpoint()
    if (self !== undefined && node.isAlone())
      node.joinBlocker ??= seeds.describeFailure(self, node.seedAddress)
  })
  let before = node.joinBlocker
  for (;;) {
    const address = currentAddress()
    node.joinBlocker = address === undefined ? NO_ADDRESS : await tryJoin(node, address, seeds)
    const hasChanged = address !== undefined && node.joinBlocker !== before
    if (hasChanged && node.joinBlocker !== undefined)
      log.warn('cannot join the cluster yet, will retry', { cause: node.joinBlocker })
    before = node.joinBlocker
    const isWaiting = node.clusterId !== undefined && node.endpoint() === undefined
    if (isWaiting) await sleepUntilNextPeriod(clock, RETRY_MS, signal)
    else await pollUntil(() => isDue(address), { clock, periodMs: WATCH_MS, signal })
  }
}

const NO_ADDRESS =
  'waiting for this node’s address from the Mesos agent or, without an agent, from a default route'

/**
 * Tries to bind the gossip sockets and join the cluster.
 *
 * @returns a message for operators if binding fails or no seed node answers. Returns undefined on
 * success. Also returns undefined if the attempt is postponed, because this host is still checking
 * whether another host uses the same node id.
 */
async function tryJoin(node: GossipNode, address: Ip, seeds: SeedList) {
  if (!(await node.prepare(address))) return undefined
  try {
    await node.listen(address)
  } catch (error) {
    if (error instanceof NavstarError && error.code === 'GOSSIP_BIND_FAILED') return error.message
    throw error
  }
  const self = { address, port: node.endpoint()?.port ?? 0 }
  return node.isAlone() ? seeds.describeFailure(self, node.seedAddress) : undefined
}
