/**
 * Loads this node's identity key, and checks that the key is not a copy from a cloned disk.
 *
 * The check runs if the host's IP address has changed since the key was last used. The node then
 * queries the cluster under a temporary node id. The host counts as a clone only if a host at
 * another address answers with the same key, or if several copies are starting at the same time. A
 * host that merely changed its address, or was restored from a backup, keeps its identity.
 */
import { networkInterfaces } from 'node:os'
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip, parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import type { GossipOptions } from '../config.ts'
import type { TransportMetrics } from '../transport/context.ts'
import { TlsIdentity } from '../transport/tls.ts'
import { GossipTransport } from '../transport/transport.ts'
import type { MessageSigner } from '../wire/messages.ts'
import { KeyRing } from './keyring.ts'
import { createMessageSigner, generateNodeKeyPair, type SignatureVerifier } from './signer.ts'
import { type CounterFile, openStateDirectory, type SavedState } from './state.ts'

type IdentityContext = Pick<
  DaemonContext,
  'clock' | 'random' | 'log' | 'health' | 'scope' | 'state'
>

/** The node's saved state, signing key and cluster keys, which it needs before it can gossip. */
export interface NodeIdentity {
  readonly state: SavedState
  readonly signer: MessageSigner
  /** This and `tls` are undefined on a standalone node. */
  readonly keys: KeyRing | undefined
  readonly tls: TlsIdentity | undefined
  /**
   * True while this host still has to check whether another host uses the same private key, e.g.
   * after a disk was cloned. The check needs a reachable peer.
   */
  isCloneCheckPending: boolean
  /** True if a clone check that reaches no peer counts as passed. */
  isConfirmed?: boolean
  /** The address at which this host needs no further clone check. */
  checkedAddress: Ip | undefined
  /**
   * A notice for operators about cloned hosts that share a private key, e.g. `host 10.0.0.8 is a
   * clone of this host and now has its own identity`.
   */
  note?: string | undefined
}

/**
 * Loads the node's identity and cluster keys. If the identity was copied from another
 * host, a new one is generated.
 *
 * @param address this host's address, or undefined if it is not known yet
 */
export async function loadIdentity(
  ctx: IdentityContext,
  options: GossipOptions,
  address: Ip | undefined,
  verifySignature?: SignatureVerifier,
): Promise<NodeIdentity> {
  const { clusterId = '', keyFile, stateDirectory } = options
  const state = await openStateDirectory(ctx, stateDirectory, options.clusterId)
  const keys = keyFile ? await KeyRing.load(ctx, { keyFile, stateDirectory }) : undefined
  const identityWithKey = (privateKey: string): NodeIdentity => {
    const signer = createMessageSigner({
      privateKey,
      clusterId,
      verifySignature,
      proveKey: keys && ((node) => keys.proveKey(node)),
    })
    return {
      state,
      keys,
      tls: keys && new TlsIdentity(privateKey, clusterId),
      signer,
      isCloneCheckPending: false,
      checkedAddress: address,
    }
  }
  const identity = identityWithKey(state.privateKeyPem)
  // A removed host has this list only if an operator has admitted it again. A thief may have its old key.
  if (keys?.isRevoked(identity.signer.node)) {
    const { node: self, privateKeyPem } = generateNodeKeyPair()
    await state.replaceIdentity(privateKeyPem)
    ctx.log.warn('this node was removed from the cluster, generated a new identity', { self })
    return identityWithKey(privateKeyPem)
  }
  if (!hasMoved(state.counters, address)) return identity

  const result = await checkForClone(ctx, options, identity, address)
  if (result.kind === 'original') return identity
  if (result.kind === 'unreachable')
    return {
      ...identity,
      isCloneCheckPending: true,
      checkedAddress: undefined,
      note: CLONE_CHECK_PENDING,
    }
  const { node: self, privateKeyPem } = generateNodeKeyPair()
  await state.replaceIdentity(privateKeyPem)
  const original = result.original?.address
  const copied = identity.signer.node
  ctx.log.warn('this host is a clone, generated a new identity', { original, copied, self })
  const note = `this host was cloned from ${original ?? 'another host'} and now has its own identity`
  return { ...identityWithKey(privateKeyPem), note }
}

const CLONE_CHECK_PENDING =
  'waiting for a reachable peer to check whether this host is a clone of another node; open the gossip port for UDP or, if all addresses have changed, run `navstar join TOKEN` with a new token'

/**
 * Checks for a clone again before the node first gossips. At startup, no peer may have been
 * reachable, or the host may not have had its address yet.
 *
 * @returns whether the node may start gossiping
 * @throws NavstarError `NODE_CLONED`
 */
export async function retryCloneCheck(
  ctx: IdentityContext,
  options: GossipOptions,
  identity: NodeIdentity,
  address: Ip,
): Promise<boolean> {
  const isDue = address !== identity.checkedAddress && hasMoved(identity.state.counters, address)
  if (isDue) {
    identity.isCloneCheckPending = true
    identity.note = CLONE_CHECK_PENDING
    const { kind } = await checkForClone(ctx, options, identity, address)
    const attempt = `join as ${identity.signer.node}`
    if (kind === 'clone') throw new NavstarError('NODE_CLONED', { attempt })
    if (kind === 'unreachable' && !identity.isConfirmed) return false
    identity.checkedAddress = address
  }
  if (identity.isCloneCheckPending) identity.note = undefined
  identity.isCloneCheckPending = false
  return true
}

/**
 * Asks peers whether another host uses this node's id, as happens when a disk is cloned. The query
 * goes to the configured seed addresses and to the cluster members that were saved on disk.
 */
