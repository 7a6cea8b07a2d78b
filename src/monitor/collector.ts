/**
 * Monitors the health and traffic of the whole cluster from this node. Every 10 s, the monitor
 * measures local traffic and gossips this node's status. When the API needs them, it evaluates the
 * health of all services from gossiped data, or queries all nodes for their traffic counters. Both
 * results are cached briefly, so additional API clients add almost no load. The monitor also
 * answers such queries from other nodes.
 */

import * as v from 'valibot'
import type { Clock } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { SerialQueue } from '../base/state-dir.ts'
import { TtlCache } from '../base/ttl-cache.ts'
import { resolveNodeName } from '../cluster/node-names.ts'
import type { MissingNode } from '../model/cluster-view.ts'
import type { NodeId, RpcRequest } from '../model/node.ts'
import { SkewDetector } from './clock-skew.ts'
import { type Assessment, assessHealth } from './health/assessment.ts'
import { FailureWatcher } from './health/client-failures.ts'
import { Inventory } from './health/inventory.ts'
import { MtuProber } from './health/large-packets.ts'
import { ServiceProber } from './health/probes.ts'
import type {
  FailureSources,
  MonitorGossip,
  MonitorL4lb,
  PathProbes,
  TaskNameLister,
} from './inputs.ts'
import type { LocalStatus, StatusPublisher } from './node-summary.ts'
import { NODES_PER_STEP, StatusReporter } from './status-reporter.ts'
import { Aggregator } from './traffic/aggregate.ts'
import type { LocalWorkloads } from './traffic/attribution.ts'
import { countLocalCalls } from './traffic/call-graph.ts'
import { CallerTable } from './traffic/callers.ts'
import type { CounterMap } from './traffic/counts.ts'
import { SAMPLE_INTERVAL_MS } from './traffic/history.ts'
import { countLocalTraffic, TrafficMeter } from './traffic/meter.ts'

export interface CollectorInputs {
  readonly peers: MonitorGossip
  readonly l4lb: MonitorL4lb
  readonly summary: StatusPublisher
  /** Returns this node's version, dataplane and current problems, to be published by gossip. */
  readonly facts: () => LocalStatus
  /** Returns the local tasks and containers, to which connections are attributed. */
  readonly workloads?: () => LocalWorkloads
  readonly listTaskNames?: TaskNameLister
  readonly failures?: FailureSources
  readonly paths?: PathProbes
}

/** The sum of all nodes' traffic counters, and the nodes whose counters could not be fetched. */
export interface TrafficTotals {
  readonly totals: CounterMap
  readonly missing: readonly MissingNode[]
  readonly atMs: number
}

const NO_WORKLOADS: LocalWorkloads = { tasks: [], containers: [], hostAddresses: [] }

/** The result of a traffic query is cached for 1.8 s, plus 10 ms for each node in the cluster. */
const TRAFFIC_CACHE_MS = 1_800
const TRAFFIC_CACHE_MS_PER_NODE = 10
/**
 * How long the computed health of the cluster is cached if no node or backend has changed. The
 * cache must expire even then, because health also depends on this node's TCP probes of failing
 * services.
 */
const ASSESSMENT_CACHE_MS = 1_000
/**
 * Computing the health of a large cluster is expensive. To limit it to about 1 % of a core, the
 * result is cached for 100 times as long as the computation took. If a node or backend changes, the
 * cache expires after `MAX_COOLDOWN_MS` at the latest.
 */
const COOLDOWN_FACTOR = 100
const MAX_COOLDOWN_MS = 1_000
const RPC_TIMEOUT_MS = 4_000

/** Computes the health and traffic of the whole cluster, from gossip and from queries to peers. */
export class ClusterMonitor {
  readonly peers: MonitorGossip
  readonly l4lb: MonitorL4lb
  readonly inventory: Inventory
  readonly clock: Clock
  readonly prober: ServiceProber
  readonly reporter: StatusReporter
  readonly largePackets: MtuProber | undefined
  readonly #failureWatcher: FailureWatcher | undefined
  readonly #assessments = new SerialQueue()
  readonly #health: DaemonContext['health']
  readonly #summary: StatusPublisher
  readonly #listTaskNames: TaskNameLister
  readonly #facts: CollectorInputs['facts']
  readonly #meter: TrafficMeter
  readonly #callers: CallerTable
  readonly #aggregation: Aggregator
  readonly #trafficCache: TtlCache<Promise<TrafficTotals>>
  readonly #clockCheck: SkewDetector
  #last: { assessment: Assessment; revision: number; atMs: number; cooldownMs: number } | undefined

