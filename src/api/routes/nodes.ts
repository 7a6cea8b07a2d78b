/**
 * Routes for gossip membership: list the members, leave the cluster, forget a dead member, and rotate the key. The
 * file also builds the gossip section of the node status.
 */

import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import {
  type Gossip,
  type ObservedEviction,
  type Rotation,
  rotationSchema,
} from '../../gossip/gossip.ts'
import type { Member, MemberState } from '../../model/node.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'
import { formatEndpoint } from '../../model/vip.ts'
import type { ApiRoutes } from '../route.ts'

/** A node as `navstar nodes list` shows it. */
export interface NodeView
  extends Omit<Member, 'id' | 'endpoint' | 'recordCount' | 'visibility' | 'backendVerdicts'> {
  readonly id: string
  /** The node's gossip endpoint, e.g. `10.0.0.1:62501`. */
  readonly address: string
  readonly records: number
}

/** The response of `/v1/navstar/nodes`. */
export interface MembersView {
  readonly self: string
  /** The id of the cluster. Absent on a standalone node. */
  readonly clusterId?: string
  /** True if this node considers all other cluster members suspect or dead. */
  readonly isIsolated: boolean
  /** False until this node has finished its first gossip state sync (anti-entropy) with a peer. */
  readonly isComplete: boolean
  readonly nodes: readonly NodeView[]
  /** The latest evictions since this daemon started, oldest first. Absent if there were none. */
  readonly evictions?: readonly ObservedEviction[]
}

/** The response of `POST /v1/navstar/nodes/forget`, whose body is `{ "node": "ID or prefix" }`. */
export interface ForgetResult {
  readonly id: string
  readonly address: string
  /**
   * `forgotten` if the node was removed from the member list. `pending` if gossip only suspects
   * that the node has failed; it will be removed once it is declared dead.
   */
  readonly state: 'forgotten' | 'pending'
}

/** The response of `/v1/navstar/keys`. */
export interface KeysView extends Rotation {
  /** The id of the cluster key. Absent on a standalone node. */
  readonly keyId?: string | undefined
}

/** The response of `POST /v1/navstar/keys/rotate`, whose body is a {@link Rotation}. */
export interface RotationResult {
  readonly keyId?: string | undefined
  /** The members whose host is down. They fetch the key when they return. */
  readonly offline: readonly string[]
  /** The other members that have not confirmed that they saved the key. */
  readonly failed: readonly string[]
}

/** The gossip section of `/v1/navstar/status`. */
export interface GossipView {
  readonly self: string
  readonly clusterId?: string
  readonly keyId?: string | undefined
  /** The address and port at which peers reach this node. Absent until the socket is bound. */
  readonly listen?: string
  readonly isIsolated: boolean
  readonly isComplete: boolean
  /** Set while the node has a new address, and waits for a peer to rule out that it is a clone. */
  readonly isCloneCheckPending?: true
  /**
   * A diagnostic message for the operator, for example that another host uses this node's identity.
   */
  readonly reason?: string
  /** The number of cluster members in each state. */
  readonly members: Readonly<Record<MemberState, number>>
  readonly records: number
  /** The number of members whose newest gossip records have not reached this node yet. */
  readonly missingVersions: number
}

export function nodeRoutes(gossip: Gossip): ApiRoutes {
  return {
    '/v1/navstar/nodes': () => nodesView(gossip),
    'POST /v1/navstar/leave': () => leave(gossip),
    '/v1/navstar/keys': (): KeysView => ({ keyId: keyIdOf(gossip), ...gossip.lastRotation }),
    'POST /v1/navstar/keys/rotate': (_query, body) => rotateKey(gossip, body),
    'POST /v1/navstar/confirm-identity': () => {
      gossip.confirmIdentity()
      return { self: gossip.self }
    },
    'POST /v1/navstar/nodes/forget': (_query, body) => forget(gossip, body),
  }
}

