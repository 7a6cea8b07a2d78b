/**
 * Prometheus metrics of the Mesos integration: agent polls, leader detection, the master's event
 * stream, and the staleness of all three. Most functions here register a group of metrics and
 * return the callbacks that update them.
 */
import { Counter, Gauge, Histogram, type Registry } from 'prom-client'
import type { Clock } from '../base/clock.ts'
import type { ErrorCode } from '../base/error-codes.ts'
import { defineScraped, type ScrapedMetric } from '../base/metrics.ts'
import type { ReportedTask } from '../model/task.ts'
import type { SkippedObject } from './mesos/agent/skipped.ts'
import type { MasterEventKind } from './mesos/master/events.ts'
import type { TaskSource } from './source.ts'

/** The outcome of one poll of the agent, used as a metric label. */
export type AgentPollResult = 'changed' | 'unchanged' | 'failed'

/** Callbacks that update the metrics of the agent poller. */
export interface MesosMetrics {
  readonly onPoll: (result: AgentPollResult, durationMs: number) => void
  readonly onError: (code: ErrorCode) => void
  readonly onTasks: (tasks: Iterable<ReportedTask>) => void
  /**
   * Updates the metrics that count invalid tasks, ports and labels. `current` lists all invalid
   * items in the Mesos agent's latest response. `fresh` lists only those that are new since the
   * previous response.
   */
  readonly onSkipped: (current: readonly SkippedObject[], fresh: readonly SkippedObject[]) => void
}

/** Registers the metrics of the agent poller. */
export function mesosMetrics(registry: Registry): MesosMetrics {
  const registers = [registry]
  const polls = new Counter({
    name: 'navstar_mesos_polls_total',
    help: 'Polls of the Mesos agent by result: changed, unchanged, failed',
    labelNames: ['result'],
    registers,
  })
  const durations = new Histogram({
    name: 'navstar_mesos_poll_duration_seconds',
    help: 'Duration of polls of the Mesos agent, failed ones included',
    buckets: [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10],
    registers,
  })
  const errors = new Counter({
    name: 'navstar_mesos_errors_total',
    help: 'Failed polls of the Mesos agent by error code',
    labelNames: ['code'],
    registers,
  })
  const tasks = new Gauge({
    name: 'navstar_mesos_tasks',
    help: 'Tasks of the Mesos agent by phase: running, killing, other',
    labelNames: ['phase'],
    registers,
  })
  const skippedNow = new Gauge({
    name: 'navstar_mesos_invalid_objects',
    help: 'Invalid tasks, ports and labels that were skipped in the latest agent state, by reason',
    labelNames: ['reason'],
    registers,
  })
  const skippedTotal = new Counter({
    name: 'navstar_mesos_invalid_objects_total',
    help: 'Invalid tasks, ports and labels that were skipped, each counted when it first appears',
    labelNames: ['reason'],
    registers,
  })
  return {
    onPoll: (result, durationMs) => {
      polls.inc({ result })
      durations.observe(durationMs / 1000)
    },
    onError: (code) => errors.inc({ code }),
    onTasks: (all) => {
      const counts = { running: 0, killing: 0, other: 0 }
      for (const task of all) counts[task.phase]++
      for (const [phase, count] of Object.entries(counts)) tasks.set({ phase }, count)
    },
    onSkipped: (current, fresh) => {
      skippedNow.reset()
      for (const { reason } of current) skippedNow.inc({ reason })
      for (const { reason } of fresh) skippedTotal.inc({ reason })
    },
  }
}

/** Callbacks that update the metrics of the master's event stream. */
export interface StreamMetrics {
  readonly onSubscribed: () => void
  /**
   * Called when the Mesos master's event stream ends. `reason` is an error code, or `superseded` if
   * another master became the leader.
   */
  readonly onStreamEnd: (reason: ErrorCode | 'superseded') => void
  readonly onEvent: (kind: MasterEventKind) => void
  readonly onSkipped: () => void
  readonly onAgentGone: () => void
}

/** Registers the metrics of the master's event stream. */
export function masterMetrics(registry: Registry): StreamMetrics {
  const registers = [registry]
  const current = new Gauge({
    name: 'navstar_mesos_master_stream_current',
    help: '1 while subscribed to the event stream of the leading master, else 0',
    registers,
  })
  const ends = new Counter({
    name: 'navstar_mesos_master_stream_ends_total',
    help: 'Master event streams that ended or failed to start, by error code, or superseded after a leader change',
    labelNames: ['code'],
    registers,
  })
  const events = new Counter({
    name: 'navstar_mesos_master_events_total',
    help: 'Events received from the leading master by type; unknown types count as other',
    labelNames: ['kind'],
    registers,
  })
  const malformed = new Counter({
    name: 'navstar_mesos_master_malformed_total',
    help: 'Master events that were skipped because they were malformed or larger than 1 MiB',
    registers,
  })
  const gone = new Counter({
    name: 'navstar_mesos_master_agents_gone_total',
    help: 'Agents that the master reported as permanently removed',
    registers,
  })
  return {
    onSubscribed: () => current.set(1),
    onStreamEnd: (code) => {
      current.set(0)
      ends.inc({ code })
    },
    onEvent: (kind) => events.inc({ kind }),
    onSkipped: () => malformed.inc(),
    onAgentGone: () => gone.inc(),
  }
}

