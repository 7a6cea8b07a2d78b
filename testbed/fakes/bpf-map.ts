/**
 * An in-memory BPF map that returns the same errors as the kernel. The contract suite runs against
 * both this fake and real maps.
 */
import { constants } from 'node:os'
import type { BpfMap, BpfMapEntries } from '../../src/kernel/bpf.ts'
import { packHex, splitHex, toHex } from './hex.ts'

export interface FakeBpfMapShape {
  readonly keySize: number
  readonly valueSize: number
  readonly maxEntries: number
  /** Defaults to `hash`. An array map always contains all of its entries. */
  readonly kind?: 'hash' | 'array'
}

/** A write to one entry. A missing value means that the entry was deleted. */
export interface FakeBpfWrite {
  readonly key: string
  readonly value?: string
}

const { ENOENT, E2BIG, EINVAL } = constants.errno

/** The kernel side of a map, shared by all its handles. Keys and values are hex strings. */
export class FakeBpfContent {
  readonly shape: FakeBpfMapShape
  readonly entries: Map<string, string> = new Map()
  /** The number of full dumps so far. */
  dumps = 0
  readonly #listeners = new Set<(write: FakeBpfWrite) => void>()

  constructor(shape: FakeBpfMapShape) {
    this.shape = shape
    if (shape.kind !== 'array') return
    for (let index = 0; index < shape.maxEntries; index++) {
      this.entries.set(toHex(Uint32Array.of(index)), '00'.repeat(shape.valueSize))
    }
  }

  /** Calls the listener after each entry is written or deleted, in order. */
  onWrite(listener: (write: FakeBpfWrite) => void): void {
    this.#listeners.add(listener)
  }

  /**
   * Writes an entry, or deletes it if there is no value, as a third party would.
   */
  edit(key: Uint8Array, value?: Uint8Array): void {
    if (value === undefined) this.remove(toHex(key))
    else this.put(toHex(key), toHex(value))
  }

  /** Returns the errno, or 0 on success. */
  put(key: string, value: string): number {
    const { kind, maxEntries } = this.shape
    const isFull = kind === 'array' || this.entries.size >= maxEntries
    if (isFull && !this.entries.has(key)) return E2BIG
    this.entries.set(key, value)
    for (const listener of this.#listeners) listener({ key, value })
    return 0
  }

  /** Returns the errno, or 0 on success. */
  remove(key: string): number {
    if (this.shape.kind === 'array') return EINVAL
    if (!this.entries.delete(key)) return ENOENT
    for (const listener of this.#listeners) listener({ key })
    return 0
  }
}

/** A handle to a map. */
export class FakeBpfMap implements BpfMap {
  readonly #content: FakeBpfContent
  #isClosed = false

  constructor(content: FakeBpfContent) {
    this.#content = content
  }

  async update(keys: Uint8Array, values: Uint8Array): Promise<readonly number[]> {
    const [keyTexts, valueTexts] = [this.#cut(keys, 'keySize'), this.#cut(values, 'valueSize')]
    if (keyTexts.length !== valueTexts.length) throw addonError('BPF_SHAPE')
    return toBatchResult(
      keyTexts.map((key, index) => this.#content.put(key, valueTexts[index] ?? '')),
    )
  }

  async delete(keys: Uint8Array): Promise<readonly number[]> {
    return toBatchResult(this.#cut(keys, 'keySize').map((key) => this.#content.remove(key)))
  }

  async dump(): Promise<BpfMapEntries> {
    this.#assertOpen()
    const { entries } = this.#content
    this.#content.dumps++
    return { keys: packHex(entries.keys()), values: packHex(entries.values()) }
  }

  close(): void {
    this.#isClosed = true
  }

  #cut(packed: Uint8Array, size: 'keySize' | 'valueSize'): string[] {
    this.#assertOpen()
    const sizeBytes = this.#content.shape[size]
    if (packed.length % sizeBytes !== 0) throw addonError('BPF_SHAPE')
    return splitHex(packed, sizeBytes)
  }

  #assertOpen(): void {
    if (this.#isClosed) throw addonError('BPF_CLOSED')
  }
}

/** Returns an empty list if all operations succeeded, as the addon does. */
function toBatchResult(errnos: readonly number[]): readonly number[] {
  return errnos.every((errno) => errno === 0) ? [] : errnos
}

/** Builds an error in the shape that the addon throws. */
function addonError(code: string): Error {
  return Object.assign(new Error(code), { code })
}
