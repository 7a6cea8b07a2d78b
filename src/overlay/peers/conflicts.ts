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
  type ClusterRecord,
  type ClusterRecordId,
  parseClusterRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { PeerAdvertisement } from '../subnets/schema.ts'
import { decodeVtepRecord, type OverlayPeer } from './peer.ts'

/**
 * This node's id, the list of cluster members, and the records that all nodes publish by gossip.
 */
export interface GossipMemberAndRecordTables {
  readonly self: NodeId
  readonly records: Table<ClusterRecordId, ClusterRecord>
  readonly members: Table<NodeId, Member>
}

/** The addresses by which the advertisement of an earlier identity of this host is recognized. */
export interface HostAddresses {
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
  readonly #host: HostAddresses | undefined
  /** The last advertisements of other node ids at this host's address, kept after an eviction. */
  readonly #predecessors = new Map<NodeId, OverlayPeer>()

  /** Watches the gossip records and the membership for changes until shutdown. */
  constructor(
    sources: GossipMemberAndRecordTables,
    scope: Scope,
    onProblem: (problem: NavstarError) => void,
    host?: HostAddresses,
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

  /** Lists the nodes on other hosts that advertise a subnet, whether or not they win it. */
  advertisersOfSubnet(key: SubnetKey): readonly PeerAdvertisement[] {
    return this.#advertisersOf(SUBNET_PREFIX + key, (subnet) => subnetKeyOf(subnet) === key)
  }

  /** Lists the nodes on other hosts that advertise a VTEP address. */
  advertisersOfAddress(address: Ip): readonly PeerAdvertisement[] {
    return this.#advertisersOf(`address ${address}`, () => true)
  }

  /** Lists the nodes on other hosts that advertise a VTEP MAC. */
  advertisersOfMac(mac: Mac): readonly PeerAdvertisement[] {
    return this.#advertisersOf(`MAC ${mac}`, () => true)
  }

  /**
   * Returns true if the node id belonged to this host before its identity was lost, or to a machine
   * that had this host's address and no longer responds.
   */
  isPredecessor(node: NodeId): boolean {
    // The original of a cloned host has the inherited MAC too, but advertises another address.
    if (this.#advertised.has(node) && !this.#predecessors.has(node)) return false
    const inheritedMac = this.#host?.inheritedMac
    const peer = this.#predecessors.get(node)
    const mac = peer?.mac ?? (/^[0-9a-f]{32}$/.test(node) ? deriveVtepMac(node) : undefined)
    if (inheritedMac !== undefined && mac === inheritedMac) return true
    return peer !== undefined && this.#sources.members.snapshot.rows.get(node)?.state !== 'alive'
  }

  /** The advertisement that describes this host's kernel under its previous node id, if any. */
  get inherited(): OverlayPeer | undefined {
    return [...this.#predecessors.values()].findLast(({ mac }) => mac === this.#host?.inheritedMac)
  }

  /** Calls the listener when a peer's advertisement changes. Returns a function that cancels it. */
  onAdvertisement(listener: () => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  #advertisersOf(
    resource: string,
    isConcerned: (subnet: OverlayPeer['blocks'][number]) => boolean,
  ): readonly PeerAdvertisement[] {
    const nodeIp = this.#host?.nodeIp()
    return this.#resolver.holdersOf(resource).flatMap((node) => {
      const peer = this.#advertised.get(node)
      if (peer === undefined || peer.nodeIp === nodeIp || this.#predecessors.has(node)) return []
      const isUsed = peer.blocks.some((each) => isConcerned(each) && (each.usage?.used ?? 0) > 0)
      return [{ node, isUsed }]
    })
  }

  #applyRecords(ids: Iterable<ClusterRecordId>): void {
    const { self, records } = this.#sources
    const changed = new Set<NodeId>()
    for (const id of ids) {
      const { node, kind } = parseClusterRecordId(id)
      if (kind !== RECORD_KINDS.vtep || node === self) continue
      const record = records.snapshot.rows.get(id)
      const { peer, problem } = record === undefined ? {} : decodeVtepRecord(record)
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
   * Replaces or removes the VTEP and subnets that a node advertises. Returns the nodes that may
   * have won or lost a conflict as a result.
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
   * Determines which of a node's advertised addresses are used when other nodes advertise the same
   * ones. In the result, `lost` lists each subnet or address that went to another node, and `peer`
   * describes the node without those subnets. `peer` is absent if the node's VTEP address, node IP
   * or MAC went to another node, because no tunnel to it is then possible.
   */
  resolve(node: NodeId): { readonly peer?: OverlayPeer; readonly lost: readonly LostConflict[] } {
    const candidate = this.#candidates.get(node)
    if (candidate === undefined || candidate.isSelf) return { lost: [] }
    const { peer } = candidate
    // A node that has been replaced at its underlay address is not in conflict with its successor.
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
   * Returns true if another node has taken over the candidate's underlay address: either the same
   * host under a new node id, which keeps its MAC, or a new machine after the old one went silent.
   */
  #isReplaced(candidate: Candidate): boolean {
    const resource = `node ${candidate.peer.nodeIp}`
    if (this.holdersOf(resource).length === 1) return false
    const [first = candidate] = this.#rank(resource)
    const isSuccessor = first.peer.mac === candidate.peer.mac || candidate.state !== 'alive'
    return first !== candidate && isSuccessor
  }

  /** Returns the nodes that advertise a subnet or address, with the winner first. */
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
 * A subnet, address or MAC that two nodes advertised, together with the node that gets to use it.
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
 * Decides which of two nodes wins when both advertise the same subnet or address, and sorts the
 * winner first. The local node always wins. For a subnet, the node that reserved it more recently
 * wins next. Remaining ties go to the healthier node according to gossip, and then to the lower
 * node id.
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
