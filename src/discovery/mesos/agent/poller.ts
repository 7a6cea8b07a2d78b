/**
 * Polls GET_STATE on the local Mesos agent and maintains the table of its tasks.
 *
 * The interval grows while the state is unchanged, and grows further if the agent's work directory
 * is watched with inotify. A master event about this agent, or a write to the work directory,
 * triggers an early poll, subject to a cooldown that protects the agent. A failed poll leaves the
 * last known tasks in place, unless the master has reported the agent as permanently removed.
 */
import { hash } from 'node:crypto'
import { type Clock, Wakeup } from '../../../base/clock.ts'
import type { DaemonContext } from '../../../base/context.ts'
import { NavstarError, toNavstarError } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import { readOwnAddresses } from '../../../base/net.ts'
import { nextBackoffMs } from '../../../base/random.ts'
import { Table } from '../../../base/table.ts'
import type { Ip } from '../../../model/ip.ts'
import type { LocalRecord, LocalRecordId } from '../../../model/record.ts'
import type { ReportedTask, TaskKey } from '../../../model/task.ts'
import type { MesosOptions } from '../../config.ts'
import { type AgentPollResult, type MesosMetrics, mesosMetrics } from '../../metrics.ts'
import { TaskSource } from '../../source.ts'
import { type AgentCaller, decodeBody } from '../client.ts'
import { buildAgentRecord } from './agent-ids.ts'
import { findAgentIp, parseAgentIdentity } from './locate.ts'
import { type SkippedObject, toLogKey } from './skipped.ts'
import { parseAgentState, reuseTasks } from './state.ts'
import { type AgentExecutors, fetchAgentFlag, WorkDirWatcher } from './work-dir.ts'

/**
 * Once the Mesos agent's state has been unchanged for `afterMs`, it is polled only every
 * `intervalMs`.
 */
const IDLE_POLLING = { afterMs: 60_000, intervalMs: 1_000 }
/**
 * The slower poll schedule for an idle Mesos agent whose work directory is watched with inotify.
 * The watch reports every task change, so polls are only a fallback.
 */
const WATCHED_IDLE_POLLING = { afterMs: 5_000, intervalMs: 10_000 }
/**
 * How often the Mesos agent's address and id are reread (GET_AGENT), since an agent can restart on
 * a new address between two polls.
 */
const IDENTIFY_MS = 5_000

interface PollerInputs {
  readonly call: AgentCaller
  readonly fallbackTasks?: readonly ReportedTask[] | undefined
  readonly readAddresses?: typeof readOwnAddresses
}

type PollerContext = Pick<DaemonContext, 'clock' | 'random' | 'log' | 'registry'>

/**
 * Polls the local Mesos agent and keeps a table of its tasks. If the very first poll fails, the
 * table is filled with `fallbackTasks`, typically those that the daemon's previous run saved. A
 * response that is identical to the previous one is not parsed again.
 */
export class AgentPoller extends TaskSource {
  /** The invalid tasks, ports and labels in the agent's latest GET_STATE response. */
  skipped: readonly SkippedObject[] = []
  /** The URL at which the agent is polled. Undefined while this host has no agent. */
  url: string | undefined
  readonly records: Table<LocalRecordId, LocalRecord> = new Table<LocalRecordId, LocalRecord>()
  readonly #call: AgentCaller
  readonly #readOwnAddresses: typeof readOwnAddresses
  readonly #ctx: PollerContext
  readonly #options: MesosOptions
  readonly #fallbackTasks: readonly ReportedTask[] | undefined
  readonly #metrics: MesosMetrics
  readonly #gone: RemovalDetector
  readonly #wakeup = new Wakeup()
  readonly #cooldown = new PollCooldown()
  readonly #watch: WorkDirWatcher
  #contents: AgentExecutors | undefined
  #isPollRequested = false
  #lastChangeMs: number
  #agentIp: Ip | undefined
  /** The agent id from the latest GET_AGENT response. */
  #agentId: string | undefined
  #mustIdentify = true
  #identifiedMs = 0
  /**
   * A fingerprint of the last parsed GET_STATE response, and of the Mesos agent's address and id. A
   * poll with the same fingerprint is not parsed again.
   */
  #lastDigest = ''
  #failures = 0
  /** The master's report for which the tasks were withdrawn. */
  #removal: RemovalNotice | undefined

