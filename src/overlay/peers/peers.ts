/**
 * Publishes this node's VTEP and subnets by gossip and builds the table of peers from the records
 * of other nodes. In DC/OS mode it also relays records for Mesos agents that do not run navstar.
 */

import { hash } from 'node:crypto'
import type { DaemonContext } from '../../base/context.ts'
import type { NavstarError } from '../../base/errors.ts'
import { replaceRowsSkippingUnchanged, Table } from '../../base/table.ts'
import { ForeignRecordGuard } from '../../cluster/foreign-records.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeOverlayAllocation, SubnetKey } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import {
  GOSSIP_RECORD_KINDS,
  type LocalGossipRecord,
  type LocalGossipRecordId,
  localGossipRecordIdOf,
  parseGossipRecordId,
} from '../../model/record.ts'
import {
  type DaemonContextWithoutPersistence,
  type OverlayNetworkAndPeerTables,
  onNodeIpChange,
} from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import type { SubnetAddressUsage } from '../subnets/demand.ts'
import {
  type GossipMemberAndRecordTables,
  OverlayPeerTracker,
  type OwnIpAndVtepMac,
} from './conflicts.ts'
import { decodeVtepGossipRecord, encodeVtepRecord, type OverlayPeer } from './peer.ts'

interface PeersDependencies extends Omit<OverlayNetworkAndPeerTables, 'networks' | 'peers'> {
  readonly gossip: GossipMemberAndRecordTables
  /**
   * The counts of used and free addresses in this node's subnets. They are published once a minute,
   * and immediately when a subnet gets its first container or loses its last.
   */
  readonly usage?: Table<SubnetKey, SubnetAddressUsage>
  /**
   * An already running tracker of the other nodes' VTEPs and subnets. Pass one if another component
   * needs that data before this node has its own subnets. If absent, a new tracker is started.
   */
  readonly tracker?: OverlayPeerTracker
}

/**
 * The running subsystem that publishes this node's VTEP by gossip and learns the VTEPs of its
 * peers.
 */
export interface VtepGossipComponent {
  /**
   * The gossip record that advertises this node's VTEP and subnets. The table has at most one row,
   * and is marked as fully loaded once this node knows its subnets.
   */
  readonly records: Table<LocalGossipRecordId, LocalGossipRecord>
  /**
   * The VTEPs and subnets of all other nodes. The table is marked as fully loaded once this node
   * has finished its initial gossip sync with the cluster.
   */
  readonly peers: Table<NodeId, OverlayPeer>
}

const USAGE_INTERVAL_MS = 60_000

/** Starts decoding the VTEP records of other nodes. Invalid records are logged and counted. */
export function startPeerTracker(
  ctx: DaemonContextWithoutPersistence,
  gossip: GossipMemberAndRecordTables,
  host?: OwnIpAndVtepMac,
): OverlayPeerTracker {
  const log = ctx.log.child('overlay')
  const { peerProblems } = overlayMetrics(ctx.registry)
  const onProblem = (error: NavstarError) => {
    peerProblems.inc({ code: error.code })
    log.warn('ignoring all or part of a peer’s VTEP record', { error })
  }
  return new OverlayPeerTracker(gossip, ctx.scope, onProblem, host)
}

/**
 * Publishes this node's VTEP and subnets by gossip, and watches those of its peers until shutdown.
 */
export function startVtepAdvertisementExchange(
  ctx: DaemonContextWithoutPersistence,
  { gossip, vteps, ownSubnets, usage = new Table(), nodeIp, tracker }: PeersDependencies,
): VtepGossipComponent {
  const { clock, scope } = ctx
  const set = tracker ?? startPeerTracker(ctx, gossip)
  const records = new Table<LocalGossipRecordId, LocalGossipRecord>()
  let publishedUsage: ReadonlyMap<SubnetKey, SubnetAddressUsage> = new Map()
  const publish = (): void => {
    const vtep = vteps.snapshot.rows.get(gossip.self)
    const ip = nodeIp()
    const leased = [...ownSubnets.snapshot.rows].map(([key, subnet]) => {
      const used = publishedUsage.get(key)
      return used === undefined ? subnet : { ...subnet, usage: used }
    })
    const own = vtep && ip && { ...vtep, node: gossip.self, nodeIp: ip, leases: leased }
    // If this host has a new node id, keep advertising the VTEP and subnets of its old id until the
    // database confirms them for the new id. Peers then keep their routes even while the database
    // is unreachable.
    const advertised = own ?? set.inherited
    const record = advertised && encodeVtepRecord(advertised)
    set.setOwn(own)
    // While this node has no VTEP or no IP address, its previously published gossip record is left
    // unchanged.
    const rows = record ? new Map([[localGossipRecordIdOf(record), record]]) : records.snapshot.rows
    replaceRowsSkippingUnchanged(records, rows, ownSubnets.snapshot.isComplete)
  }
  const publishUsage = (): void => {
    publishedUsage = new Map(usage.snapshot.rows)
    publish()
  }
  const hasBecomeUsedOrEmpty = (key: SubnetKey): boolean => {
    return (
      (publishedUsage.get(key)?.used ?? 0) > 0 !== (usage.snapshot.rows.get(key)?.used ?? 0) > 0
    )
  }
  scope.defer(vteps.onChange(publish))
  scope.defer(
    set.onAdvertisement(() => {
      if (records.snapshot.rows.size === 0 && set.inherited !== undefined) publish()
    }),
  )
  scope.defer(ownSubnets.onChange(publish))
  scope.defer(
    usage.onChange(({ keys }) => {
      if ([...keys].some(hasBecomeUsedOrEmpty)) publishUsage()
    }),
  )
  onNodeIpChange(ctx, nodeIp, publish)
  scope.run(async (signal) => {
    for (;;) {
      await clock.sleep(USAGE_INTERVAL_MS, { signal })
      publishUsage()
    }
  })
  publishUsage()
  ctx.health.watch('OVERLAY_DEGRADED', () => set.problems)
  return { records, peers: set.peers }
}

