/**
 * Writes the files that the next run of the daemon needs. A full or read-only disk must not stop
 * the daemon, so a failed write is reported as a problem and retried until it succeeds or is
 * superseded.
 */
import type { Clock } from './clock.ts'
import { errorMessageOf, NavstarError } from './errors.ts'
import type { Log } from './log.ts'
import type { Scope } from './scope.ts'

/**
 * The parts of the daemon's `Context` that are needed to write state files. They are repeated here
 * because importing `Context` would create an import cycle.
 */
interface WriterContext {
  readonly clock: Clock
  readonly log: Log
  /** Failed file writes are retried until this scope is closed at shutdown. */
  readonly scope: Scope
}

const RETRY_MS = 10_000

/**
 * Writes state files and retries failed writes. A file is identified by its name, e.g.
 * `members.json`.
 */
export class StateWriter {
  readonly #ctx: WriterContext
  /**
   * The pending write of each state file, by file name. A write stays here until it succeeds or a
   * newer write of the same file replaces it.
   */
  readonly #waiting = new Map<string, () => unknown>()
  /** The last error of each file whose write failed. */
  readonly #causes = new Map<string, unknown>()
  /** The files that {@link writeSoon} is writing, or after whose write it pauses. */
  readonly #paced = new Set<string>()
  readonly #serial = new SerialQueue()
  readonly #losses = new Map<string, NavstarError>()
  #cancelRetry: (() => void) | undefined

  constructor(ctx: WriterContext) {
    this.#ctx = ctx
    ctx.scope.defer(async () => {
      this.#cancelRetry?.()
      for (const name of this.#paced) await this.#serial.run(() => this.#attempt(name))
    })
  }

  /**
   * Writes a state file by calling the `write` callback. A failed write is retried in the
   * background, unless a newer write of the same file supersedes it.
   *
   * @returns true if the file is up to date after the first attempt
   */
  async write(name: string, write: () => unknown): Promise<boolean> {
    this.#waiting.set(name, write)
    await this.#serial.run(() => this.#attempt(name))
    return !this.#waiting.has(name)
  }

  /** Like {@link write}, but in the background and with a pause between writes. Shutdown ends the pause. */
  writeSoon(name: string, write: () => unknown, pauseMs: number): void {
    const { clock, scope } = this.#ctx
    this.#waiting.set(name, write)
    if (this.#paced.has(name)) return
    this.#paced.add(name)
    scope.run(async (signal) => {
      do {
        await this.#serial.run(() => this.#attempt(name))
        if (pauseMs > 0) await clock.sleep(pauseMs, { signal })
      } while (this.#waiting.has(name) && !this.#causes.has(name))
      this.#paced.delete(name)
    })
  }

  /**
   * Writes a state file synchronously, and returns true on success. A failed write is retried in
   * the background, as with {@link write}.
   */
  writeSync(name: string, write: () => void): boolean {
    this.#waiting.set(name, write)
    try {
      write()
      this.#succeed(name)
    } catch (error) {
      this.#fail(name, error)
    }
    return !this.#waiting.has(name)
  }

  /** Returns a `STATE_WRITE_FAILED` error for as long as a state file could not be written. */
  problems(): readonly NavstarError[] {
    const [cause] = this.#causes.values()
    if (cause === undefined) return []
    const attempt = `write ${[...this.#causes.keys()].join(', ')}`
    return [new NavstarError('STATE_WRITE_FAILED', { attempt, cause })]
  }

  /** Logs that a state file was damaged at start-up, and keeps the error for the node's status. */
  reportLoss(name: string, cause: unknown): void {
    if (this.#losses.has(name)) return
    const error = new NavstarError('STATE_FILE_LOST', { attempt: `read ${name}`, cause })
    this.#losses.set(name, error)
    this.#ctx.log.warn('state file is lost or damaged, continuing without it', { name, error })
  }

  /** Returns a `STATE_FILE_LOST` error for each state file that this daemon found damaged. */
  losses(): readonly NavstarError[] {
    return [...this.#losses.values()]
  }

  async #attempt(name: string): Promise<void> {
    const write = this.#waiting.get(name)
    try {
      await write?.()
      if (this.#waiting.get(name) === write) this.#succeed(name)
    } catch (error) {
      this.#fail(name, error)
    }
  }

  #succeed(name: string): void {
    this.#waiting.delete(name)
    if (this.#causes.delete(name)) this.#ctx.log.info('state file written after retry', { name })
  }

  #fail(name: string, cause: unknown): void {
    const { clock, log, scope } = this.#ctx
    if (!this.#causes.has(name))
      log.warn('failed to write state file, will retry', { name, cause: errorMessageOf(cause) })
    this.#causes.set(name, cause)
    if (scope.signal.aborted) return
    this.#cancelRetry ??= clock.after(RETRY_MS, () => {
      this.#cancelRetry = undefined
      for (const each of this.#waiting.keys()) void this.#serial.run(() => this.#attempt(each))
    })
  }
}

/** Runs asynchronous tasks one at a time, in the order of submission. */
export class SerialQueue {
  #last: Promise<unknown> = Promise.resolve()

  /** Runs `work` after all earlier tasks have succeeded or failed, and returns its result. */
  run<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#last.then(work, work)
    this.#last = result.catch(() => undefined) // The caller receives the error through `result`.
    return result
  }
}