  constructor(
    ctx: PollerContext,
    options: MesosOptions,
    { call, fallbackTasks, readAddresses = readOwnAddresses }: PollerInputs,
  ) {
    super(ctx, 'mesos', options.agentUrl)
    const { clock, registry } = ctx
    const log = ctx.log.child('mesos')
    this.#call = call
    this.#readOwnAddresses = readAddresses
    this.#ctx = { ...ctx, log }
    this.#options = options
    this.#fallbackTasks = fallbackTasks
    this.#metrics = mesosMetrics(registry)
    this.#agentIp = this.#options.agentIp
    this.#lastChangeMs = clock.nowMs()
    this.#gone = new RemovalDetector(clock, log)
    this.#watch = new WorkDirWatcher(this.#ctx, options, {
      call,
      onWrite: () => this.pollSoon(),
    })
  }

  /** Returns undefined without an agent, or if it listens on all addresses and has a host name. */
  agentIp(): Ip | undefined {
    return this.#agentIp ?? this.tasks.snapshot.rows.values().next().value?.nodeIp
  }

  override get origin(): string {
    return this.url === undefined ? super.origin : new URL(this.url).host
  }

  /**
   * Returns true if the running agent has a CNI directory, in which it finds new networks by itself.
   *
   * @throws NavstarError as {@link AgentCaller} does
   */
  async hasCniNetworks(_names: readonly string[], signal: AbortSignal): Promise<boolean> {
    const options = { signal, maxStateBytes: this.#options.maxStateBytes }
    return !!(await fetchAgentFlag(this.#call, 'network_cni_config_dir', options))
  }

  pollSoon(): void {
    this.#isPollRequested = true
    this.#wakeup.wake()
  }

  /**
   * Triggers an early poll when the HTTP connection to the Mesos agent closes. The agent may have
   * exited, which inotify on its work directory cannot detect.
   */
  onDisconnect(): void {
    if (this.#watch.isComplete) this.pollSoon()
  }

  agentGone(gone: RemovalNotice): void {
    this.#gone.onNotice(gone, this.#agentId)
    this.#mustIdentify = true // A new agent may have replaced the one that is gone.
    this.pollSoon()
  }

  /** Polls the Mesos agent until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    try {
      await this.#pollLoop(signal)
    } finally {
      this.#watch.close()
    }
  }

  async #pollLoop(signal: AbortSignal): Promise<void> {
    const { random } = this.#ctx
    for (;;) {
      this.#isPollRequested = false
      await this.poll(signal)
      const consecutiveFailures = this.#failures
      await this.#watch.update(consecutiveFailures === 0 ? this.#contents : undefined, signal)
      const policy = { baseMs: this.#options.pollIntervalMs, maxMs: this.#maxBackoffMs() }
      const waitMs =
        consecutiveFailures === 0
          ? this.#intervalMs() * (0.9 + random.next() / 5)
          : nextBackoffMs(policy, consecutiveFailures, random)
      await this.#pause(waitMs, signal)
    }
  }

  /**
   * Returns the longest delay before a failed poll of the Mesos agent is retried. The limit is ten
   * times the duration of the last poll, but at least one second. An agent that is down refuses
   * connections instantly and is retried soon, whereas an overloaded agent gets more time.
   */
  #maxBackoffMs(): number {
    const lastMs = this.#cooldown.lastPollMs
    return Math.min(this.#options.maxBackoffMs, Math.max(IDLE_POLLING.intervalMs, lastMs * 10))
  }

  /**
   * Returns the poll interval, which is longer if the agent's tasks have not changed for a while.
   */
  #intervalMs(): number {
    const { clock } = this.#ctx
    // An agent that has not registered has no id, so no hint or file can announce its first task.
    if (this.#mustIdentify) return Math.min(this.#options.pollIntervalMs, IDLE_POLLING.intervalMs)
    const { afterMs, intervalMs } = this.#watch.isComplete ? WATCHED_IDLE_POLLING : IDLE_POLLING
    const isQuiet = clock.nowMs() - this.#lastChangeMs >= afterMs
    return isQuiet
      ? Math.max(this.#options.pollIntervalMs, intervalMs)
      : this.#options.pollIntervalMs
  }

  /**
   * Waits until the next poll of the Mesos agent is due. A request for an early poll shortens the
   * wait, but not below the minimum pause between polls.
   */
  async #pause(timeoutMs: number, signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    const sinceMs = clock.nowMs()
    const cooldownMs = this.#cooldown.begin(sinceMs)
    // A wake-up can be spurious, so keep waiting until a poll is requested or the timeout expires.
    for (let leftMs = timeoutMs; !this.#isPollRequested && leftMs >= 1; ) {
      await this.#wakeup.wait({ signal, limit: { clock, timeoutMs: leftMs } })
      leftMs = timeoutMs - (clock.nowMs() - sinceMs)
    }
    // Enforce a minimum pause between polls, even if an immediate poll was requested. While polls
    // are failing, the minimum is the regular poll interval.
    const isFailing = this.#failures > 0
    const minWaitMs = isFailing ? this.#options.pollIntervalMs : cooldownMs
    const leftMs = Math.min(timeoutMs, minWaitMs) - (clock.nowMs() - sinceMs)
    if (leftMs > 0) await clock.sleep(leftMs, { signal })
  }

  /**
   * Polls the Mesos agent once. A failure is recorded in {@link status} instead of being thrown.
   *
   * @throws the signal's reason when aborted
   */
  async poll(signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    const startMs = clock.nowMs()
    let result: AgentPollResult = 'failed'
    try {
      result = await this.#read(signal)
      this.#onSuccess()
    } catch (error) {
      signal.throwIfAborted()
      this.#onFailure(toNavstarError(error, 'poll the Mesos agent'))
    }
    const durationMs = clock.nowMs() - startMs
    this.#cooldown.recordPoll(durationMs)
    this.#metrics.onPoll(result, durationMs)
  }

  async #read(signal: AbortSignal): Promise<AgentPollResult> {
    const { clock } = this.#ctx
    await this.#identify(signal)
    const agentIp = this.#agentIp
    const response = await this.#call('GET_STATE', { signal })
    const digest = `${agentIp} ${this.#agentId} ${response.contentEncoding} ${hash('sha256', response.body)}`
    if (digest === this.#lastDigest) return 'unchanged'
    const text = await decodeBody(response, this.#options.maxStateBytes)
    const state = parseAgentState(text, agentIp, this.#readOwnAddresses())
    signal.throwIfAborted()
    this.#lastChangeMs = clock.nowMs()
    this.#lastDigest = digest
    const [agentId, { executors }] = [this.#agentId, state]
    this.#contents = agentId && executors ? { agentId, executors } : undefined
    this.#report(state.skipped)
    this.#replaceTasks(reuseTasks(this.tasks.snapshot.rows, state.tasks))
    return 'changed'
  }

  #replaceTasks(tasks: ReadonlyMap<TaskKey, ReportedTask>): void {
    this.#metrics.onTasks(tasks.values())
    this.tasks.replace(tasks)
  }

  /**
   * Reads the agent's id and address with GET_AGENT, at startup and after a failed poll. An address
   * that is not configured is also refreshed periodically.
   */
  async #identify(signal: AbortSignal): Promise<void> {
    const { log, clock } = this.#ctx
    const nowMs = clock.nowMs()
    const isOld = this.#options.agentIp === undefined && nowMs - this.#identifiedMs >= IDENTIFY_MS
    if (!this.#mustIdentify && !isOld) return
    this.#mustIdentify = false
    this.#identifiedMs = nowMs
    try {
      const response = await this.#call('GET_AGENT', { signal })
      const identity = parseAgentIdentity(await decodeBody(response, this.#options.maxStateBytes))
      signal.throwIfAborted()
      this.#setAgentId(identity.id)
      // The address of a link that is down is not listed, but it remains the agent's.
      const own = new Set(this.#readOwnAddresses())
      if (this.#agentIp !== undefined) own.add(this.#agentIp)
      this.#agentIp = this.#options.agentIp ?? findAgentIp(this.url, identity, own)
    } catch (error) {
      signal.throwIfAborted()
      if (this.#agentIp === undefined && this.#agentId === undefined) throw error
      // A failed GET_AGENT call can be ignored, because Mesos before 1.4 does not support it. If
      // the agent is down, the following GET_STATE call reports the error.
      log.debug('failed to read mesos agent identity', { error })
    }
  }

  #setAgentId(id: string | undefined): void {
    this.#mustIdentify = id === undefined
    if (id === undefined || id === this.#agentId) return
    this.#agentId = id
    this.records.replace(buildAgentRecord(id))
  }

  #onSuccess(): void {
    if (this.#failures > 0) this.#lastChangeMs = this.#ctx.clock.nowMs()
    this.#gone.onResponse(this.#agentId)
    this.#failures = 0
    this.#removal = undefined
    this.succeed('current')
  }

  #onFailure(error: NavstarError): void {
    if (this.#fallbackTasks !== undefined && !this.tasks.snapshot.isComplete)
      this.#replaceTasks(new Map(this.#fallbackTasks.map((task) => [task.key, task])))
    this.#metrics.onError(error.code)
    this.#mustIdentify = true
    this.#failures++
    const gone = this.#gone.onFailure(error)
    // The tasks of a decommissioned Mesos agent are removed only once, and only after the task
    // table has been loaded. Clearing the table also marks it as loaded, which would be wrong
    // before the first load.
    if (gone && this.tasks.snapshot.isComplete && this.#removal === undefined) {
      const tasks = this.tasks.snapshot.rows.size
      this.#ctx.log.warn('mesos agent was removed, withdrawing its tasks', { ...gone, tasks })
      this.#removal = gone
      this.#lastDigest = '' // If the agent returns with an identical response, it must be parsed again.
      this.#replaceTasks(new Map())
    }
    this.fail(this.#removal ? describeRemoval(this.#removal) : error)
  }

  /**
   * Logs and counts each invalid task, port or label, unless the previous poll already reported it.
   */
  #report(skipped: readonly SkippedObject[]): void {
    const before = new Set(this.skipped.map(toLogKey))
    const current = new Map(skipped.map((part) => [toLogKey(part), part]))
    const fresh = [...current].flatMap(([identity, part]) => (before.has(identity) ? [] : part))
    for (const { reason, owner, detail, error } of fresh) {
      const fields = { reason, owner, detail, error }
      this.#ctx.log.warn('skipped invalid object in mesos agent state', fields)
    }
    this.skipped = [...current.values()]
    this.#metrics.onSkipped(this.skipped, fresh)
  }
}

function describeRemoval({ agent, by }: RemovalNotice): NavstarError {
  return new NavstarError('MESOS_UNREACHABLE', {
    attempt: 'poll the Mesos agent',
    cause: `agent ${agent} was removed permanently (reported by ${by})`,
    hint: 'Its tasks were withdrawn. They return when an agent responds.',
  })
}

const MIN_COOLDOWN_MS = 25
/**
 * Polls of the Mesos agent are rate-limited by a minimum pause, but short bursts are allowed: after
 * an idle period, pauses totalling this many milliseconds may be skipped. Bursts occur because a
 * task's status updates arrive close together, and each one triggers a poll.
 */
const BURST_MS = 100
const DURATION_SAMPLES = 5

/** Rate-limits event-triggered polls of the Mesos agent by enforcing a pause after each poll. */
class PollCooldown {
  /** The monotonic time at which the minimum pause after the last poll of the Mesos agent ends. */
  #endMs = Number.NEGATIVE_INFINITY
  #durationsMs: readonly number[] = []

  /** The duration of the last poll. */
  get lastPollMs(): number {
    return this.#durationsMs.at(-1) ?? 0
  }

  recordPoll(durationMs: number): void {
    this.#durationsMs = [...this.#durationsMs, durationMs].slice(-DURATION_SAMPLES)
  }

  /**
   * Starts the minimum pause between two polls of the Mesos agent. Returns the time to wait in
   * milliseconds. If it is zero or negative, the next poll may start at once.
   */
  begin(nowMs: number): number {
    const savedMs = Math.min(nowMs, this.#endMs + this.lastPollMs)
    this.#endMs = Math.max(savedMs, nowMs - BURST_MS) + pollCooldownMs(this.#durationsMs)
    return this.#endMs - nowMs
  }
}

/**
 * Returns the minimum pause between two polls of the Mesos agent. The pause equals the median of
 * the recent poll durations. Polling therefore occupies at most about half of the agent's time.
 */
export function pollCooldownMs(durationsMs: readonly number[]): number {
  const sorted = durationsMs.toSorted((left, right) => left - right)
  return Math.max(MIN_COOLDOWN_MS, sorted[Math.floor(sorted.length / 2)] ?? 0)
}

/** A report that the master has permanently removed an agent. */
export interface RemovalNotice {
  /** The Mesos agent id. */
  readonly agent: string
  /**
   * The sender of the report that the Mesos agent was removed, for log messages: `the leading
   * master`, or a navstar node that relayed it, such as `node 0123abcd…`.
   */
  readonly by: string
}

/**
 * How long a Mesos master's notice that it removed an agent stays valid. An agent keeps responding
 * briefly after it is ordered to shut down, and the notice must outlast that.
 */
const NOTICE_VALIDITY_MS = 600_000

/**
 * Decides whether to stop serving the tasks of the local Mesos agent because it was removed from
 * the cluster. Two conditions must hold: the Mesos master has reported the removal, and the agent
 * no longer responds. The report applies only to the agent id that it names, so a new agent on this
 * host is unaffected.
 */
export class RemovalDetector {
  readonly #clock: Clock
  readonly #log: Log
  #notice: (RemovalNotice & { readonly atMs: number }) | undefined
  #hasResponded = false

  constructor(clock: Clock, log: Log) {
    this.#clock = clock
    this.#log = log
  }

  /**
   * Stores a Mesos master's notice that a Mesos agent was removed from the cluster. The notice is
   * ignored if it is about a different agent than the local one.
   *
   * @param present the last known id of the local Mesos agent
   */
  onNotice(gone: RemovalNotice, present: string | undefined): void {
    if (present !== undefined && present !== gone.agent) {
      this.#log.info('ignored removal notice for a different mesos agent', {
        ...gone,
        present,
      })
      return
    }
    this.#notice = { ...gone, atMs: this.#clock.nowMs() }
    this.#hasResponded = false
  }

  /**
   * Handles a successful poll of the Mesos agent. `present` is the agent's current id.
   *
   * A Mesos master may have reported earlier that it removed this agent from the cluster. That
   * report is discarded if it has expired or concerns a different agent id.
   */
  onResponse(present: string | undefined): void {
    const notice = this.#notice
    if (notice === undefined) return
    if (!this.#hasResponded) {
      const { agent, by } = notice
      this.#log.warn('mesos agent was reported as removed but still responds', { agent, by })
    }
    this.#hasResponded = true
    const mayBeEnding =
      present === notice.agent && this.#clock.nowMs() - notice.atMs < NOTICE_VALIDITY_MS
    if (!mayBeEnding) this.#notice = undefined
  }

  /**
   * Handles a failed poll of the Mesos agent. If the agent is unreachable and the master has
   * reported its removal, returns that removal notice.
   */
  onFailure({ code }: NavstarError): RemovalNotice | undefined {
    const notice = this.#notice
    // Only an unreachable Mesos agent counts as removed. Any other error, such as HTTP 403 or 503,
    // shows that the agent is still running.
    if (notice === undefined || code !== 'MESOS_UNREACHABLE') return undefined
    if (this.#hasResponded && this.#clock.nowMs() - notice.atMs >= NOTICE_VALIDITY_MS)
      return undefined
    return { agent: notice.agent, by: notice.by }
  }
}