interface AgentsDependencies {
  readonly gossip: GossipMemberAndRecordTables
  /** The peers that run navstar. */
  readonly peers: Table<NodeId, OverlayPeer>
  /**
   * The VTEPs and subnets of all Mesos agents, as reported by the leading Mesos master. Undefined
   * if this node does not query the master.
   */
  readonly allAgents: Table<Ip, NodeOverlayAllocation> | undefined
  readonly nodeIp: () => Ip | undefined
  /** Returns false for an agent whose record is invalid or conflicts with a navstar node. */
  readonly mayRelay: (agent: OverlayPeer) => boolean
}

/**
 * The running subsystem that advertises VTEPs by gossip on behalf of Mesos agents that do not run
 * navstar.
 */
export interface MesosAgentVtepAdvertiser {
  /** The VTEP records that this node publishes by gossip on behalf of Mesos agents. */
  readonly records: Table<LocalGossipRecordId, LocalGossipRecord>
  /** All other nodes, whether or not they run navstar. */
  readonly peers: Table<NodeId, OverlayPeer>
}

/**
 * Makes Mesos agents that do not run navstar reachable as overlay peers in DC/OS clusters. Nodes
 * that query the leading Mesos master learn these agents' VTEPs and publish them by gossip.
 */
export function startAdvertisingNonNavstarVteps(
  { log, scope }: Pick<DaemonContext, 'log' | 'scope'>,
  { gossip, peers, allAgents, nodeIp, mayRelay }: AgentsDependencies,
): MesosAgentVtepAdvertiser {
  const records = new Table<LocalGossipRecordId, LocalGossipRecord>()
  const guard = ForeignRecordGuard.logging(log)
  const joined = new Table<NodeId, OverlayPeer>()
  const publish = (): void => {
    const nodes = [...(allAgents?.snapshot.rows.values() ?? [])]
    // Skip nodes without a VTEP, such as a Mesos master whose overlay is not configured yet.
    const encoded = nodes.flatMap(({ nodeIp: key, vtep, leases }) =>
      vtep ? [{ ...encodeVtepRecord({ ...vtep, nodeIp: key, leases }), kind: KIND, key }] : [],
    )
    records.replace(new Map(encoded.map((record) => [localGossipRecordIdOf(record), record])))
  }
  const join = (): void => {
    const navstarPeers = [...peers.snapshot.rows.values()]
    const known = new Set([nodeIp(), ...navstarPeers.map((peer) => peer.nodeIp)])
    const agents = decodeAgents(gossip, records, guard).filter(
      (peer) => !known.has(peer.nodeIp) && mayRelay(peer),
    )
    const rows = new Map([...agents, ...navstarPeers].map((peer) => [peer.node, peer]))
    replaceRowsSkippingUnchanged(joined, rows, peers.snapshot.isComplete)
  }
  if (allAgents !== undefined) scope.defer(allAgents.onChange(publish))
  scope.defer(records.onChange(join))
  scope.defer(peers.onChange(join))
  scope.defer(
    gossip.records.onChange(({ keys }) => {
      const ids = [...keys].filter((id) => parseGossipRecordId(id).kind === KIND)
      for (const id of ids) if (!gossip.records.snapshot.rows.has(id)) guard.forget(id)
      if (ids.length > 0) join()
    }),
  )
  publish()
  join()
  return { records, peers: joined }
}

const KIND = GOSSIP_RECORD_KINDS.agentVtep

/**
 * Decodes the gossip records that describe the VXLAN tunnel endpoints (VTEPs) of Mesos agents. An
 * agent may not run navstar, so other nodes publish its record, and a hash of its IP address serves
 * as its node id. If several nodes publish a record for the same agent, any copy can be used.
 */
function decodeAgents(
  gossip: GossipMemberAndRecordTables,
  own: Table<LocalGossipRecordId, LocalGossipRecord>,
  guard: ForeignRecordGuard,
): readonly OverlayPeer[] {
  const decode = ({ key, schema, value }: LocalGossipRecord) => {
    const node = hash('sha256', `agent ${key}`).slice(0, 32) as NodeId
    return decodeVtepGossipRecord({ node, schema, value })
  }
  const received = [...gossip.records.snapshot.rows].filter(([, { kind }]) => kind === KIND)
  return [
    ...received.map(([id, record]) => guard.decode(id, record, decode)),
    ...[...own.snapshot.rows.values()].map(decode),
  ].flatMap((decoded) => decoded?.peer ?? [])
}
