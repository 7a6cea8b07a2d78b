/**
 * The Prometheus metrics of gossip. Counters and histograms are fed by engine and transport events;
 * gauges read the node's current state at scrape time.
 */
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { Table } from '../base/table.ts'
import { MEMBER_STATES, type Member, type NodeId } from '../model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../model/record.ts'
import type { EngineEvent } from './engine/effects.ts'
import type { TransportMetrics } from './transport/context.ts'

/** The state of a gossip node that the gauges read. */
export interface GossipMetricsSource {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, ClusterRecord>
  currentMembers(): readonly Member[]
  isIsolated(): boolean
}

/** The listeners that count engine and transport events. */
export interface GossipMetrics extends TransportMetrics {
  readonly onEvent: (event: EngineEvent) => void
}

const LAG_BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 60, 600]
const RTT_BUCKETS = [0.0002, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1]

/** For each gossip event that is simply counted, the Prometheus counter to increment. */
const UNLABELLED_COUNTERS = {
  'probe-missed': 'missed',
  stalled: 'stalls',
  dead: 'deaths',
  evicted: 'evictions',
} as const

/** Registers the gossip metrics. `source` is omitted when only generating their documentation. */
export function gossipMetrics(registry: Registry, source?: GossipMetricsSource): GossipMetrics {
  defineGauges(registry, source)
  const counts = defineCounts(registry)
  const count =
    (direction: string): TransportMetrics['sent'] =>
    (kind, channel, bytes) => {
      counts.messages.inc({ kind, direction, channel })
      counts.bytes.inc({ kind, direction, channel }, bytes)
    }
  return {
    onEvent: (event) => {
      if (event.kind === 'suspected') {
        counts.suspicions.inc({ by: event.reporter === source?.self ? 'own' : 'other' })
      } else countEvent(counts, event)
    },
    sent: count('sent'),
    received: count('received'),
    rejected: (reason) => counts.packetsRejected.inc({ reason }),
    dropped: (reason) => counts.dropped.inc({ reason }),
  }
}

function defineGauges(registry: Registry, source?: GossipMetricsSource): void {
  const registers = [registry]
  const members = () => [...(source?.currentMembers() ?? [])]
  const records = () => source?.records.snapshot.rows
  const gauge = (name: string, help: string, value: () => number) =>
    new Gauge({
      name,
      help,
      registers,
      collect() {
        this.set(value())
      },
    })
  new Gauge({
    name: 'navstar_gossip_members',
    help: 'Members of the cluster by state as seen here, this node included: alive, unmanaged, suspect, dead, left',
    labelNames: ['state'],
    registers,
    collect() {
      const byState = Object.groupBy(members(), ({ state }) => state)
      for (const state of MEMBER_STATES) this.set({ state }, byState[state]?.length ?? 0)
    },
  })
  gauge(
    'navstar_gossip_partitioned',
    '1 while all other members are suspect or dead, which means that this node is partitioned',
    () => Number(source?.isIsolated() ?? false),
  )
  gauge(
    'navstar_gossip_missing_versions',
    'Members whose records are replicated here at an older version than the newest known one',
    () =>
      members().filter(
        ({ replicatedVersion, knownVersion, state }) =>
          state !== 'left' && replicatedVersion < knownVersion,
      ).length,
  )
  gauge(
    'navstar_gossip_records',
    'Records of all nodes that are stored on this node',
    () => records()?.size ?? 0,
  )
}

function defineCounts(registry: Registry) {
  const registers = [registry]
  const counter = <L extends string>(name: string, help: string, ...labelNames: L[]) =>
    new Counter({ name, help, labelNames, registers })
  const histogram = (name: string, help: string, buckets: number[]) =>
    new Histogram({ name, help, buckets, registers })
  return {
    sent: counter(
      'navstar_gossip_probes_sent_total',
      'Probes sent by kind: direct, indirect (through a relay)',
      'kind',
    ),
    missed: counter(
      'navstar_gossip_probes_missed_total',
      'Probes that failed because no round was acknowledged',
    ),
    rtt: histogram(
      'navstar_gossip_probe_rtt_seconds',
      'Round-trip times of acknowledged probes',
      RTT_BUCKETS,
    ),
    suspicions: counter(
      'navstar_gossip_suspicions_total',
      'Times that a member became suspect, by the first reporter: own (this node), other',
      'by',
    ),
    refutations: counter(
      'navstar_gossip_refutations_total',
      'Suspicions refuted with a higher incarnation, by the suspected node: own (this node), other',
      'of',
    ),
    deaths: counter(
      'navstar_gossip_deaths_total',
      'Members declared dead after the suspicion timeout',
    ),
    evictions: counter(
      'navstar_gossip_evictions_total',
      'Members evicted by navstar nodes forget or on a report from the Mesos masters',
    ),
    stalls: counter(
      'navstar_gossip_stalls_total',
      'Times that this process stalled for long enough to worsen its local health score',
    ),
    lag: histogram(
      'navstar_gossip_convergence_lag_seconds',
      'Age of another node’s record change when it was applied on this node',
      LAG_BUCKETS,
    ),
    rejected: counter(
      'navstar_gossip_messages_rejected_total',
      'Messages from peers that the gossip engine rejected, by reason',
      'reason',
    ),
    messages: counter(
      'navstar_gossip_messages_total',
      'Messages by kind, direction (sent, received) and channel (datagram, stream)',
      'kind',
      'direction',
      'channel',
    ),
    bytes: counter(
      'navstar_gossip_message_bytes_total',
      'Bytes of messages without packet headers and authentication tags, by kind, direction and channel',
      'kind',
      'direction',
      'channel',
    ),
    packetsRejected: counter(
      'navstar_gossip_packets_rejected_total',
      'Datagrams and frames that were dropped unread, by reason',
      'reason',
    ),
    dropped: counter(
      'navstar_gossip_messages_dropped_total',
      'Messages that were not sent, by reason (queue-full, …); anti-entropy repairs the loss',
      'reason',
    ),
  }
}

/** Counts an event. Events without a metric are ignored. */
function countEvent(counts: ReturnType<typeof defineCounts>, event: EngineEvent): void {
  switch (event.kind) {
    case 'probe-sent':
      counts.sent.inc({ kind: event.isIndirect ? 'indirect' : 'direct' })
      break
    case 'probe-answered':
      counts.rtt.observe(event.rttMs / 1000)
      break
    case 'refuted':
      counts.refutations.inc({ of: 'other' })
      break
    case 'self-refuted':
      counts.refutations.inc({ of: 'own' })
      break
    case 'delta-applied':
      counts.lag.observe(event.ageMs / 1000)
      break
    case 'rejected':
      counts.rejected.inc({ reason: event.reason })
      break
    default:
      if (event.kind in UNLABELLED_COUNTERS)
        counts[UNLABELLED_COUNTERS[event.kind as keyof typeof UNLABELLED_COUNTERS]].inc()
  }
}
