/**
 * The interface of the store in which nodes keep network definitions and their
 * allocations of subnets and VTEP addresses. It is a small tree of versioned strings, modelled on
 * ZooKeeper. Nodes change it without locks: every write is an atomic compare-and-set.
 */
import type { Closeable } from '../../base/scope.ts'

/** A stored string and its version, for use in a compare-and-set. */
export interface VersionedValue {
  /** The stored string, which is limited to 900 kB. */
  readonly value: string
  /** Increases with each change, and restarts at 0 if the value is removed and created again. */
  readonly version: number
}

/**
 * A hierarchical key-value store. Paths are relative to its root, e.g. `subnets/<network id>/5`.
 * Missing parents are created as empty values and stay until they are removed. A read reflects
 * every change, by any client, that completed before the read began.
 *
 * All requests can throw NavstarError `STORE_FORBIDDEN` or `STORE_UNREACHABLE`. After
 * `STORE_UNREACHABLE` a write may or may not have been applied. The next successful read shows the
 * final outcome.
 */
export interface KeyValueStore extends Closeable {
  /** Reads the value at a path. Returns undefined if the path does not exist. */
  read(path: string): Promise<VersionedValue | undefined>
  /** Returns the direct children of a path by name, or an empty map if there are none. */
  readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>>
  /**
   * Creates a value at a path. Returns undefined if the path already exists, even with an empty
   * value.
   */
  create(path: string, value: string): Promise<VersionedValue | undefined>
  /**
   * Replaces the value if it has the given version. Returns undefined if the version differs or the
   * path is gone.
   */
  replace(path: string, value: string, version: number): Promise<VersionedValue | undefined>
  /** Removes the value and its descendants if it has the given version. Returns true on success. */
  remove(path: string, version: number): Promise<boolean>
  /**
   * Calls the listener when a direct child of the path may have changed, and after a reconnect.
   * Returns a function that cancels the watch.
   */
  watch(path: string, listener: () => void): () => void
}

/**
 * Holds the callbacks that watch each path of a key-value store. Both the SQLite and the ZooKeeper
 * store use it.
 */
export class StoreListeners {
  readonly #listeners = new Map<string, Set<() => void>>()

  get paths(): readonly string[] {
    return [...this.#listeners.keys()]
  }

  /**
   * Registers a listener for changes below a path, and returns a function that removes it. The
   * listener is always called asynchronously, and never after its removal.
   */
  add(path: string, listener: () => void): () => void {
    const listeners = this.#listeners.get(path) ?? new Set()
    const own = () => queueMicrotask(() => listeners.has(own) && listener())
    this.#listeners.set(path, listeners.add(own))
    return () => {
      listeners.delete(own)
      if (listeners.size === 0 && this.#listeners.get(path) === listeners)
        this.#listeners.delete(path)
    }
  }

  /** Notifies the listeners that a direct child of the path may have changed. */
  notify(path: string): void {
    for (const listener of [...(this.#listeners.get(path) ?? [])]) listener()
  }

  notifyAll(): void {
    for (const path of this.paths) this.notify(path)
  }

  clear(): void {
    for (const listeners of this.#listeners.values()) listeners.clear()
    this.#listeners.clear()
  }
}

/**
 * Returns the parent of a path in the store, e.g. `a/b` for `a/b/c`. The parent of a top-level path
 * is the empty string.
 */
export function getParentPath(path: string): string {
  return path.slice(0, Math.max(path.lastIndexOf('/'), 0))
}
