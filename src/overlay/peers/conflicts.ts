/**
 * Builds the list of overlay peers from the VTEPs and subnets that nodes advertise by gossip.
 *
 * Two nodes can advertise the same subnet, VTEP address, MAC or node IP. For example, a node can
 * return from an outage after its subnet was given to another node. The kernel can route to only
 * one of them, so `ConflictResolver` picks the owner by the rules in `ownership.ts`.
 */

import { isDeepStrictEqual } from 'node:util'
import { NavstarError } from '../../base/errors.ts'
import type { Scope } from '../../base/scope.ts'
import { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import type { Ip } from '../../model/ip.ts'
import { deriveVtepMac, type Mac } from '../../model/mac.ts'
import { type Network, type NetworkName, type SubnetKey, subnetKeyOf } from '../../model/network.ts'
import type { Member, NodeId } from '../../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  parseRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { PeerClaim } from '../subnets/schema.ts'
import {
  ADDRESS_PREFIX,
  type AddressPlan,
  type Candidate,
  ConflictResolver,
  findResourceAtNodeIp,
  isPlannedSubnet,
  type LostConflict,
  SUBNET_PREFIX,
} from './ownership.ts'
import { type DecodedVtep, decodeVtep, type OverlayPeer } from './peer.ts'

/**
 * This node's id, the list of cluster members, and the records that all nodes publish by gossip.
 */
export interface PeerGossip {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, ClusterRecord>
  readonly members: Table<NodeId, Member>
}

/**
 * This host's node IP and VTEP MAC. They are used to recognize gossip records that this host
 * published under an earlier node id.
 */
export interface OwnVtep {
  readonly nodeIp: () => Ip | undefined
  /** The MAC of the VXLAN device that was in the kernel when the daemon started. */
  readonly inheritedMac: Mac | undefined
}

/** The addresses of masters, resolvers, gateways and other servers that this node knows. */
export interface ServerAddresses {
  /** Returns a description of the server that has the address, if any. */
  serverAt(address: Ip): string | undefined
  /** Calls the listener after a change. Returns a function that unsubscribes. */
  onChange(listener: (isAffected: (address: Ip) => boolean) => void): () => void
}

/**
 * Maintains the list of nodes to which this node has VXLAN tunnels. A node is listed until it
 * leaves the cluster or is removed from the gossip membership. A node that has stopped responding
 * to gossip stays listed, because its containers may still be running.
 */
export class PeerTracker {
  /**
   * The VTEPs and subnets of all other nodes. The table is marked as fully loaded once gossip has
   * received the records of the cluster.
   */
  readonly peers: Table<NodeId, OverlayPeer> = new Table()
  readonly #sources: PeerGossip
  readonly #onProblem: (problem: NavstarError) => void
  readonly #advertised = new Map<NodeId, OverlayPeer>()
  readonly #resolver = new ConflictResolver()
  readonly #guard: RecordGuard
  readonly #conflicts = new Map<NodeId, NavstarError>()
  readonly #listeners = new Set<() => void>()
  readonly #conflictListeners = new Set<() => void>()
  readonly #scope: Scope
  #plan: AddressPlan = { networks: [], vtepRanges: [] }
  #servers: ServerAddresses | undefined
  readonly #host: OwnVtep | undefined
  /**
   * The VTEP and subnets that this host last advertised under each of its previous node ids. A
   * previous id is recognized by having this host's IP address. Its entry stays after the id has
   * been removed from the cluster.
   */
  readonly #predecessors = new Map<NodeId, OverlayPeer>()

  /** Watches the gossip records and the membership for changes until shutdown. */
  constructor(
    sources: PeerGossip,
    scope: Scope,
    onProblem: (problem: NavstarError) => void,
    host?: OwnVtep,
  ) {
    this.#host = host
    this.#scope = scope
    const { records, members } = sources
    this.#sources = sources
    this.#onProblem = onProblem
    this.#guard = new RecordGuard(onProblem)
    this.#applyRecords(records.snapshot.rows.keys())
    scope.defer(records.onChange(({ keys }) => this.#applyRecords(keys)))
    scope.defer(members.onChange(({ keys }) => this.#updateCandidates(keys)))
  }

  /** The current errors for invalid records and for conflicts between nodes. */
  get problems(): readonly NavstarError[] {
    return [...this.#guard.problems, ...this.#conflicts.values()]
  }

  /** The subnets and addresses that several nodes advertise. */
  get contested(): ReadonlySet<string> {
    return this.#resolver.contested
  }

  get isComplete(): boolean {
    return this.peers.snapshot.isComplete
  }

  /** Checks all advertisements against the networks, now and whenever their ranges change. */
  checkAgainst(networks: Table<NetworkName, Network>, plan: Omit<AddressPlan, 'networks'>): void {
    const idsOf = (all: readonly Network[]) => all.map(({ id }) => id).join()
    const recheck = (): void => {
      const before = this.#plan
      this.#plan = { ...plan, networks: [...networks.snapshot.rows.values()] }
      if (idsOf(before.networks) !== idsOf(this.#plan.networks)) this.#reapplyRecords(before)
    }
    this.#scope.defer(networks.onChange(recheck))
    recheck()
  }

  /** Keeps peers from diverting the containers' traffic to these servers into the tunnel. */
  protectServers(servers: ServerAddresses): void {
    this.#servers = servers
    const recheck = (isAffected: (address: Ip) => boolean): void => {
      const peers = [...this.#advertised.values()].filter(
        (peer) => !this.#gossipsFromNodeIp(peer) && isAffected(peer.nodeIp),
      )
      if (peers.length > 0) this.#publishPeers(new Set(peers.map(({ node }) => node)))
    }
    this.#scope.defer(servers.onChange(recheck))
    recheck(() => true)
  }

  #gossipsFromNodeIp({ node, nodeIp }: OverlayPeer): boolean {
    return this.#sources.members.snapshot.rows.get(node)?.endpoint.address === nodeIp
  }

  /** Marks a peer whose node IP is a server's, and logs that once. */
  #verifyNodeIp(peer: OverlayPeer): OverlayPeer {
    const { node, nodeIp } = peer
    if (this.#servers === undefined || this.#gossipsFromNodeIp(peer)) return peer
    const server = this.#servers.serverAt(nodeIp)
    if (server === undefined) return peer
    if (!this.peers.snapshot.rows.get(node)?.hasUnverifiedNodeIp)
      this.#onProblem(conflictError(node, [{ resource: `address ${nodeIp}`, holder: server }]))
    return { ...peer, hasUnverifiedNodeIp: true }
  }

  /** Decodes again only the records for which the new address plan can give a different result. */
  #reapplyRecords(before: AddressPlan): void {
    const plan = this.#plan
    const isAffected = ({ nodeIp, leases }: OverlayPeer) =>
      plan.hasIndependentFamilies !== before.hasIndependentFamilies ||
      !leases.every((subnet) => isPlannedSubnet(subnet, plan)) ||
      findResourceAtNodeIp(nodeIp, plan) !== findResourceAtNodeIp(nodeIp, before)
    const nodes = new Set([...this.#advertised.values()].filter(isAffected).map(({ node }) => node))
    if (nodes.size === 0) return
    const ids = [...this.#sources.records.snapshot.rows.keys()]
    this.#applyRecords(ids.filter((id) => nodes.has(parseRecordId(id).node)))
  }

  /** Records or forgets the owner of a contested resource according to the store. */
  setOwner(resource: string, owner: string | undefined): void {
    this.#resolver.setOwner(resource, owner)
    this.#publishPeers(new Set(this.#resolver.holdersOf(resource)))
  }

  /**
   * Calls `listener` when a node that takes part in a conflict changes its advertisement or state.
   * Returns a function that unsubscribes.
   */
  onConflict(listener: () => void): () => void {
    this.#conflictListeners.add(listener)
    return () => this.#conflictListeners.delete(listener)
  }

  /**
   * Returns true if a VTEP that a member relays for a Mesos agent has valid subnets, and shares
   * nothing with a navstar node.
   */
  mayRelay(agent: OverlayPeer): boolean {
    const isPlanned = agent.leases.every((subnet) => isPlannedSubnet(subnet, this.#plan))
    return isPlanned && this.#resolver.isUnclaimed(this.#toCandidate(agent, { state: 'alive' }))
  }

  /**
   * Sets this node's own VTEP and subnets. They take precedence over any conflicting advertisement
   * from a peer.
   */
  setOwn(own: OverlayPeer | undefined): void {
    const { self } = this.#sources
    const { hasIndependentFamilies } = this.#plan
    const candidate = own && {
      peer: own,
      state: 'alive' as const,
      isSelf: true,
      hasIndependentFamilies,
    }
    this.#publishPeers(this.#resolver.set(self, candidate))
  }

  /**
   * Lists the nodes on other hosts that advertise this subnet as their own. If several nodes
   * advertise it, all of them are listed.
   */
  advertisersOfSubnet(key: SubnetKey): readonly PeerClaim[] {
    return this.#advertisersOf(SUBNET_PREFIX + key, (subnet) => subnetKeyOf(subnet) === key)
  }

  /** Lists the remote nodes that advertise `address` by gossip as their VTEP address. */
  advertisersOfAddress(address: Ip): readonly PeerClaim[] {
    return this.#advertisersOf(ADDRESS_PREFIX + address, () => true)
  }

  /**
   * Lists the nodes that advertise the given MAC address for their VTEP. Nodes on this host are
   * excluded.
   */
  advertisersOfMac(mac: Mac): readonly PeerClaim[] {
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
    isConcerned: (subnet: OverlayPeer['leases'][number]) => boolean,
  ): readonly PeerClaim[] {
    const nodeIp = this.#host?.nodeIp()
    return this.#resolver.holdersOf(resource).flatMap((node) => {
      const peer = this.#advertised.get(node)
      if (peer === undefined || peer.nodeIp === nodeIp || this.#predecessors.has(node)) return []
      const isUsed = peer.leases.some((each) => isConcerned(each) && (each.usage?.used ?? 0) > 0)
      return [{ node, isUsed }]
    })
  }

  #applyRecords(ids: Iterable<GossipRecordId>): void {
    const { self, records } = this.#sources
    const changed = new Set<NodeId>()
    for (const id of ids) {
      const { node, kind } = parseRecordId(id)
      if (kind !== RECORD_KINDS.vtep || node === self) continue
      const record = records.snapshot.rows.get(id)
      const peer = this.#guard.decode(id, record, (each) =>
        this.#withoutUnplannedSubnets(decodeVtep(each)),
      )?.peer
      if (peer === undefined) this.#advertised.delete(node)
      else this.#advertised.set(node, peer)
      if (peer !== undefined) this.#notePredecessor(peer)
      changed.add(node)
    }
    this.#updateCandidates(changed)
    if (changed.size > 0) for (const listener of this.#listeners) listener()
  }

  #withoutUnplannedSubnets(decoded: DecodedVtep): DecodedVtep {
    const { peer } = decoded
    const leases = peer?.leases.filter((subnet) => isPlannedSubnet(subnet, this.#plan)) ?? []
    if (peer === undefined || leases.length === peer.leases.length) return decoded
    const attempt = `route to the subnets that ${peer.node} advertises`
    const cause = `${peer.leases.length - leases.length} subnets do not match their network’s range and index`
    return {
      peer: { ...peer, leases },
      problem: new NavstarError('RECORD_INVALID', { attempt, cause }),
    }
  }

  #toCandidate(
    peer: OverlayPeer,
    { state, endpoint }: Pick<Member, 'state'> & Partial<Member>,
  ): Candidate {
    return {
      peer,
      state,
      isSelf: false,
      gossipAddress: endpoint?.address,
      resourceAtNodeIp: findResourceAtNodeIp(peer.nodeIp, this.#plan),
      hasIndependentFamilies: this.#plan.hasIndependentFamilies,
    }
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
    let hasConflict = false
    for (const node of nodes) {
      if (node === self) continue
      const member = members.snapshot.rows.get(node)
      const peer = this.#advertised.get(node)
      const isThere = peer !== undefined && member !== undefined && member.state !== 'left'
      const candidate = isThere ? this.#toCandidate(peer, member) : undefined
      const parties = this.#resolver.set(node, candidate)
      hasConflict ||= parties.size > 1
      for (const each of parties) affected.add(each)
    }
    this.#publishPeers(affected)
    if (hasConflict) for (const listener of this.#conflictListeners) listener()
  }

  #publishPeers(nodes: ReadonlySet<NodeId>): void {
    const { rows } = this.peers.snapshot
    const changes = [...nodes].map((node) => {
      const { peer: resolved, lost } = this.#resolver.resolve(node)
      const peer = resolved && this.#verifyNodeIp(resolved)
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

const MAX_LISTED_CONFLICTS = 8

function conflictError(node: NodeId, lost: readonly LostConflict[]): NavstarError {
  const attempt = `route to the addresses that ${node} advertises`
  const cause = lost
    .slice(0, MAX_LISTED_CONFLICTS)
    .map(({ resource, holder }) => `${resource} belongs to ${holder}`)
    .join(', ')
  return new NavstarError('PEER_CONFLICT', { attempt, cause })
}
