/**
 * The reconcile loop behind every write to the kernel. Each round rereads the actual state if the
 * cached copy may be stale, computes the diff to the desired state, and applies it. A round starts
 * when the desired state changes, or when another program may have changed the actual state. Failed
 * rounds are retried with exponential backoff, and every outcome is reported to the health registry.
 *
 * All reconcilers find such drift in the same three ways (ADR 18): the kernel's notifications, a poll
 * every 10 s of the state that has none, and an audit of everything every five minutes.
 */

import type { Counter } from 'prom-client'
import { nextPeriodMs, Wakeup } from './clock.ts'
import type { DaemonContext } from './context.ts'
import { type NavstarError, toNavstarError } from './errors.ts'
import type { ProblemCode } from './problem-codes.ts'
import { nextBackoffMs } from './random.ts'
import type { Scope } from './scope.ts'

/**
 * The methods that a component implements so that a {@link Reconciler} can keep its kernel state
 * equal to the desired state.
 */
export interface Reconcilable<Operation> {
  /** Reads the kernel's actual state and caches it for comparison with the desired state. */
  observe(): Promise<void>
  /** True if the last `observe` found that objects had vanished, which no desired change explains. */
  readonly hasLostObjects?: boolean
  /** True if the last `observe` found a change in the kernel state on which the desired state depends. */
  readonly hasNewInputs?: boolean
  /**
   * Returns the operations that turn the actual state into the desired state. It performs no I/O,
   * and is called in every reconcile round.
   */
  plan(): readonly Operation[]
  /** Performs the operations and returns the errors of those that failed. */
  apply(operations: readonly Operation[]): Promise<readonly NavstarError[]>
  /**
   * Returns true if the actual state is intact. By default, it is if `plan` is empty after `observe`.
   * No round runs meanwhile.
   */
  audit?(): Promise<boolean>
  /** Like `audit`, but frequent, and only for state whose changes the kernel does not report. */
  poll?(): Promise<boolean>
  /** True if `poll` may overlap with rounds. Otherwise they wait for it. */
  readonly isPollConcurrent?: boolean
  /**
   * Returns the minimum pause after a successful reconcile round, so that a burst of changes is
   * applied in a few large rounds. `planMs` is the time that `plan` took. The pause ends early if
   * another program's changes need repair, or if {@link Reconciler.waitUntilApplied} is called.
   */
  pauseAfterRoundMs?(round: { readonly planMs: number }): number
}

/** The state of a reconcile loop, as reported by the API. */
export interface ReconcileStatus {
  /** True if the last reconcile round reached the desired state and no change is pending. */
  readonly isInSync: boolean
  /** The number of consecutive reconcile rounds that failed. */
  readonly failures: number
  /** How often another program has changed the kernel state in a way that required a repair. */
  readonly drifts: number
  readonly lastError?: NavstarError
}

/** The Prometheus counters of one reconcile loop. */
export interface ReconcileMetrics {
  readonly operations?: Counter<'kind'>
  readonly drifts: Counter
  readonly failures: Counter<'code'>
}

/**
 * The per-component settings of a reconcile loop, such as its backoff, log messages and metrics.
 */
export interface ReconcilerSettings<Operation> {
  /** The longest delay before a failed reconcile round is retried. */
  readonly maxBackoffMs: number
  /** The problem that a failed round causes, until a round succeeds. */
  readonly code: ProblemCode
  /** Distinguishes reconcilers that share a code. */
  readonly subject?: string
  /** Says what another program has changed. If absent, repairs are routine and not reported. */
  readonly driftMessage?: string
  /**
   * The Prometheus counters of this reconcile loop. One counts the changes that the loop applies,
   * labelled with each change's `kind` field, such as `put`.
   */
  readonly metrics?: ReconcileMetrics
  onApplied?(operations: readonly Operation[], durationMs: number): void
}

const FIRST_BACKOFF_MS = 100
export const POLL_INTERVAL_MS = 10_000
const AUDIT_INTERVAL_MS = 300_000

/** An operation. Its `kind` labels the metric. */
type Change = object & { readonly kind?: string }

type ReconcilerContext = Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health'>

/** The reconciler is idle until {@link Reconciler.start} or {@link Reconciler.run} is called. */
export function createReconciler<Operation extends Change>(
  ctx: ReconcilerContext,
  target: Reconcilable<Operation>,
  settings: ReconcilerSettings<Operation>,
): Reconciler<Operation> {
  return new Reconciler(ctx, target, settings)
}

/**
 * Repeatedly reads the actual state of one {@link Reconcilable}, computes the diff to the
 * desired state and applies it.
 */
