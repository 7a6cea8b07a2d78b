/**
 * The health registry: the one list of everything that is wrong with this node. `status`, `check`,
 * `doctor`, readiness, the metrics and gossip all read it, so they cannot disagree (ADR 40).
 *
 * Work that is retried reports each outcome with `set` and `clear`; `createReconciler` and
 * {@link runLoop} do that for their callers. A problem that follows from a component's state is
 * registered with `watch` instead, and is evaluated whenever the list is read.
 */
import { type Clock, sleepUntilNextPeriod } from './clock.ts'
import { ERROR_CODES, type ErrorCode } from './error-codes.ts'
import { errorMessageOf, NavstarError } from './errors.ts'
import type { Log } from './log.ts'
import { PROBLEM_CODES, PROBLEMS, type ProblemCode } from './problem-codes.ts'
import type { Scope } from './scope.ts'

/** A current problem of a node. */
export interface Problem {
  /** One of the codes in `docs/reference/problems.md`. */
  readonly code: ProblemCode
  /** The affected component, as `navstar check` names it. */
  readonly part: string
  readonly severity: 'critical' | 'warning'
  /** The cause. */
  readonly message: string
  readonly hint: string
  /** The error code of the cause, if it has one. */
  readonly errorCode?: string | undefined
  /** The entry of `/v1/navstar/ready` that this problem sets to false. */
  readonly blocks?: string | undefined
  /** The wall time at which the problem was first seen. */
  readonly sinceMs: number
}

/** A completed repair of a change by another program. */
export interface Repair {
  readonly message: string
  /** Wall time. */
  readonly atMs: number
}

type Cause = NavstarError | string | false | undefined
type Causes = Cause | readonly Cause[]

interface Entry {
  readonly code: ProblemCode
  readonly subject: string
  readonly read: () => Causes | Promise<Causes>
  /** Monotonic, so that a step of the wall clock does not change a problem's age. */
  sinceMs?: number | undefined
}

interface Failure extends Entry {
  readonly sinceMs: number
  readonly message: string
  readonly isShown: boolean
}

const DEFAULT_DELAY_MS = 1000
/** Further causes of one watch appear as these are resolved. */
const MAX_CAUSES = 10
/** The default hints of these errors say less than those of a problem. */
const GENERIC_ERRORS: readonly ErrorCode[] = [
  'KERNEL_OPERATION_FAILED',
  'KERNEL_READ_FAILED',
  'BPF_MAP_FAILED',
  'UNEXPECTED',
]

/** One firewall reload can take several repairs, so those within this time count as one. */
const REPAIR_BURST_MS = 2000
/** This many repairs within the window are a problem. A job that runs every minute causes them. */
const RECURRING_REPAIRS = 4
const REPAIR_WINDOW_MS = 300_000
const MIN_QUIET_MS = 30_000

export class HealthRegistry {
  /** The latest repair. It is not updated while repairs recur, because each update is gossiped. */
  lastRepair: Repair | undefined
  readonly #clock: Clock
  readonly #log: Log
  readonly #watches: Entry[] = []
  readonly #failures = new Map<string, Failure>()
  /** The monotonic times of the latest repairs, by message. */
  readonly #repairs = new Map<string, readonly number[]>()
  readonly #listeners: (() => void)[] = []

