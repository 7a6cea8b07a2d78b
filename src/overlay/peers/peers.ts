/**
 * Publishes this node's VTEP and subnets by gossip and builds the table of peers from the records
 * of other nodes. In DC/OS mode it also relays records for Mesos agents that do not run navstar.
 */

import { hash } from 'node:crypto'
import type { DaemonContext } from '../../base/context.ts'
import { onNodeIpChange } from '../../base/context.ts'
import type { NavstarError } from '../../base/errors.ts'
import { syncRows, Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeAllocation, SubnetKey } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  parseRecordId,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { OverlayContext, OverlayTables } from '../context.ts'
import { overlayMetrics } from '../metrics.ts'
import type { SubnetUsage } from '../subnets/demand.ts'
import { type OwnVtep, type PeerGossip, PeerTracker } from './conflicts.ts'
import { decodeVtep, encodeVtep, type OverlayPeer } from './peer.ts'

interface PeersDependencies extends Omit<OverlayTables, 'networks' | 'peers'> {
  readonly gossip: PeerGossip
  /**
   * The counts of used and free addresses in this node's subnets. They are published once a minute,
   * and immediately when a subnet gets its first container or loses its last.
   */
  readonly usage?: Table<SubnetKey, SubnetUsage>
  /**
   * An already running tracker of the other nodes' VTEPs and subnets. Pass one if another component
   * needs that data before this node has its own subnets. If absent, a new tracker is started.
   */
  readonly tracker?: PeerTracker
}

/**
 * The running subsystem that publishes this node's VTEP by gossip and learns the VTEPs of its
 * peers.
 */
export interface VtepGossip {
  /**
   * The gossip record that advertises this node's VTEP and subnets. The table has at most one row,
   * and is marked as fully loaded once this node knows its subnets.
   */
  readonly records: Table<LocalRecordId, LocalRecord>
  /**
   * The VTEPs and subnets of all other nodes. The table is marked as fully loaded once this node
   * has finished its initial gossip sync with the cluster.
   */
  readonly peers: Table<NodeId, OverlayPeer>
}

const USAGE_INTERVAL_MS = 60_000

/** Starts decoding the VTEP records of other nodes. Invalid records are logged and counted. */
export function startPeerTracker(
  ctx: OverlayContext,
  gossip: PeerGossip,
  host?: OwnVtep,
): PeerTracker {
  const log = ctx.log.child('overlay')
  const { peerProblems } = overlayMetrics(ctx.registry)
  const onProblem = (error: NavstarError) => {
    peerProblems.inc({ code: error.code })
    log.warn('ignoring all or part of a peer’s VTEP record', { error })
  }
  return new PeerTracker(gossip, ctx.scope, onProblem, host)
}

/**
 * Publishes this node's VTEP and subnets by gossip, and watches those of its peers until shutdown.
 */
export function exchangeVteps(
  ctx: OverlayContext,
  {
    gossip,
    vteps,
    ownSubnets,
    usage = new Table(),
    nodeIp,
    tracker,
    encryption,
  }: PeersDependencies,
): VtepGossip {
  const { clock, scope } = ctx
  const set = tracker ?? startPeerTracker(ctx, gossip)
  const records = new Table<LocalRecordId, LocalRecord>()
  let publishedUsage: ReadonlyMap<SubnetKey, SubnetUsage> = new Map()
  const publish = (): void => {
    const vtep = vteps.snapshot.rows.get(gossip.self)
    const ip = nodeIp()
    const leased = [...ownSubnets.snapshot.rows].map(([key, subnet]) => {
      const used = publishedUsage.get(key)
      return used === undefined ? subnet : { ...subnet, usage: used }
    })
    const [key] = encryption?.snapshot.rows.values() ?? []
    const own = vtep &&
      ip && {
        ...vtep,
        node: gossip.self,
        nodeIp: ip,
        leases: leased,
        ...(key && { encryption: key }),
      }
    // If this host has a new node id, keep advertising the VTEP and subnets of its old id until the
    // store confirms them for the new id. Peers then keep their routes even while the store
    // is unreachable.
    const advertised = own ?? set.inherited
    const record = advertised && encodeVtep(advertised)
    set.setOwn(own)
    // While this node has no VTEP or no IP address, its previously published gossip record is left
    // unchanged.
    const rows = record ? new Map([[localIdOf(record), record]]) : records.snapshot.rows
    syncRows(records, rows, ownSubnets.snapshot.isComplete)
  }
  const publishUsage = (): void => {
    publishedUsage = new Map(usage.snapshot.rows)
    publish()
  }
  const hasBecomeUsedOrEmpty = (key: SubnetKey): boolean => {
    const wasUsed = (publishedUsage.get(key)?.used ?? 0) > 0
    const isUsed = (usage.snapshot.rows.get(key)?.used ?? 0) > 0
    return isUsed !== wasUsed
  }
  scope.defer(vteps.onChange(publish))
  if (encryption) scope.defer(encryption.onChange(publish))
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
  readonly gossip: PeerGossip
  /** The peers that run navstar. */
  readonly peers: Table<NodeId, OverlayPeer>
  /**
   * The VTEPs and subnets of all Mesos agents, as reported by the leading Mesos master. Undefined
   * if this node does not query the master.
   */
  readonly allAgents: Table<Ip, NodeAllocation> | undefined
  readonly nodeIp: () => Ip | undefined
  /** Returns false for an agent whose record is invalid or conflicts with a navstar node. */
  readonly mayRelay: (agent: OverlayPeer) => boolean
}

