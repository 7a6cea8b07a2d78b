/** An in-memory key-value store for tests and the IPAM simulator. */
import { NavstarError } from '../../src/base/errors.ts'
import type { KeyValueStore, VersionedValue } from '../../src/overlay/store/store.ts'
import { getParentPath, StoreListeners } from '../../src/overlay/store/store.ts'
import type { StoreRequest } from '../../src/overlay/subnets/schema.ts'

class Entry {
  value: string
  version = 0
  readonly below: Map<string, Entry> = new Map()

  constructor(value: string) {
    this.value = value
  }
}

/** The stored values of one cluster. Each call is synchronous and atomic. */
export class MemoryTree {
  #root = new Entry('')
  readonly #listeners = new Set<(parent: string) => void>()

  read(path: string): VersionedValue | undefined {
    const entry = this.#find(path)
    return entry && toVersionedValue(entry)
  }

  readAll(path: string): ReadonlyMap<string, VersionedValue> {
    const below = this.#find(path)?.below ?? new Map<string, Entry>()
    return new Map([...below].map(([name, entry]) => [name, toVersionedValue(entry)]))
  }

  create(path: string, value: string): VersionedValue | undefined {
    const [parentPath, name] = [getParentPath(path), nameOf(path)]
    const existing = this.#find(parentPath)
    if (existing?.below.has(name) === true) return undefined
    if (existing === undefined) this.create(parentPath, '')
    const entry = new Entry(value)
    this.#find(parentPath)?.below.set(name, entry)
    this.#notify(parentPath)
    return toVersionedValue(entry)
  }

  replace(path: string, value: string, version: number): VersionedValue | undefined {
    const entry = this.#find(path)
    if (entry?.version !== version) return undefined
    entry.value = value
    entry.version++
    this.#notify(getParentPath(path))
    return toVersionedValue(entry)
  }

  remove(path: string, version: number): boolean {
    if (this.#find(path)?.version !== version) return false
    const [parentPath, name] = [getParentPath(path), nameOf(path)]
    this.#find(parentPath)?.below.delete(name)
    this.#notify(parentPath)
    return true
  }

  /** Takes a backup, and returns a function that restores it. */
  backUp(): () => void {
    const backup = copyEntry(this.#root)
    return () => {
      this.#root = copyEntry(backup)
      this.#notify('')
    }
  }

  /** Executes a request of the allocation engine. */
  execute(request: StoreRequest): VersionedValue | undefined {
    const { path } = request
    switch (request.kind) {
      case 'read':
        return this.read(path)
      case 'create':
        return this.create(path, request.value)
      case 'replace':
        return this.replace(path, request.value, request.version)
      case 'remove':
        this.remove(path, request.version)
        return undefined
    }
  }

  /**
   * Calls the listener with the parent path after each change. Returns a function that
   * unsubscribes.
   */
  onChange(listener: (parent: string) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  #find(path: string): Entry | undefined {
    const names = path === '' ? [] : path.split('/')
    return names.reduce<Entry | undefined>((entry, name) => entry?.below.get(name), this.#root)
  }

  #notify(parent: string): void {
    for (const listener of this.#listeners) listener(parent)
  }
}

/** One node's client of a {@link MemoryTree}. */
export class MemoryStore implements KeyValueStore {
  readonly #tree: MemoryTree
  readonly #watches = new StoreListeners()
  readonly #end: () => void
  #isReachable = true

  constructor(tree: MemoryTree) {
    this.#tree = tree
    this.#end = tree.onChange((parent) => this.#isReachable && this.#watches.notify(parent))
  }

  /** Disconnects the client from the store, or reconnects it. */
  set isReachable(isReachable: boolean) {
    this.#isReachable = isReachable
    if (isReachable) this.#watches.notifyAll()
  }

  get #reached(): MemoryTree {
    if (this.#isReachable) return this.#tree
    throw new NavstarError('STORE_UNREACHABLE', { attempt: 'use claims in memory' })
  }

  async read(path: string): Promise<VersionedValue | undefined> {
    return this.#reached.read(path)
  }

  async readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>> {
    return this.#reached.readAll(path)
  }

  async create(path: string, value: string): Promise<VersionedValue | undefined> {
    return this.#reached.create(path, value)
  }

  async replace(path: string, value: string, version: number): Promise<VersionedValue | undefined> {
    return this.#reached.replace(path, value, version)
  }

  async remove(path: string, version: number): Promise<boolean> {
    return this.#reached.remove(path, version)
  }

  watch(path: string, listener: () => void): () => void {
    return this.#watches.add(path, listener)
  }

  close(): void {
    this.#end()
    this.#watches.clear()
  }
}

function copyEntry({ value, version, below }: Entry): Entry {
  const copy = new Entry(value)
  copy.version = version
  for (const [name, child] of below) copy.below.set(name, copyEntry(child))
  return copy
}

function toVersionedValue({ value, version }: Entry): VersionedValue {
  return { value, version }
}

function nameOf(path: string): string {
  return path.slice(path.lastIndexOf('/') + 1)
}
