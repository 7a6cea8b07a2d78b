/** Nodes and their membership state, as gossip presents them to the other components. */
import type { GenericSchema } from 'valibot'
import type { Brand } from './brand.ts'
import type { Endpoint } from './endpoint.ts'

/**
 * Identifies a node: the first 16 bytes of the SHA-256 of its Ed25519 public key, as 32 lower-case
 * hex digits. Only the owner of that key can sign messages for the node. Its address may change.
 */
export type NodeId = Brand<string, 'NodeId'>

/** Returns undefined unless the text is 32 lower-case hex digits. */
export function parseNodeId(text: string): NodeId | undefined {
  return /^[0-9a-f]{32}$/.test(text) ? (text as NodeId) : undefined
}

/**
 * A member's state as seen by this node.
 *
 * - `alive`: its daemon responds.
 * - `unmanaged`: its daemon has stopped or does not respond, but its host still answers TCP probes.
 * - `suspect`: its daemon does not respond, and nothing shows that its host still runs.
 * - `dead`: its daemon has been silent for some seconds, and its host answers no probe.
 * - `left`: it announced its departure.
 */
export type MemberState = (typeof MEMBER_STATES)[number]

/** The member states, from the healthiest to the least healthy. */
export const MEMBER_STATES = ['alive', 'unmanaged', 'suspect', 'dead', 'left'] as const

/**
 * Why a peer's backend is avoided.
 *
 * - `suspect`: it may be down. It gets new connections only if its service has no better backend.
 * - `dead`: its host or its container is gone. It is removed from its service unless no other
 *   backend is left.
 * - `closed`: its port refused connections while its node's daemon was down. It is never used.
 */
export type BackendReachability = 'suspect' | 'dead' | 'closed'

/**
 * The conclusion from probing one backend: a reason to avoid it, or `answering` for a backend on
 * another machine that still works although the node that published it is down.
 */
export type BackendProbeVerdict = BackendReachability | 'answering'

/** A node of the cluster, as this node's gossip sees it. */
export interface Member {
  readonly id: NodeId
  /** The address and port on which the member listens for gossip. */
  readonly endpoint: Endpoint
  readonly state: MemberState
  /**
   * The SWIM incarnation number. It increases when the node starts, refutes a suspicion, changes
   * its address or leaves.
   */
  readonly incarnation: number
  readonly isSelf: boolean
  /**
   * Set if the member was declared permanently gone. It is removed from the member list as soon as
   * its state is `dead`.
   */
  readonly isEvicted?: true
  /** The smoothed round-trip time. Absent until the member has been probed. */
  readonly rttMs?: number
  /**
   * Each node numbers the changes to its gossip records. This is the number of the member's latest
   * change that this node has received, or 0 if it has received none.
   */
  readonly replicatedVersion: number
  /**
   * The number of the latest change to the member's gossip records that any peer has announced. If
   * it exceeds {@link replicatedVersion}, this node has not received all changes yet.
   */
  readonly knownVersion: number
  readonly recordCount: number
  /**
   * Set if this node uses the member's records differently than its state implies. For example, an
   * alive member is avoided if only this node cannot reach it.
   */
  readonly visibility?: Visibility
  /**
   * The member's backends for which probes gave a different result than for its host, keyed as in
   * `tcp/10.0.0.1:8080`. Backends are probed only while the member's daemon is down.
   */
  readonly backendVerdicts?: ReadonlyMap<string, BackendProbeVerdict>
  /** The member is unmanaged, and its host answers again after an outage that may have ended its tasks. */
  readonly mayHaveRebooted?: true
}

/**
 * How this node uses the gossip records of another node, such as that node's backends.
 *
 * - `shown`: the records are used normally.
 * - `suspect`: the backends get new connections only if a service has no better backend. Open
 *   connections continue.
 * - `dead`: the backends are used only if a service has no other backend.
 * - `hidden`: the records are ignored.
 */
export type Visibility = 'shown' | 'suspect' | 'dead' | 'hidden'

/**
 * Returns the extent to which this node uses a member's gossip records, such as its backends. For
 * example, the result is `shown` (used normally) for a healthy member, and `hidden` (ignored) for
 * an unknown node.
 */
export function visibilityOf(member: Member | undefined): Visibility {
  if (member === undefined || member.state === 'left') return 'hidden'
  const { state, visibility } = member
  return visibility ?? (state === 'alive' || state === 'unmanaged' ? 'shown' : state)
}

/**
 * A location within which traffic is cheap, such as a rack, a data hall or an availability zone.
 */
export type LocalityZone = Brand<string, 'Zone'>

/**
 * Validates the name of a rack or availability zone: 1 to 63 letters, digits, `-`, `_`, `.` and
 * `/`.
 */
export function parseZone(text: string): LocalityZone | undefined {
  return /^[\w./-]{1,63}$/.test(text) ? (text as LocalityZone) : undefined
}

/**
 * A handle on a cluster key, the shared secret that encrypts gossip. Other components can derive
 * their own keys from it, but cannot read the secret itself.
 */
export interface SubkeyDeriver {
  /** The key's id, 8 hex digits, as `navstar cluster keys list` lists it. */
  readonly id: string
  /**
   * Derives a key with HKDF-SHA-256. All nodes that have this cluster key get the same result for
   * the same `context`.
   */
  derive(context: DerivationContext): Uint8Array
}

/** The inputs of a key derivation. */
interface DerivationContext {
  /**
   * The purpose of the derived key, e.g. `overlay networks`. Different purposes yield different keys
   * from the same cluster key.
   */
  readonly purpose: string
  /** The HKDF salt. Different salts yield different keys for the same purpose. */
  readonly salt: Uint8Array
  readonly lengthBytes: number
}

/** The member that sent a request. TLS has authenticated its id. */
export interface RpcSender {
  readonly node: NodeId
  /** The request's source address. It is undefined until a standalone node knows its address. */
  readonly address: Endpoint['address'] | undefined
}

/** A JSON object whose `kind` selects the handler. */
export interface RpcRequest {
  readonly kind: string
  readonly [field: string]: unknown
}

/** Requests and responses between members. */
export interface Rpc {
  /**
   * Registers the handler of one kind of request. An error that it throws reaches the sender.
   *
   * @param audit `logged` for an order, which is a request that changes this node's state
   */
  define<Request>(
    kind: string,
    schema: GenericSchema<unknown, Request>,
    handler: (request: Request, sender: RpcSender) => unknown,
    audit?: 'logged',
  ): void
  /**
   * Sends a request to a member, which may be this node, and returns the handler's unvalidated result.
   *
   * @throws NavstarError `NODE_TIMEOUT` on a timeout or for an unknown node, or the handler's error
   */
  call(node: NodeId, request: RpcRequest, timeoutMs: number): Promise<unknown>
}

/** Names the sender of a request for operators, e.g. `10.0.0.2 (3f9a01c2)`. */
export function formatSender({ node, address }: RpcSender): string {
  return `${address ?? 'node'} (${node.slice(0, 8)})`
}
