/**
 * Builds the list of overlay peers from the VTEPs and subnets that nodes advertise by gossip.
 *
 * Two nodes can advertise the same subnet, VTEP address, MAC or node IP. For example, a node can
 * return from an outage after its subnet was given to another node. The kernel can route to only
 * one of them, so `ConflictResolver` picks a winner. Its rules are deterministic, so all remaining
 * nodes pick the same one.
 */
import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../../base/errors.ts'
import type { Scope } from '../../base/scope.ts'
import { Table } from '../../base/table.ts'
import type { Ip } from '../../model/ip.ts'
import { deriveVtepMac, type Mac } from '../../model/mac.ts'
import { type SubnetKey, subnetKeyOf } from '../../model/network.ts'
import { MEMBER_STATES, type Member, type MemberState, type NodeId } from '../../model/node.ts'
import {
  GOSSIP_RECORD_KINDS,
  type GossipRecordId,
  type GossipRecordWithOrigin,
  parseGossipRecordId,
} from '../../model/record.ts'
import type { PeerSubnetOrVtepAdvertisement } from '../subnets/schema.ts'
import { decodeVtepGossipRecord, type OverlayPeer } from './peer.ts'

/**
 * This node's id, the list of cluster members, and the records that all nodes publish by gossip.
 */
export interface GossipMemberAndRecordTables {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, GossipRecordWithOrigin>
  readonly members: Table<NodeId, Member>
}

/**
 * This host's node IP and VTEP MAC. They are used to recognize gossip records that this host
 * published under an earlier node id.
 */
export interface OwnIpAndVtepMac {
  readonly nodeIp: () => Ip | undefined
  /** The MAC of the VXLAN device that was in the kernel when the daemon started. */
  readonly inheritedMac: Mac | undefined
}

/**
 * Maintains the list of nodes to which this node has VXLAN tunnels. A node is listed until it
 * leaves the cluster or is removed from the gossip membership. A node that has stopped responding
 * to gossip stays listed, because its containers may still be running.
 */
export class OverlayPeerTracker {
  /**
   * The VTEPs and subnets of all other nodes. The table is marked as fully loaded once gossip has
   * received the records of the cluster.
   */
  readonly peers: Table<NodeId, OverlayPeer> = new Table()
  readonly #sources: GossipMemberAndRecordTables
  readonly #onProblem: (problem: NavstarError) => void
  readonly #advertised = new Map<NodeId, OverlayPeer>()
  readonly #resolver = new ConflictResolver()
  readonly #unreadable = new Map<NodeId, NavstarError>()
  readonly #conflicts = new Map<NodeId, NavstarError>()
  readonly #listeners = new Set<() => void>()
  readonly #host: OwnIpAndVtepMac | undefined
  /**
   * The VTEP and subnets that this host last advertised under each of its previous node ids. A
   * previous id is recognized by having this host's IP address. Its entry stays after the id has
   * been removed from the cluster.
   */
  readonly #predecessors = new Map<NodeId, OverlayPeer>()