  constructor(
    { clock, random, log, health }: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health'>,
    {
      peers,
      l4lb,
      summary,
      facts,
      failures,
      paths,
      workloads = () => NO_WORKLOADS,
      listTaskNames = () => [],
    }: CollectorInputs,
  ) {
    this.#health = health
    this.#summary = summary
    this.#facts = facts
    this.#listTaskNames = listTaskNames
    this.peers = peers
    this.l4lb = l4lb
    this.clock = clock
    this.inventory = new Inventory(peers, l4lb, {
      clock,
      log: log.child('cluster'),
    })
    this.prober = new ServiceProber(this.inventory, l4lb)
    this.#meter = new TrafficMeter(l4lb, clock, () => this.#failureWatcher?.rejected ?? [])
    this.#callers = new CallerTable(l4lb, workloads, this.inventory.lost.idsByKey)
    const sources = {
      self: peers.self,
      meter: this.#meter,
      inventory: this.inventory,
      l4lb,
    }
    this.#aggregation = new Aggregator(peers, random, async (query) => {
      if (query.topic !== 'callers' && query.topic !== 'map')
        return countLocalTraffic(sources, query)
      const [calls, host] = [this.#callers.calls(), this.inventory.hostOf()]
      return countLocalCalls({ calls, host, backends: l4lb.backends }, query)
    })
    this.#trafficCache = new TtlCache(clock)
    this.#clockCheck = new SkewDetector(peers.rpc, clock, random)
    const { inventory } = this
    this.reporter = new StatusReporter(
      { clock, random, health },
      {
        inventory,
        summary,
        skew: this.#clockCheck,
        facts,
      },
    )
    this.#failureWatcher =
      failures &&
      new FailureWatcher(
        { clock, health },
        {
          l4lb,
          sources: failures,
          lost: inventory.lost,
          onSample: (failing) => this.reporter.setFailing(failing),
        },
      )
    this.largePackets = paths && this.#createLargePacketProber(paths)
    health.watch('CLOCK_SKEWED', () => this.#clockCheck.problem)
    health.watch('MTU_BLACK_HOLE', () => this.largePackets?.problem)
    // If only one service fails, the fault more likely lies with that service than with this node.
    health.watch(
      'BACKENDS_UNREACHABLE',
      () =>
        failures?.isCutOff() &&
        this.reporter.failingCount !== 1 &&
        'most backends that it uses do not answer',
    )
    peers.rpc.define('time', v.unknown(), () => clock.wallMs())
  }