  constructor({ clock, log }: { readonly clock: Clock; readonly log: Log }) {
    this.#clock = clock
    this.#log = log
    this.watch('REPAIRS_RECURRING', () =>
      [...this.#repairs.keys()].map((each) => this.#isRecurring(each) && `${each}, repeatedly`),
    )
  }

  /**
   * Reports a failed attempt, and logs it unless the previous one failed in the same way.
   *
   * @param options.subject distinguishes independent instances, such as network namespaces
   * @param options.isImmediate shows the problem without waiting for the failure to repeat
   */
  set(code: ProblemCode, error: unknown, { subject = '', isImmediate = false } = {}): void {
    const { summary, delayMs = DEFAULT_DELAY_MS } = PROBLEMS[code]
    const [key, nowMs, message] = [`${code} ${subject}`, this.#clock.nowMs(), errorMessageOf(error)]
    const before = this.#failures.get(key)
    const sinceMs = before?.sinceMs ?? nowMs
    const isShown = before?.isShown || isImmediate || nowMs - sinceMs >= delayMs
    const read = () => (error instanceof NavstarError ? error : `${summary}: ${message}`)
    this.#failures.set(key, { code, subject, read, sinceMs, message, isShown })
    if (message !== before?.message) {
      const text = `${summary.charAt(0).toLowerCase()}${summary.slice(1)}, will retry`
      this.#log.warn(text, { problem: code, ...(subject && { subject }), error })
    }
    if (isShown && (!before?.isShown || message !== before.message)) this.notify()
  }

  /** Reports a successful attempt, or that the subject no longer exists. */
  clear(code: ProblemCode, subject = ''): void {
    const key = `${code} ${subject}`
    const wasShown = this.#failures.get(key)?.isShown
    this.#failures.delete(key)
    if (!wasShown) return
    this.#log.info('problem resolved', { problem: code, ...(subject && { subject }) })
    this.notify()
  }

  /** Runs `work` and reports its outcome. Returns its result, or undefined if it throws. */
  async attempt<T>(
    code: ProblemCode,
    work: () => T,
    subject = '',
  ): Promise<Awaited<T> | undefined> {
    try {
      const result = await work()
      this.clear(code, subject)
      return result
    } catch (error) {
      this.set(code, error, { subject })
      return undefined
    }
  }

  /**
   * Registers a function that returns the current causes of a problem; an error that it throws is
   * one too. It must be cheap. Peers learn of a change within 10 s per 250 nodes, or sooner after
   * {@link notify}.
   */
  watch(code: ProblemCode, read: Entry['read'], subject = ''): void {
    this.#watches.push({ code, subject, read })
  }

  /** Records a completed repair. `message` is a constant that says what had been changed. */
  addRepair(message: string): void {
    const [nowMs, times] = [this.#clock.nowMs(), this.#repairs.get(message) ?? []]
    if (times.some((atMs) => nowMs - atMs < REPAIR_BURST_MS)) return
    this.#repairs.set(message, [...times, nowMs].slice(-RECURRING_REPAIRS))
    if (!this.#isRecurring(message)) this.lastRepair = { message, atMs: this.#clock.wallMs() }
    this.notify()
  }

  /** The problem ends after a pause that is as long as the latest series of repairs. */
  #isRecurring(message: string): boolean {
    const times = this.#repairs.get(message) ?? []
    const lastMs = Math.max(...times)
    const spanMs = lastMs - Math.min(...times)
    if (times.length < RECURRING_REPAIRS || spanMs > REPAIR_WINDOW_MS) return false
    return this.#clock.nowMs() - lastMs < Math.max(MIN_QUIET_MS, spanMs)
  }

  onChange(listener: () => void): void {
    this.#listeners.push(listener)
  }

  /** Announces that the list may have changed. */
  notify(): void {
    for (const listener of this.#listeners) listener()
  }

  /** Returns the current problems among `codes` in that order, except those that one of them hides. */
  async list(codes: readonly ProblemCode[] = PROBLEM_CODES): Promise<Problem[]> {
    const failures = [...this.#failures.values()].filter(({ isShown }) => isShown)
    const byCode = Map.groupBy([...failures, ...this.#watches], ({ code }) => code)
    const entries = codes.flatMap((code) => byCode.get(code) ?? [])
    const problems = (await Promise.all(entries.map((entry) => this.#evaluate(entry)))).flat()
    const present = new Set(problems.map(({ code }) => code))
    return problems.filter(({ code }) => !PROBLEMS[code].hiddenBy?.some((by) => present.has(by)))
  }

  #logChange({ code: problem, sinceMs }: Entry, cause: Cause): void {
    if (cause && sinceMs === undefined) this.#log.warn(errorMessageOf(cause), { problem })
    if (!cause && sinceMs !== undefined) this.#log.info('problem resolved', { problem })
  }

  async #evaluate(entry: Entry): Promise<Problem[]> {
    const { code, subject } = entry
    const found = await Promise.try(entry.read).catch(errorMessageOf)
    const causes = [found].flat().flatMap((cause) => cause || [])
    const nowMs = this.#clock.nowMs()
    const firstMs = entry.sinceMs ?? nowMs
    if (PROBLEMS[code].isLogged) this.#logChange(entry, causes[0])
    entry.sinceMs = causes.length > 0 ? firstMs : undefined
    const sinceMs = Math.round(this.#clock.wallMs() - (nowMs - firstMs))
    const { part = subject, severity = 'warning', hint, blocks } = PROBLEMS[code]
    const prefix = subject === '' || subject === part ? '' : `${subject}: `
    return causes.slice(0, MAX_CAUSES).map((cause) => {
      const error = cause instanceof NavstarError ? cause : undefined
      const isSpecific =
        error && GENERIC_ERRORS.every((each) => ERROR_CODES[each].hint !== error.hint)
      return {
        code,
        part,
        severity,
        message: prefix + errorMessageOf(cause),
        hint: isSpecific ? error.hint : hint,
        errorCode: error?.code,
        blocks,
        sinceMs,
      }
    })
  }
}

/** Adds a new registry to a context. */
export function withHealth<T extends { readonly clock: Clock; readonly log: Log }>(
  ctx: T,
): T & { readonly health: HealthRegistry } {
  return { ...ctx, health: new HealthRegistry(ctx) }
}

/** Says in one line what does not work and why. */
export function describeProblem({ code, message, errorCode }: Problem): string {
  // A cause in plain text is written for its problem, whereas an error only names an operation.
  const summary = errorCode === undefined ? undefined : PROBLEMS[code]?.summary
  return (summary ? `${summary}. ${message}` : message).replaceAll('\n', '; ')
}

/** Describes several causes in one line, by their number and the first of them. */
export function summarizeCauses(messages: readonly string[]): string | undefined {
  return messages.length > 1 ? `${messages.length} problems, such as: ${messages[0]}` : messages[0]
}

export interface LoopSettings {
  /** The problem that a failed step causes, until a step succeeds. */
  readonly code: ProblemCode
  readonly subject?: string
  /** A period in milliseconds, or a function that waits. It gets the number of consecutive failures. */
  readonly pause: number | ((signal: AbortSignal, failures: number) => Promise<void>)
  /** Starts with a pause instead of a step. */
  readonly isDeferred?: boolean
}

/** Repeats `step` until the scope closes, and reports its outcomes to the health registry. */
export function runLoop(
  ctx: { readonly clock: Clock; readonly scope: Scope; readonly health: HealthRegistry },
  { code, subject = '', pause, isDeferred }: LoopSettings,
  step: (signal: AbortSignal) => unknown,
): void {
  const { clock, scope, health } = ctx
  scope.run(async (signal) => {
    let failures = 0
    const wait = () =>
      typeof pause === 'number'
        ? sleepUntilNextPeriod(clock, pause, signal)
        : pause(signal, failures)
    if (isDeferred) await wait()
    for (;;) {
      try {
        await step(signal)
        failures = 0
        health.clear(code, subject)
      } catch (error) {
        signal.throwIfAborted()
        failures++
        health.set(code, error, { subject })
      }
      await wait()
    }
  })
}
