/** A resource, such as a socket, that must be released by calling `close`. */
export interface Closeable {
  close(): void | Promise<void>
}

/**
 * Owns resources and background tasks, and releases them together in reverse order of creation. Run
 * background work in a scope instead of leaving a promise floating.
 */
export class Scope implements Closeable {
  readonly #abort = new AbortController()
  readonly #onError: (error: unknown) => void
  readonly #cleanups: (() => void | Promise<void>)[] = []
  readonly #running = new Set<Promise<void>>()

  /**
   * @param onError receives the errors that clean-up functions throw, and those that background
   * tasks throw while the scope is open
   */
  constructor(onError: (error: unknown) => void) {
    this.#onError = onError
  }

  /** An abort signal that fires when this scope is closed, which tells background work to stop. */
  get signal(): AbortSignal {
    return this.#abort.signal
  }

  /** Closes `closeable` when the scope closes. Returns its argument. */
  own<T extends Closeable>(closeable: T): T {
    this.#cleanups.push(() => closeable.close())
    return closeable
  }

  /** Calls `cleanup` when the scope closes. */
  defer(cleanup: () => void | Promise<void>): void {
    this.#cleanups.push(cleanup)
  }

  /** Starts a background task. Its signal aborts when the scope closes. */
  run(work: (signal: AbortSignal) => Promise<void>): void {
    const running = work(this.signal).catch((error: unknown) => {
      if (!this.signal.aborted) this.#onError(error)
    })
    this.#running.add(running)
    void running.finally(() => this.#running.delete(running))
  }

  /**
   * Aborts the background tasks, waits for them, and runs all clean-up functions even if some fail.
   */
  async close(): Promise<void> {
    this.#abort.abort(new Error('scope closed'))
    await Promise.all(this.#running)
    for (
      let cleanup = this.#cleanups.pop();
      cleanup !== undefined;
      cleanup = this.#cleanups.pop()
    ) {
      try {
        await cleanup()
      } catch (error) {
        this.#onError(error)
      }
    }
  }
}