/**
 * The running subsystem that advertises VTEPs by gossip on behalf of Mesos agents that do not run
 * navstar.
 */
export interface VtepAdvertiser {
  /** The VTEP records that this node publishes by gossip on behalf of Mesos agents. */
  readonly records: Table<LocalRecordId, LocalRecord>
  /** All other nodes, whether or not they run navstar. */
  readonly peers: Table<NodeId, OverlayPeer>
}

/**
 * Makes Mesos agents that do not run navstar reachable as overlay peers in DC/OS clusters. Nodes
 * that query the leading Mesos master learn these agents' VTEPs and publish them by gossip.
 */
export function advertiseAgentVteps(
  { log, scope }: Pick<DaemonContext, 'log' | 'scope'>,
  { gossip, peers, allAgents, nodeIp, mayRelay }: AgentsDependencies,
): VtepAdvertiser {
  const records = new Table<LocalRecordId, LocalRecord>()
  const guard = RecordGuard.logging(log)
  const joined = new Table<NodeId, OverlayPeer>()
  const publish = (): void => {
    const nodes = [...(allAgents?.snapshot.rows.values() ?? [])]
    // Skip nodes without a VTEP, such as a Mesos master whose overlay is not configured yet.
    const encoded = nodes.flatMap(({ nodeIp: key, vtep, leases }) =>
      vtep ? [{ ...encodeVtep({ ...vtep, nodeIp: key, leases }), kind: KIND, key }] : [],
    )
    records.replace(new Map(encoded.map((record) => [localIdOf(record), record])))
  }
  const join = (): void => {
    const navstarPeers = [...peers.snapshot.rows.values()]
    const known = new Set([nodeIp(), ...navstarPeers.map((peer) => peer.nodeIp)])
    const agents = decodeAgents(gossip, records, guard).filter(
      (peer) => !known.has(peer.nodeIp) && mayRelay(peer),
    )
    const rows = new Map([...agents, ...navstarPeers].map((peer) => [peer.node, peer]))
    syncRows(joined, rows, peers.snapshot.isComplete)
  }
  if (allAgents !== undefined) scope.defer(allAgents.onChange(publish))
  scope.defer(records.onChange(join))
  scope.defer(peers.onChange(join))
  scope.defer(
    gossip.records.onChange(({ keys }) => {
      const ids = [...keys].filter((id) => parseRecordId(id).kind === KIND)
      for (const id of ids) if (!gossip.records.snapshot.rows.has(id)) guard.forget(id)
      if (ids.length > 0) join()
    }),
  )
  publish()
  join()
  return { records, peers: joined }
}

const KIND = RECORD_KINDS.agentVtep

/**
 * Decodes the gossip records that describe the VXLAN tunnel endpoints (VTEPs) of Mesos agents. An
 * agent may not run navstar, so other nodes publish its record, and a hash of its IP address serves
 * as its node id. If several nodes publish a record for the same agent, any copy can be used.
 */
function decodeAgents(
  gossip: PeerGossip,
  own: Table<LocalRecordId, LocalRecord>,
  guard: RecordGuard,
): readonly OverlayPeer[] {
  const decode = ({ key, schema, value }: LocalRecord) => {
    const node = hash('sha256', `agent ${key}`).slice(0, 32) as NodeId
    return decodeVtep({ node, schema, value })
  }
  const received = [...gossip.records.snapshot.rows].filter(([, { kind }]) => kind === KIND)
  return [
    ...received.map(([id, record]) => guard.decode(id, record, decode)),
    ...[...own.snapshot.rows.values()].map(decode),
  ].flatMap((decoded) => decoded?.peer ?? [])
}
