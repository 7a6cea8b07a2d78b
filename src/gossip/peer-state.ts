/**
 * Detects whether the kernel or the DNS server on this host still has entries for other nodes, such
 * as their backends or tunnels.
 *
 * This matters when the daemon starts with no saved gossip state and can reach no peer. Either the
 * node is alone, or it has lost its files while its peers are down. Entries for other nodes
 * indicate the second case. The daemon must then keep those entries, and must not conclude that it
 * is alone.
 *
 * The same applies if the node reaches only peers that have just restarted, because they may have
 * lost their files too. The node then waits until it knows the owner of every entry, until a peer
 * with complete state responds, or until an operator declares that the missing nodes are gone.
 */
import { pollUntil } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { Table } from '../base/table.ts'
import { countPermanentNeighbours } from '../kernel/procfs.ts'
import type { BackendRecord, BackendRecordKey } from '../model/backend.ts'
import type { Ip } from '../model/ip.ts'
import type { Member, NodeId } from '../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../model/record.ts'

const POLL_MS = 250
/** The names of the overlay's VXLAN devices, on which each peer has a permanent neighbour entry. */
const VTEP_NAME = /^vtep\d+$/
/** Matches the DNS names that resolve to the addresses of Mesos agents. */
const AGENT_NAME = /\.agentip\.|^slave\.mesos$/
/** Matches the DNS names that resolve to the addresses of Mesos containers. */
const CONTAINER_NAME = /\.containerip\./

interface HostComponents {
  readonly gossip: {
    readonly clusterId: string | undefined
    readonly formerAddress?: string | undefined
    readonly members: Table<NodeId, Member>
    readonly records: Table<GossipRecordId, ClusterRecord>
  }
  readonly l4lb: {
    readonly backends: Table<BackendRecordKey, BackendRecord>
    readonly inherited: { unexplainedRemoteBackends(): readonly { readonly address: Ip }[] }
  }
  readonly dns: {
    wasStandalone(): boolean
    hasUnexplainedRecords(): boolean
    inheritedAddressesOf(name: RegExp): ReadonlySet<Ip>
  }
}

/** Compares the entries that an earlier daemon left on this host with the known members. */
export class PeerStateDetector {
  readonly #noPeerState = Promise.withResolvers<void>()
  /** The addresses of all members since start-up, including members that were evicted since. */
  readonly #memberAddresses = new Set<Ip>()
  #host: HostComponents | undefined
  #isForgotten = false
  readonly #hasDcosTunnels: boolean

  /** @param hasDcosTunnels true on DC/OS, where tunnels also lead to agents that never ran navstar */
  constructor(hasDcosTunnels = false) {
    this.#hasDcosTunnels = hasDcosTunnels
  }

  /** Counts the VXLAN tunnels in the kernel that are evidence of another node. */
  countTunnels(): number {
    return this.#hasDcosTunnels ? 0 : countPermanentNeighbours(VTEP_NAME)
  }

  /**
   * Resolves once it is clear that this host has no leftover configuration for other nodes. That is
   * the case if all backends in the kernel and all DNS records belong to local tasks, and the host
   * has no VXLAN tunnels to other nodes.
   */
  get whenHostHasNoPeerState(): Promise<void> {
    return this.#noPeerState.promise
  }

  /** Collects the members' addresses until the node has the cluster's complete state. */
  watchMembers(
    { scope }: Pick<DaemonContext, 'scope'>,
    { members }: Pick<HostComponents['gossip'], 'members'>,
  ): void {
    for (const { endpoint } of members.snapshot.rows.values())
      this.#memberAddresses.add(endpoint.address)
    const stop = members.onChange(({ snapshot, keys }) => {
      for (const key of snapshot.isComplete ? [] : keys) {
        const member = snapshot.rows.get(key)
        if (member !== undefined) this.#memberAddresses.add(member.endpoint.address)
      }
    })
    scope.defer(stop)
  }

  /** Starts examining the host. Call it once the kernel and the DNS server have been read. */
  examineHost(
    { clock, scope }: Pick<DaemonContext, 'clock' | 'scope'>,
    host: HostComponents,
  ): void {
    const { gossip, l4lb, dns } = host
    this.#host = host
    // A standalone daemon leaves only entries of this host, though perhaps for another of its addresses.
    const hasNoPeerState = () =>
      dns.wasStandalone() ||
      (l4lb.inherited.unexplainedRemoteBackends().length === 0 && !dns.hasUnexplainedRecords())
    const isDecided = () => gossip.members.snapshot.rows.size > 1 || hasNoPeerState()
    scope.run(async (signal) => {
      if (gossip.clusterId === undefined || this.countTunnels() > 0) return
      const isDue = () => gossip.records.snapshot.isComplete || isDecided()
      if (!isDue()) await pollUntil(isDue, { clock, periodMs: POLL_MS, signal })
      if (hasNoPeerState()) this.#noPeerState.resolve()
    })
  }

  exist(): boolean {
    return this.#host === undefined || this.#findUnknownEntries().length > 0
  }

  describe(): string | undefined {
    const entries = this.#findUnknownEntries()
    if (entries.length === 0) return undefined
    const list = `${entries.slice(0, 3).join(', ')}${entries.length > 3 ? ', …' : ''}`
    return `waiting for unknown nodes (${list}): start their daemons or, only if they are permanently gone, run \`navstar nodes forget unknown\``
  }

  forget(): void {
    this.#isForgotten = true
    this.#noPeerState.resolve()
  }

  /**
   * Describes the inherited entries whose owner is not a member. An entry of a known member does not
   * count even if no record lists it, because its task may have ended while the daemons were down.
   */
  #findUnknownEntries(): readonly string[] {
    if (this.#host === undefined || this.#isForgotten) return []
    const { gossip, l4lb, dns } = this.#host
    if (gossip.records.snapshot.isComplete) return []
    const known = new Set([...this.#memberAddresses, gossip.formerAddress])
    // A node's gossip address can differ from the address at which its tasks run.
    for (const { nodeIp, address } of l4lb.backends.snapshot.rows.values())
      known.add(nodeIp).add(address)
    const agents = [...dns.inheritedAddressesOf(AGENT_NAME)].filter((each) => !known.has(each))
    // A Mesos container is covered by the DNS record of its agent.
    const containers = dns.inheritedAddressesOf(CONTAINER_NAME)
    const backends = new Set(
      l4lb.inherited.unexplainedRemoteBackends().map(({ address }) => address),
    )
    const tunnels = this.countTunnels() - Math.max(0, this.#memberAddresses.size - 1)
    return [
      ...agents.map((address) => `agent ${address}`),
      ...[...backends]
        .filter((address) => !known.has(address) && !containers.has(address))
        .map((address) => `backend ${address}`),
      ...(tunnels > 0 ? [`tunnels: ${tunnels}`] : []),
    ]
  }
}