  #createLargePacketProber(paths: PathProbes): MtuProber {
    const prober = new MtuProber(this.clock, {
      paths,
      peers: () => this.#listPeers().reachable,
      hostOf: (node) => this.inventory.hostOf(node),
      askPacketBytes: (node) => this.call(node, { kind: 'packet-size' }),
      // The loop of the reporter tries again, and reports the error.
      onChange: () => this.reporter.publish().catch(() => this.reporter.refresh()),
    })
    this.peers.rpc.define('packet-size', v.unknown(), () => prober.ownPacketBytes())
    return prober
  }

  /**
   * Measures traffic every 10 s and publishes this node's status summary, until the signal aborts.
   */
  async run(signal: AbortSignal): Promise<void> {
    this.#summary.update({ ...this.#facts(), problems: [], failing: [] })
    // The kernel has no traffic counters until the VIPs are programmed, so wait for that. Rates are
    // differences between readings, and an empty first reading would make all earlier connections
    // look like new traffic.
    await this.#waitForSync(signal)
    this.reporter.refresh()
    await Promise.all([
      this.#sample(signal),
      this.reporter.run(signal),
      this.#failureWatcher?.run(signal),
    ])
  }

  async #sample(signal: AbortSignal): Promise<void> {
    const { clock } = this
    for (let step = 0; ; step++) {
      const startMs = clock.nowMs()
      const traffic = await this.#measure()
      await this.#health.attempt(
        'COUNTER_READ_FAILED',
        () => this.#callers.step(traffic, clock.nowMs()),
        'callers',
      )
      this.#trafficCache.sweep()
      if (
        step > 0 &&
        step % Math.max(1, Math.ceil(this.inventory.nodes.size / NODES_PER_STEP)) === 0
      ) {
        await this.#clockCheck.check(this.#listPeers().reachable)
        this.reporter.refresh()
      }
      if (step > 0) this.largePackets?.step(this.#meter.hasTraffic || this.peers.isHostBusy())
      await this.prober.probe()
      await clock.sleep(Math.max(0, startMs + SAMPLE_INTERVAL_MS - clock.nowMs()), {
        signal,
      })
    }
  }

  /** Evaluates the health of all services and nodes, or returns a recent cached result. */
  assess(): Promise<Assessment> {
    return this.#assessments.run(() => this.#assess())
  }

  async #assess(): Promise<Assessment> {
    const { peers, l4lb, clock } = this
    const tables = [peers.members, peers.records, l4lb.backends]
    const revision = tables.reduce((sum, { snapshot }) => sum + snapshot.revision, 0)
    const [last, atMs] = [this.#last, clock.nowMs()]
    if (last !== undefined) {
      const ttlMs =
        last.revision === revision
          ? ASSESSMENT_CACHE_MS + last.cooldownMs
          : Math.min(last.cooldownMs, MAX_COOLDOWN_MS)
      if (atMs - last.atMs < ttlMs) return last.assessment
    }
    const { inventory, prober } = this
    const assessment = await assessHealth(
      { inventory, prober, peers, l4lb, listTaskNames: this.#listTaskNames },
      clock.wallMs(),
    )
    const endMs = clock.nowMs()
    this.#last = { assessment, revision, atMs: endMs, cooldownMs: (endMs - atMs) * COOLDOWN_FACTOR }
    return assessment
  }

  /**
   * Queries all nodes for traffic counters and sums them. `topic` selects the kind of counters,
   * such as `history`, and `subject` selects the service, host or backend. `countLocalTraffic` in
   * `traffic/meter.ts` and `traffic/call-graph.ts` list the topics.
   */
  queryTraffic(topic: string, subject: string): Promise<TrafficTotals> {
    const minTtlMs = topic === 'history' ? SAMPLE_INTERVAL_MS : TRAFFIC_CACHE_MS
    const ttlMs = minTtlMs + this.inventory.nodes.size * TRAFFIC_CACHE_MS_PER_NODE
    return this.#trafficCache.get(`${topic} ${subject}`, ttlMs, async () => {
      const { reachable, missing } = this.#listPeers()
      const found = await this.#aggregation.query({ topic, subject }, reachable)
      for (const [node, reason] of found.missing)
        missing.push({ host: this.inventory.hostOf(node), reason })
      return { totals: found.tally, missing, atMs: this.clock.wallMs() }
    })
  }

  /**
   * Sends an RPC request to a node, which may be this node.
   *
   * @throws NavstarError `NODE_TIMEOUT`, or the error that the node returns
   */
  async call(node: NodeId, request: RpcRequest, timeoutMs = RPC_TIMEOUT_MS): Promise<unknown> {
    if (node !== this.peers.self) this.#assertAvailable(node)
    return this.peers.rpc.call(node, request, timeoutMs)
  }

  #assertAvailable(node: NodeId): void {
    const cause = this.#whyUnavailable(node)
    if (cause === undefined) return
    throw new NavstarError('NODE_TIMEOUT', {
      attempt: `ask ${this.inventory.hostOf(node)}`,
      cause,
    })
  }

  /**
   * Finds a node by any of its names, preferring one that is alive.
   *
   * @throws NavstarError `GOSSIP_MEMBER_UNKNOWN` if no node or several live nodes match
   */
  findNode(name: string): NodeId {
    const { nodes, summaries } = this.inventory
    const named = [...nodes].map(([id, node]) => ({
      ...node,
      id,
      hostname: summaries.get(id)?.hostname,
    }))
    return resolveNodeName(named, name).id
  }

  /**
   * Returns the node that coordinates drains, which is the live node with the lowest id. Every
   * request to drain a backend or host is sent to this coordinator. The coordinator checks that the
   * drain would leave each service with a working backend.
   */
  coordinator(): NodeId {
    const { self } = this.peers
    return [self, ...this.#listPeers().reachable].sort()[0] ?? self
  }

  close(): void {
    this.inventory.close()
  }

  /**
   * Waits up to 10 s for the load balancer to program all services. The wait is limited so that a
   * node on which programming fails can still report that problem.
   */
  async #waitForSync(signal: AbortSignal): Promise<void> {
    for (
      let waitedMs = 0;
      waitedMs < SAMPLE_INTERVAL_MS && !this.l4lb.isInSync();
      waitedMs += 100
    ) {
      await this.clock.sleep(100, { signal })
    }
  }

  async #measure(): Promise<CounterMap> {
    const measure = () => this.#meter.step()
    return (await this.#health.attempt('COUNTER_READ_FAILED', measure, 'traffic')) ?? new Map()
  }

  #listPeers(): { reachable: NodeId[]; missing: MissingNode[] } {
    const [reachable, missing]: [NodeId[], MissingNode[]] = [[], []]
    for (const [id, { host, state }] of this.inventory.nodes) {
      if (id === this.peers.self || state === 'left') continue
      const reason = this.#whyUnavailable(id)
      if (reason === undefined) reachable.push(id)
      else missing.push({ host, reason })
    }
    return { reachable, missing }
  }

  #whyUnavailable(node: NodeId): string | undefined {
    const { nodes, summaries } = this.inventory
    const state = nodes.get(node)?.state
    if (state === 'unmanaged') return 'its daemon is down, and must be started first'
    if (state === 'suspect' || state === 'dead') return `it is ${state}`
    if (state !== 'alive') return 'it is not a cluster member'
    return summaries.has(node) ? undefined : 'it is starting, or runs an older navstar'
  }
}