export class Reconciler<Operation extends Change> {
  readonly #ctx: ReconcilerContext
  readonly #target: Reconcilable<Operation>
  readonly #settings: ReconcilerSettings<Operation>
  readonly #wakeup = new Wakeup()
  readonly #endOfPause = new Wakeup()
  #pauseMs = 0
  #isStale = true
  #failures = 0
  #drifts = 0
  /** The evidence of the drift that is being repaired. */
  #unrepaired: string | undefined
  #lastError: NavstarError | undefined
  #isInSync = false
  /**
   * Set when another program may have changed the kernel state. The text names the evidence, such
   * as a netlink event, for the log. It is cleared once the state has been reread and compared.
   */
  #invalidationReason: string | undefined
  /** True if the desired state has changed since the last plan. */
  #hasDesiredChanged = false
  #nextAuditMs: number
  #nextPollMs: number
  /** The poll that is running in the background, if any. */
  #polling: Promise<void> | undefined
  #rounds = 0
  #hasSucceeded = false
  /**
   * One promise for each caller that is waiting for its changes to be applied. `after` is the
   * number of reconcile rounds that had started when the wait began. Only a later round resolves
   * the promise.
   */
  #waiting: readonly (PromiseWithResolvers<void> & { readonly after: number })[] = []

  constructor(
    ctx: ReconcilerContext,
    target: Reconcilable<Operation>,
    settings: ReconcilerSettings<Operation>,
  ) {
    this.#ctx = ctx
    this.#target = target
    this.#settings = settings
    this.#nextAuditMs = ctx.clock.nowMs() + AUDIT_INTERVAL_MS
    this.#nextPollMs = target.poll
      ? nextPeriodMs(ctx.clock, POLL_INTERVAL_MS)
      : Number.POSITIVE_INFINITY
  }