/** Callbacks that update the metrics of leader detection. */
export interface LeaderMetrics {
  /** Called when the leading master changes or is lost. */
  readonly onChange: () => void
  /** Called when ZooKeeper or the list of masters could not be read. */
  readonly onProblem: (code: ErrorCode) => void
  /** Called once for each invalid master znode, when it first appears. */
  readonly onSkipped: (code: ErrorCode) => void
  readonly onSessionLost: () => void
}

/** Registers the metrics of leader detection. */
export function leaderMetrics(registry: Registry): LeaderMetrics {
  const registers = [registry]
  const changes = new Counter({
    name: 'navstar_mesos_leader_changes_total',
    help: 'Leader changes seen by this node, including the first detection and the loss of a leader',
    registers,
  })
  const problems = new Counter({
    name: 'navstar_mesos_leader_problems_total',
    help: 'Failed attempts to detect the leading master, by error code',
    labelNames: ['code'],
    registers,
  })
  const skipped = new Counter({
    name: 'navstar_mesos_leader_skipped_total',
    help: 'Invalid master entries in ZooKeeper, each counted when it first appears',
    labelNames: ['code'],
    registers,
  })
  const losses = new Counter({
    name: 'navstar_mesos_zookeeper_session_losses_total',
    help: 'ZooKeeper sessions that were lost',
    registers,
  })
  return {
    onChange: () => changes.inc(),
    onProblem: (code) => problems.inc({ code }),
    onSkipped: (code) => skipped.inc({ code }),
    onSessionLost: () => losses.inc(),
  }
}

/**
 * The inputs for the gauges that show how outdated the data from the Mesos agent and masters is.
 */
interface StalenessInputs {
  readonly sources: readonly TaskSource[]
  readonly masters: { status(): MastersStaleness } | undefined
  readonly clock: Clock
}

const SOURCE_METRICS: Readonly<Record<string, ScrapedMetric<StalenessInputs>>> = {
  navstar_daemon_source_state: {
    help: '1 for the state of each task source: searching, current, stale, absent',
    labels: ['source', 'state'],
    valuesOf: ({ sources }) => sources.map(({ name, status }) => [[name, status.state], 1]),
  },
  navstar_daemon_source_tasks: {
    help: 'Tasks by source: mesos, nomad, docker (containers with VIP labels or overlay addresses), services (backends in the file)',
    labels: ['source'],
    valuesOf: ({ sources }) => sources.map(({ name, tasks }) => [[name], tasks.snapshot.rows.size]),
  },
  navstar_daemon_source_stale_seconds: {
    help: 'How long a task source has been unreadable, else 0',
    labels: ['source'],
    valuesOf: ({ sources, clock }) =>
      sources.map(({ name, status }) => {
        const staleMs = status.state === 'stale' ? clock.wallMs() - status.sinceWallMs : 0
        return [[name], Math.max(0, staleMs) / 1000]
      }),
  },
}

interface MastersStaleness {
  readonly leader: {
    readonly leader: string | undefined
    readonly state: 'searching' | 'current' | 'stale'
    readonly sinceWallMs: number
    readonly leaderSinceWallMs: number
  }
  readonly stream: {
    readonly staleSinceWallMs: number | undefined
    readonly lastEventWallMs: number | undefined
  }
}

/**
 * Registers the gauges that show how outdated the data from the Mesos agent and masters is. If this
 * node does not use the agent or the masters, the corresponding series is omitted.
 */
export function discoveryMetrics(registry: Registry, inputs?: StalenessInputs): void {
  const registers = [registry]
  const { masters, clock } = inputs ?? {}
  const startWallMs = clock?.wallMs()
  const secondsSince = (wallMs: number | undefined): number =>
    clock === undefined || wallMs === undefined ? 0 : Math.max(0, clock.wallMs() - wallMs) / 1000
  defineScraped(registry, SOURCE_METRICS, async () => inputs)
  new Gauge({
    name: 'navstar_mesos_stale_seconds',
    help: 'How long the leader detection or the event stream of the masters has been stale; 0 while it is current',
    labelNames: ['source'],
    registers,
    collect() {
      if (masters === undefined) return
      const { leader, stream } = masters.status()
      const { state, sinceWallMs, leaderSinceWallMs } = leader
      const missingSinceWallMs = leader.leader === undefined ? leaderSinceWallMs : undefined
      const staleSinceWallMs = state === 'current' ? missingSinceWallMs : sinceWallMs
      this.set({ source: 'leader' }, secondsSince(staleSinceWallMs))
      this.set({ source: 'stream' }, secondsSince(stream.staleSinceWallMs))
    },
  })
  new Gauge({
    name: 'navstar_mesos_master_silence_seconds',
    help: 'Time since the last event of the leading master, heartbeats included, or since the start',
    registers,
    collect() {
      if (masters === undefined) return
      this.set(secondsSince(masters.status().stream.lastEventWallMs ?? startWallMs))
    },
  })
}