export function describeGossip(gossip: Gossip): GossipView {
  const { self, clusterId, records, note } = gossip
  const listen = gossip.endpoint()
  const members = { alive: 0, unmanaged: 0, suspect: 0, dead: 0, left: 0 }
  const all = gossip.currentMembers()
  for (const { state } of all) members[state]++
  return {
    self,
    ...(clusterId !== undefined && { clusterId }),
    keyId: keyIdOf(gossip),
    ...(listen !== undefined && { listen: formatEndpoint(listen) }),
    ...(note !== undefined && { reason: note }),
    ...(gossip.isCloneCheckPending && { isCloneCheckPending: true }),
    isIsolated: gossip.isIsolated(),
    isComplete: records.snapshot.isComplete,
    members,
    records: records.snapshot.rows.size,
    missingVersions: all.filter(isBehind).length,
  }
}

/** Returns why a node that belongs to a cluster has not joined it. */
export function describeJoinProblem({ clusterId, joinBlocker }: Gossip): string | undefined {
  return clusterId === undefined ? undefined : joinBlocker
}

function nodesView(gossip: Gossip): MembersView {
  const { self, clusterId, records } = gossip
  const nodes = gossip.currentMembers().map(nodeView)
  return {
    self,
    ...(clusterId !== undefined && { clusterId }),
    isIsolated: gossip.isIsolated(),
    isComplete: records.snapshot.isComplete,
    nodes: nodes.sort((left, right) => (left.id < right.id ? -1 : 1)),
    ...(gossip.evictions.all.length > 0 && { evictions: gossip.evictions.all }),
  }
}

function nodeView({ endpoint, recordCount, ...member }: Member): NodeView {
  return { ...member, address: formatEndpoint(endpoint), records: recordCount }
}

async function leave(gossip: Gossip): Promise<{ readonly left: string }> {
  if (gossip.clusterId === undefined) {
    const cause = 'this node is standalone'
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'leave the cluster', cause })
  }
  await gossip.leave()
  return { left: gossip.self }
}

function keyIdOf({ secrets }: Gossip): string | undefined {
  return secrets.snapshot.rows.keys().next().value
}

async function rotateKey(gossip: Gossip, body: unknown): Promise<RotationResult> {
  const parsed = v.safeParse(rotationSchema, body)
  if (!parsed.success || !parsed.output.members.includes(gossip.self)) {
    const cause = 'expected the lists members, with the id of this node, and removed'
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'replace the cluster key', cause })
  }
  const unconfirmed = await gossip.rotateKey(parsed.output)
  return { keyId: keyIdOf(gossip), ...unconfirmed }
}

function forget(gossip: Gossip, body: unknown): ForgetResult {
  const { member, isPending } = gossip.forget(parseForgetRequest(gossip, body))
  const { id, endpoint } = member
  return { id, address: formatEndpoint(endpoint), state: isPending ? 'pending' : 'forgotten' }
}

const forgetRequestSchema = v.fallback(v.object({ node: v.optional(v.unknown()) }), {})
const nodeIdPrefixSchema = v.pipe(v.string(), v.regex(/^[0-9a-f]{1,32}$/))

/**
 * Returns the node id that a `navstar nodes forget` request names in full or by a unique prefix.
 */
function parseForgetRequest(gossip: Gossip, body: unknown): NodeId {
  const { node: text } = v.parse(forgetRequestSchema, body)
  const attempt = `find node '${String(text)}'`
  if (!v.is(nodeIdPrefixSchema, text)) {
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause: 'that is not a node id' })
  }
  const id = parseNodeId(text)
  if (id !== undefined) return id
  const found = gossip.currentMembers().filter((member) => member.id.startsWith(text))
  const [first] = found
  if (first === undefined) throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', { attempt })
  if (found.length === 1) return first.id
  const cause = `${found.length} ids have this prefix: ${found.slice(0, 3).map((member) => member.id)}`
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
}

function isBehind({ replicatedVersion, knownVersion, state }: Member): boolean {
  return state !== 'left' && replicatedVersion < knownVersion
}