  get status(): ReconcileStatus {
    const lastError = this.#lastError
    const counts = { failures: this.#failures, drifts: this.#drifts }
    return { isInSync: this.#isInSync, ...counts, ...(lastError && { lastError }) }
  }

  /** Schedules a reconcile round because the desired state has changed. */
  wake(): void {
    this.#hasDesiredChanged = true
    this.#schedule()
  }

  #schedule(): void {
    this.#isInSync = false
    this.#wakeup.wake()
  }

  /**
   * Schedules a reconcile round that first rereads the actual state. Any differences are repaired
   * silently: they are expected here, and do not indicate that another program interfered.
   */
  refresh(): void {
    this.#isStale = true
    this.#schedule()
  }

  /**
   * Reports that another program may have changed the kernel state. The state is reread, and any
   * difference from the desired state is repaired and counted. `found` describes the evidence.
   */
  invalidate(found: string): void {
    this.#invalidationReason = found
    this.#endOfPause.wake()
    this.refresh()
  }

  /** Runs the audit now, ahead of its schedule. */
  auditSoon(): void {
    this.#nextAuditMs = 0
    this.#wakeup.wake()
  }

  /**
   * Schedules a reconcile round and waits for it. That round applies all changes to the desired
   * state that were made before this call.
   *
   * @throws NavstarError the round's first error; the loop still retries
   */
  waitUntilApplied(): Promise<void> {
    const waiter = { ...Promise.withResolvers<void>(), after: this.#rounds }
    this.#waiting = [...this.#waiting, waiter]
    this.#endOfPause.wake()
    this.#schedule()
    return waiter.promise
  }

  /** Like {@link waitUntilApplied}, but leaves a failure to the health registry, and never rejects. */
  async waitForRound(): Promise<void> {
    await Promise.allSettled([this.waitUntilApplied()])
  }

  /**
   * Runs the reconcile loop in the background until `scope` closes. The first round starts
   * immediately, so subscribe to changes of the desired state before calling this.
   */
  start(scope: Scope): void {
    scope.run((signal) => this.run(signal))
  }

  /** Runs the reconcile loop until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      this.#rounds++
      const errors = await this.#round()
      if (!signal.aborted) this.#report(errors)
      this.#settleWaiters(errors[0])
      try {
        if (errors.length > 0) await this.#waitAfterFailure(errors, signal)
        else await this.#waitForWork(signal)
      } catch (error) {
        if (!signal.aborted) throw error
      }
    }
    for (const { reject } of this.#waiting) reject(signal.reason)
    await this.#polling
    this.#ctx.health.clear(this.#settings.code, this.#settings.subject)
  }

  #report(errors: readonly NavstarError[]): void {
    const { health, log } = this.#ctx
    const { code, subject = '', driftMessage, metrics } = this.#settings
    for (const error of errors) metrics?.failures.inc({ code: error.code })
    // A later round can fail by a race that the next one resolves, and the kernel keeps working meanwhile.
    if (errors.length > 0) {
      health.set(code, errors[0], { subject, isImmediate: !this.#hasSucceeded })
      return
    }
    this.#hasSucceeded = true
    health.clear(code, subject)
    if (this.#unrepaired !== undefined && driftMessage !== undefined) {
      log.info(`${driftMessage}; repaired`, { found: this.#unrepaired })
      health.addRepair(driftMessage)
    }
    this.#unrepaired = undefined
  }

  /** Resolves or rejects the {@link waitUntilApplied} promises when a reconcile round ends. */
  #settleWaiters(error: NavstarError | undefined): void {
    const due = this.#waiting.filter(({ after }) => after < this.#rounds)
    this.#waiting = this.#waiting.filter(({ after }) => after >= this.#rounds)
    for (const { resolve, reject } of due) {
      if (error === undefined) resolve()
      else reject(error)
    }
  }

  /** Runs one reconcile round (read, diff, apply) and returns its errors. */
  async #round(): Promise<readonly NavstarError[]> {
    const [target, { clock }, settings] = [this.#target, this.#ctx, this.#settings]
    try {
      if (this.#isStale) {
        this.#isStale = false
        await target.observe()
      }
      const planStartMs = clock.nowMs()
      const operations = target.plan()
      const planMs = clock.nowMs() - planStartMs
      this.#pauseMs = target.pauseAfterRoundMs?.({ planMs }) ?? 0
      this.#detectDrift(operations)
      if (operations.length > 0) {
        const startMs = clock.nowMs()
        const errors = await target.apply(operations)
        for (const { kind = '' } of operations) settings.metrics?.operations?.inc({ kind })
        settings.onApplied?.(operations, clock.nowMs() - startMs)
        if (errors.length > 0) return errors
      }
    } catch (error) {
      return [toNavstarError(error, 'reconcile')]
    }
    this.#failures = 0
    this.#lastError = undefined
    this.#isInSync = !this.#isStale
    return []
  }

  /**
   * Counts and reports drift, which means that another program has changed the kernel state. Drift
   * is reported only if it was already suspected and `operations` contains at least one repair.
   */
  #detectDrift(operations: readonly Operation[]): void {
    const found = this.#invalidationReason
    // Clear the suspicion that another program changed the kernel state, unless no difference was
    // found and another read is pending. The last read may have missed a concurrent change, which
    // the next read would reveal.
    if (operations.length > 0 || !this.#isStale) this.#invalidationReason = undefined
    // The kernel also reports this daemon's own writes. If the desired state has changed too, as it
    // does at a first start, the operations are no evidence of another program.
    const { hasLostObjects, hasNewInputs } = this.#target
    const isExplained = (this.#hasDesiredChanged || hasNewInputs) && !hasLostObjects
    this.#hasDesiredChanged = false
    if (found === undefined || operations.length === 0 || isExplained) return
    this.#drifts++
    this.#settings.metrics?.drifts.inc()
    this.#unrepaired = found
  }

  async #waitAfterFailure(errors: readonly NavstarError[], signal: AbortSignal): Promise<void> {
    const { clock, random } = this.#ctx
    const backoff = { baseMs: FIRST_BACKOFF_MS, maxMs: this.#settings.maxBackoffMs }
    this.#isStale = true
    this.#isInSync = false
    this.#lastError = errors[0]
    await clock.sleep(nextBackoffMs(backoff, this.#failures, random), { signal })
    this.#failures++
  }

  /** Waits until a round is requested, or until an audit or a poll is due and has run. */
  async #waitForWork(signal: AbortSignal): Promise<void> {
    const { clock } = this.#ctx
    if (this.#pauseMs > 0)
      await this.#endOfPause.wait({ signal, limit: { clock, timeoutMs: this.#pauseMs } })
    if (this.#polling !== undefined) return this.#wakeup.wait({ signal })
    const timeoutMs = Math.max(0, Math.min(this.#nextAuditMs, this.#nextPollMs) - clock.nowMs())
    await this.#wakeup.wait({ signal, limit: { clock, timeoutMs } })
    if (this.#isStale) return
    if (clock.nowMs() >= this.#nextAuditMs) return this.#audit()
    if (clock.nowMs() < this.#nextPollMs) return
    if (!this.#target.isPollConcurrent) return this.#poll()
    this.#polling = this.#poll().finally(() => {
      this.#polling = undefined
      this.#wakeup.wake()
    })
  }

  async #audit(): Promise<void> {
    const target = this.#target
    this.#nextAuditMs = this.#ctx.clock.nowMs() + AUDIT_INTERVAL_MS
    await this.#check('audit', async () => {
      if (target.audit) return target.audit()
      await target.observe()
      return target.plan().length === 0
    })
  }

  async #poll(): Promise<void> {
    await this.#check('poll', async () => (await this.#target.poll?.()) ?? true)
    this.#nextPollMs = nextPeriodMs(this.#ctx.clock, POLL_INTERVAL_MS)
  }

  async #check(name: 'audit' | 'poll', isIntact: () => Promise<boolean>): Promise<void> {
    try {
      // A mismatch is no evidence of another program if the cached state is known to be outdated.
      if (!(await isIntact()) && !this.#isStale) this.invalidate(name)
    } catch (error) {
      this.#isStale = true
      this.#report([toNavstarError(error, name)])
    }
  }
}