  /** Watches the gossip records and the membership for changes until shutdown. */
  constructor(
    sources: GossipMemberAndRecordTables,
    scope: Scope,
    onProblem: (problem: NavstarError) => void,
    host?: OwnIpAndVtepMac,
  ) {
    this.#host = host
    const { records, members } = sources
    this.#sources = sources
    this.#onProblem = onProblem
    this.#applyRecords(records.snapshot.rows.keys())
    scope.defer(records.onChange(({ keys }) => this.#applyRecords(keys)))
    scope.defer(members.onChange(({ keys }) => this.#updateCandidates(keys)))
  }

  /** The current errors for invalid records and for conflicts between nodes. */
  get problems(): readonly NavstarError[] {
    return [...this.#unreadable.values(), ...this.#conflicts.values()]
  }

  /**
   * Sets this node's own VTEP and subnets. They take precedence over any conflicting advertisement
   * from a peer.
   */
  setOwn(own: OverlayPeer | undefined): void {
    const { self } = this.#sources
    const candidate = own && { peer: own, state: 'alive' as const, isSelf: true }
    this.#publishPeers(this.#resolver.set(self, candidate))
  }

  /**
   * Lists the nodes on other hosts that advertise this subnet as their own. If several nodes
   * advertise it, all of them are listed.
   */
  advertisersOfSubnet(key: SubnetKey): readonly PeerSubnetOrVtepAdvertisement[] {
    return this.#advertisersOf(SUBNET_PREFIX + key, (subnet) => subnetKeyOf(subnet) === key)
  }

  /** Lists the remote nodes that advertise `address` by gossip as their VTEP address. */
  advertisersOfAddress(address: Ip): readonly PeerSubnetOrVtepAdvertisement[] {
    return this.#advertisersOf(`address ${address}`, () => true)
  }

  /**
   * Lists the nodes that advertise the given MAC address for their VTEP. Nodes on this host are
   * excluded.
   */
  advertisersOfMac(mac: Mac): readonly PeerSubnetOrVtepAdvertisement[] {
    return this.#advertisersOf(`MAC ${mac}`, () => true)
  }

  /**
   * Returns true if this node has replaced the given node. Either `node` is an earlier node id of
   * this host, or it belongs to a machine that had this host's IP address and no longer responds.
   */
  isPredecessor(node: NodeId): boolean {
    // A node that advertises a different underlay address is another host, even if its VTEP MAC
    // matches ours. The MACs match when this host was cloned from that node.
    if (this.#advertised.has(node) && !this.#predecessors.has(node)) return false
    const inheritedMac = this.#host?.inheritedMac
    const peer = this.#predecessors.get(node)
    const mac = peer?.mac ?? (/^[0-9a-f]{32}$/.test(node) ? deriveVtepMac(node) : undefined)
    if (inheritedMac !== undefined && mac === inheritedMac) return true
    return peer !== undefined && this.#sources.members.snapshot.rows.get(node)?.state !== 'alive'
  }

  /**
   * The VTEP and subnets that this host advertised under its previous node id, if any. They match
   * the VXLAN device that the daemon found in the kernel at start-up.
   */
  get inherited(): OverlayPeer | undefined {
    return [...this.#predecessors.values()].findLast(({ mac }) => mac === this.#host?.inheritedMac)
  }

  /**
   * Calls `listener` when a peer changes the VTEP or subnets that it announces by gossip. Returns a
   * function that unsubscribes.
   */
  onAdvertisement(listener: () => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  #advertisersOf(
    resource: string,
    isConcerned: (subnet: OverlayPeer['blocks'][number]) => boolean,
  ): readonly PeerSubnetOrVtepAdvertisement[] {
    const nodeIp = this.#host?.nodeIp()
    return this.#resolver.holdersOf(resource).flatMap((node) => {
      const peer = this.#advertised.get(node)
      if (peer === undefined || peer.nodeIp === nodeIp || this.#predecessors.has(node)) return []
      const isUsed = peer.blocks.some((each) => isConcerned(each) && (each.usage?.used ?? 0) > 0)
      return [{ node, isUsed }]
    })
  }

  #applyRecords(ids: Iterable<GossipRecordId>): void {
    const { self, records } = this.#sources
    const changed = new Set<NodeId>()
    for (const id of ids) {
      const { node, kind } = parseGossipRecordId(id)
      if (kind !== GOSSIP_RECORD_KINDS.vtep || node === self) continue
      const record = records.snapshot.rows.get(id)
      const { peer, problem } = record === undefined ? {} : decodeVtepGossipRecord(record)
      if (peer === undefined) this.#advertised.delete(node)
      else this.#advertised.set(node, peer)
      if (peer !== undefined) this.#notePredecessor(peer)
      this.#setProblem(this.#unreadable, node, problem)
      changed.add(node)
    }
    this.#updateCandidates(changed)
    if (changed.size > 0) for (const listener of this.#listeners) listener()
  }

  #notePredecessor(peer: OverlayPeer): void {
    const nodeIp = this.#host?.nodeIp()
    const isHere =
      nodeIp === undefined ? peer.mac === this.#host?.inheritedMac : peer.nodeIp === nodeIp
    if (isHere) this.#predecessors.set(peer.node, peer)
    else this.#predecessors.delete(peer.node)
  }

  /**
   * Rereads the advertised VTEPs and subnets of the given nodes, after their gossip records or
   * membership states have changed.
   */
  #updateCandidates(nodes: Iterable<NodeId>): void {
    const { self, members } = this.#sources
    const affected = new Set<NodeId>()
    for (const node of nodes) {
      if (node === self) continue
      const state = members.snapshot.rows.get(node)?.state
      const peer = this.#advertised.get(node)
      const isThere = peer !== undefined && state !== undefined && state !== 'left'
      const candidate = isThere ? { peer, state, isSelf: false } : undefined
      for (const each of this.#resolver.set(node, candidate)) affected.add(each)
    }
    this.#publishPeers(affected)
  }

  #publishPeers(nodes: ReadonlySet<NodeId>): void {
    const { rows } = this.peers.snapshot
    const changes = [...nodes].map((node) => {
      const { peer, lost } = this.#resolver.resolve(node)
      this.#setProblem(
        this.#conflicts,
        node,
        lost.length === 0 ? undefined : conflictError(node, lost),
      )
      const before = rows.get(node)
      return [node, isDeepStrictEqual(before, peer) ? before : peer] as const
    })
    this.peers.update(changes, this.#sources.records.snapshot.isComplete)
  }

  #setProblem(
    problems: Map<NodeId, NavstarError>,
    node: NodeId,
    problem: NavstarError | undefined,
  ): void {
    const before = problems.get(node)
    if (problem === undefined) problems.delete(node)
    else if (problem.message !== before?.message) {
      problems.set(node, problem)
      this.#onProblem(problem)
    }
  }
}

function conflictError(node: NodeId, lost: readonly LostConflict[]): NavstarError {
  const attempt = `route to the addresses that ${node} advertises`
  const cause = lost.map(({ resource, holder }) => `${resource} belongs to ${holder}`).join(', ')
  return new NavstarError('PEER_CONFLICT', { attempt, cause })
}

/**
 * A node's advertised VTEP and subnets, with the data that decides which node wins if two advertise
 * the same one.
 */
interface Candidate {
  readonly peer: OverlayPeer
  readonly state: MemberState
  readonly isSelf: boolean
}

/** Assigns each advertised subnet, VTEP address, MAC and node IP to exactly one node. */
class ConflictResolver {
  readonly #candidates = new Map<NodeId, Candidate>()
  /**
   * Maps each subnet, address or MAC to the nodes that advertise it. The value is a single node id,
   * or an array of ids if there is a conflict.
   */
  readonly #holders = new Map<string, NodeId | readonly NodeId[]>()

  /**
   * Replaces or removes the VTEP and subnets that a node advertises. Returns that node, and every
   * node that advertises one of its old or new subnets or addresses. Conflicts must be resolved
   * again for these nodes.
   */
  set(node: NodeId, candidate: Candidate | undefined): ReadonlySet<NodeId> {
    const affected = new Set([node])
    const before = this.#candidates.get(node)
    const [old, now] = [listResources(before), listResources(candidate)]
    if (candidate === undefined) this.#candidates.delete(node)
    else this.#candidates.set(node, candidate)
    for (const resource of new Set([...old, ...now])) {
      const others = this.holdersOf(resource).filter((each) => each !== node)
      for (const other of others) affected.add(other)
      const holders = now.has(resource) ? [...others, node] : others
      const [only] = holders
      if (only === undefined) this.#holders.delete(resource)
      else this.#holders.set(resource, holders.length === 1 ? only : holders)
    }
    return affected
  }

  /**
   * Resolves the conflicts in which other nodes advertise the same subnets or addresses as `node`.
   * Each subnet or address is awarded to one node. The result has two fields:
   *
   * - `lost` lists the subnets and addresses that were awarded to another node.
   * - `peer` describes `node` without the lost subnets. It is absent if `node` lost its VTEP
   *   address, node IP or MAC, because a tunnel needs all three.
   */
  resolve(node: NodeId): { readonly peer?: OverlayPeer; readonly lost: readonly LostConflict[] } {
    const candidate = this.#candidates.get(node)
    if (candidate === undefined || candidate.isSelf) return { lost: [] }
    const { peer } = candidate
    // Ignore a node whose underlay IP address has been taken over by a newer node, for example the
    // same host with a new node id. This is not reported as a conflict.
    if (this.#isReplaced(candidate)) return { lost: [] }
    const lost = [...listResources(candidate)].flatMap((resource): LostConflict[] => {
      if (this.holdersOf(resource).length === 1) return []
      const [first] = this.#rank(resource).filter((each) => !this.#isReplaced(each))
      return first === undefined || first === candidate
        ? []
        : [{ resource, holder: first.peer.node }]
    })
    const resources = new Set(lost.map(({ resource }) => resource))
    if (resources.size === 0) return { peer, lost }
    if (![...resources].every((resource) => resource.startsWith(SUBNET_PREFIX))) return { lost }
    const blocks = peer.blocks.filter(
      (subnet) => !resources.has(SUBNET_PREFIX + subnetKeyOf(subnet)),
    )
    return { peer: { ...peer, blocks }, lost }
  }

  /**
   * Returns true if a different node id has taken over this candidate's underlay IP address. That
   * happens in two cases. The same host has a new node id, which shows in an unchanged VTEP MAC. Or
   * the candidate has stopped responding, and a new machine uses its address.
   */
  #isReplaced(candidate: Candidate): boolean {
    const resource = `node ${candidate.peer.nodeIp}`
    if (this.holdersOf(resource).length === 1) return false
    const [first = candidate] = this.#rank(resource)
    const isSuccessor = first.peer.mac === candidate.peer.mac || candidate.state !== 'alive'
    return first !== candidate && isSuccessor
  }

  /**
   * Returns the nodes that advertise the given subnet or address. If there are several, the node
   * that gets to use it comes first.
   */
  #rank(resource: string): readonly Candidate[] {
    const candidates = this.holdersOf(resource).flatMap((each) => this.#candidates.get(each) ?? [])
    return candidates.toSorted((left, right) => compare(left, right, resource))
  }

  holdersOf(resource: string): readonly NodeId[] {
    const holders = this.#holders.get(resource) ?? []
    return typeof holders === 'string' ? [holders] : holders
  }
}

/**
 * A conflict in which two nodes advertise the same subnet, IP address or MAC address. `holder` is
 * the node that is allowed to use it.
 */
interface LostConflict {
  /**
   * The subnet or address that two nodes both advertise, e.g. `address 44.128.0.5`. A subnet is
   * written as `subnet <network id>/<subnet index>`.
   */
  readonly resource: string
  readonly holder: NodeId
}

const SUBNET_PREFIX = 'subnet '

function listResources(candidate: Candidate | undefined): ReadonlySet<string> {
  if (candidate === undefined) return new Set()
  const { mac, address, address6, nodeIp, blocks } = candidate.peer
  return new Set([
    `MAC ${mac}`,
    `address ${address}`,
    ...(address6 === undefined ? [] : [`address ${address6}`]),
    `node ${nodeIp}`,
    ...blocks.map((subnet) => SUBNET_PREFIX + subnetKeyOf(subnet)),
  ])
}

/**
 * Orders two nodes that advertise the same subnet or address. The node that sorts first wins the
 * conflict. The criteria are, in order:
 *
 * - The local node wins.
 * - For a subnet, the node with the more recent reservation wins.
 * - The node that is healthier according to gossip wins.
 * - The node with the lower id wins.
 */
function compare(left: Candidate, right: Candidate, resource: string): number {
  if (left.isSelf !== right.isSelf) return left.isSelf ? -1 : 1
  const versions = versionOf(right, resource) - versionOf(left, resource)
  if (versions !== 0) return versions
  const states = MEMBER_STATES.indexOf(left.state) - MEMBER_STATES.indexOf(right.state)
  if (states !== 0) return states
  return left.peer.node < right.peer.node ? -1 : 1
}

function versionOf({ peer }: Candidate, resource: string): number {
  return (
    peer.blocks.find((subnet) => SUBNET_PREFIX + subnetKeyOf(subnet) === resource)?.version ?? 0
  )
}