async function checkForClone(
  ctx: IdentityContext,
  options: GossipOptions,
  { state, keys, signer }: NodeIdentity,
  address: Ip | undefined,
): Promise<CloneCheckResult> {
  const { seeds, listen } = options
  const known = state.members.saved.map(({ endpoint }) => endpoint)
  const own = [address, ...hostAddresses()]
  const members = [...seeds, ...known].filter((member) => {
    // All nodes are configured with the same seed addresses, so skip this host's own.
    return member.port !== listen.port || !own.includes(member.address)
  })
  if (keys === undefined || members.length === 0) return { kind: 'original' }
  const check = { node: signer.node, members, keys }
  const result = await queryForOriginal(ctx, options, check, address)
  // The only node of a cluster has no peer to wait for. An original would have answered as the seed.
  const isOnlyNode =
    known.length === 0 && members.every((each) => each.address === state.counters.seedAddress)
  return result.kind === 'unreachable' && isOnlyNode ? { kind: 'original' } : result
}

/**
 * Returns true if this host's IP address differs from the one saved by the daemon's previous run.
 * That can mean that the disk was cloned from another host.
 */
function hasMoved({ address: last, isUsed }: CounterFile, address: Ip | undefined): boolean {
  if (last === undefined) return isUsed
  if (address !== undefined) return address !== last
  return !hostAddresses().includes(last)
}

/** Returns the addresses of all interfaces except loopback. */
function hostAddresses(): readonly string[] {
  const all = Object.values(networkInterfaces()).flatMap((links) => links ?? [])
  return all.filter(({ internal }) => !internal).map(({ address }) => address)
}

interface CloneCheck {
  /** The node id of the identity key in this host's state directory. */
  readonly node: NodeId
  /**
   * The peers to query: the configured seed addresses, and the members saved before the last
   * restart.
   */
  readonly members: readonly Endpoint[]
  readonly keys: KeyRing
}

/**
 * Whether this host's private key is a copy of another host's (`clone`) or its own (`original`).
 * `unreachable` means that no peer answered the query.
 */
type CloneCheckResult =
  /**
   * This host's private key was copied from another host, e.g. with a cloned disk. `original` is
   * the address of that host. The address is absent if the check found only a second clone with the
   * same key.
   */
  | { readonly kind: 'clone'; readonly original?: Endpoint }
  | { readonly kind: 'original' }
  | { readonly kind: 'unreachable' }

const QUERY_INTERVAL_MS = 300
const QUERY_FANOUT = 6
/** How long to wait for any peer to reply when asking whether this node's id is already in use. */
const PEER_TIMEOUT_MS = 3000
/**
 * After the first reply from a peer, the check for a duplicate node id continues for this long.
 * That gives another host with the same id time to reply.
 */
const ORIGINAL_TIMEOUT_MS = 1000

const NO_METRICS: TransportMetrics = {
  sent: () => undefined,
  received: () => undefined,
  rejected: () => undefined,
  dropped: () => undefined,
}

/**
 * Asks peers, for up to four seconds, whether another host uses this node id. The queries are sent
 * under a temporary node id, so that they do not disturb that host.
 */
async function queryForOriginal(
  { clock, random, log, scope }: IdentityContext,
  { clusterId = '', listen, datagramBytes }: GossipOptions,
  { node, members, keys }: CloneCheck,
  address: Ip | undefined,
): Promise<CloneCheckResult> {
  const wakeup = new Wakeup()
  /**
   * The address of the node with this host's node id, according to a peer's member list. That
   * address is queried too, because an answer from it with the same node id proves that this host
   * is a clone.
   */
  let originalEndpoint: Endpoint | undefined
  let clone: CloneCheckResult | undefined
  let firstResponseMs = Number.POSITIVE_INFINITY
  const any = members.some((member) => familyOf(member.address) === 6) ? '::' : '0.0.0.0'
  const opening = GossipTransport.open(
    { clock, random, log },
    {
      identity: new TlsIdentity(generateNodeKeyPair().privateKeyPem, clusterId),
      clusterId,
      keys,
      datagramBytes,
      events: NO_METRICS,
      listen: { address: listen.address ?? address ?? (parseIp(any) as Ip), port: listen.port },
      onUnreachable: () => undefined,
      onReceived: ({ from, endpoint, messages }) => {
        firstResponseMs = Math.min(firstResponseMs, clock.nowMs())
        if (from === node) clone = { kind: 'clone', original: endpoint }
        for (const message of messages) {
          if (message.kind === 'alive' && message.node === node) originalEndpoint = message.endpoint
          if (message.kind === 'clone-query' && message.node === node) clone ??= { kind: 'clone' }
        }
        wakeup.wake()
      },
    },
  )
  const transport = await opening.catch((error) => {
    log.debug('failed to open the transport for the clone check', { error })
  })
  if (transport === undefined) return { kind: 'unreachable' }
  const startMs = clock.nowMs()
  try {
    // The original gets its full time even if the network came up just before the first timeout.
    const deadlineMs = () =>
      Number.isFinite(firstResponseMs)
        ? firstResponseMs + ORIGINAL_TIMEOUT_MS
        : startMs + PEER_TIMEOUT_MS
    while (clock.nowMs() < deadlineMs()) {
      const first = Math.floor(random.next() * members.length)
      const targets = [...members.slice(first), ...members.slice(0, first)].slice(0, QUERY_FANOUT)
      for (const endpoint of originalEndpoint === undefined
        ? targets
        : [originalEndpoint, ...targets])
        transport.send({ endpoint }, 'datagram', [{ kind: 'clone-query', node }])
      await wakeup.wait({ signal: scope.signal, limit: { clock, timeoutMs: QUERY_INTERVAL_MS } })
      if (clone !== undefined) return clone
    }
  } finally {
    await transport.close()
  }
  return { kind: firstResponseMs < Number.POSITIVE_INFINITY ? 'original' : 'unreachable' }
}
