/**
 * A hash map from strings to strings that lives outside the JavaScript heap. It is meant for tables
 * with hundreds of thousands of short entries. An entry costs about 20 bytes plus its text, instead
 * of about 100 bytes in a `Map`, and the garbage collector never visits it.
 *
 * Entries are appended to one buffer, and an open-addressing index with linear probing holds their
 * offsets. A replaced or deleted entry stays in the buffer, marked as deleted, until the next
 * compaction.
 */
import { Buffer } from 'node:buffer'
import { randomInt } from 'node:crypto'

/**
 * The layout of an entry: the key's hash (u32), the value's size (u32), the key's size (u16) and a
 * deletion flag (u8), followed by the key and the value in UTF-8.
 */
const HASH_AT = 0
const VALUE_SIZE_AT = 4
const KEY_SIZE_AT = 8
const DELETED_AT = 10
const HEADER_BYTES = 11

const INITIAL_BYTES = 4096
/** The address space that is reserved, so that the buffer can grow without being copied. */
const MAX_BYTES = 2 ** 30
const INITIAL_SLOTS = 64
const EMPTY_SLOT = -1
/** The index is rebuilt when this fraction of its slots is in use. */
const MAX_LOAD = 0.7
/** The buffer is compacted when deleted entries take this fraction of it. */
const MAX_DELETED_SHARE = 0.15

/** The hash seed is random, so that a tenant cannot choose names that collide. */
const SEED = randomInt(2 ** 32)
const SECOND_SEED = randomInt(2 ** 32)

/** A compact map of strings. A key is at most 65,535 bytes long in UTF-8, and the map at most 1 GiB. */
export class PackedMap {
  readonly #memory = new ArrayBuffer(INITIAL_BYTES, { maxByteLength: MAX_BYTES })
  #bytes = Buffer.from(this.#memory, 0, INITIAL_BYTES)
  /** Accesses the entries' headers. On resizable memory, a DataView is faster than a Buffer. */
  #view = new DataView(this.#memory, 0, INITIAL_BYTES)
  #usedBytes = 0
  #deletedBytes = 0
  /**
   * The hash table's index: each slot holds the offset of an entry in the byte buffer. A deleted
   * entry keeps its slot, because an empty slot would end a linear-probing search too early.
   */
  #slots = new Int32Array(INITIAL_SLOTS).fill(EMPTY_SLOT)
  #usedSlots = 0
  #size = 0

  get size(): number {
    return this.#size
  }

  has(key: string): boolean {
    return this.#find(key) !== EMPTY_SLOT
  }

  get(key: string): string | undefined {
    const at = this.#find(key)
    return at === EMPTY_SLOT ? undefined : this.#valueAt(at)
  }

  set(key: string, value: string): void {
    const hash = hashOf(key)
    const slot = this.#findSlot(key, hash)
    const previous = this.#offsetIn(slot)
    this.#slots[slot] = this.#append(hash, key, value)
    this.#size++
    if (previous === EMPTY_SLOT) this.#usedSlots++
    else this.#markDeleted(previous)
    this.#compactIfDue()
  }

  delete(key: string): void {
    const at = this.#find(key)
    if (at === EMPTY_SLOT) return
    this.#markDeleted(at)
    this.#compactIfDue()
  }

  /** Removes all entries, and frees their memory without waiting for the garbage collector. */
  clear(): void {
    if (this.#usedBytes === 0) return
    this.#usedBytes = 0
    this.#size = 0
    this.#resize(INITIAL_BYTES)
    this.#compact()
  }

  /** Yields the keys, least recently written first. The map must not change during iteration. */
  *keys(): Generator<string> {
    for (let at = 0; at < this.#usedBytes; at += this.#sizeAt(at)) {
      if (!this.#isDeleted(at)) yield this.#keyAt(at)
    }
  }

  /** Returns the offset of the key's entry, or {@link EMPTY_SLOT}. */
  #find(key: string): number {
    return this.#size === 0 ? EMPTY_SLOT : this.#offsetIn(this.#findSlot(key, hashOf(key)))
  }

  /** Returns the slot of the key's entry, or the empty slot in which the entry belongs. */
  #findSlot(key: string, hash: number): number {
    const mask = this.#slots.length - 1
    for (let slot = hash & mask; ; slot = (slot + 1) & mask) {
      const at = this.#offsetIn(slot)
      if (at === EMPTY_SLOT) return slot
      const isCandidate = this.#view.getInt32(at + HASH_AT, true) === hash && !this.#isDeleted(at)
      if (isCandidate && this.#keyAt(at) === key) return slot
    }
  }

  #offsetIn(slot: number): number {
    return this.#slots[slot] ?? EMPTY_SLOT
  }

  #isDeleted(at: number): boolean {
    return this.#view.getUint8(at + DELETED_AT) === 1
  }

  #keyEndAt(at: number): number {
    return at + HEADER_BYTES + this.#view.getUint16(at + KEY_SIZE_AT, true)
  }

  #sizeAt(at: number): number {
    return this.#keyEndAt(at) - at + this.#view.getUint32(at + VALUE_SIZE_AT, true)
  }

  #keyAt(at: number): string {
    return this.#bytes.toString('utf8', at + HEADER_BYTES, this.#keyEndAt(at))
  }

  #valueAt(at: number): string {
    return this.#bytes.toString('utf8', this.#keyEndAt(at), at + this.#sizeAt(at))
  }

  /** Writes an entry at the end of the buffer and returns its offset. */
  #append(hash: number, key: string, value: string): number {
    const at = this.#usedBytes
    // A UTF-16 code unit takes at most 3 bytes in UTF-8.
    const maxEnd = at + HEADER_BYTES + 3 * (key.length + value.length)
    if (maxEnd > this.#bytes.length) this.#resize(Math.ceil(1.25 * maxEnd))
    const bytes = this.#bytes
    const keyBytes = bytes.write(key, at + HEADER_BYTES)
    const valueBytes = bytes.write(value, at + HEADER_BYTES + keyBytes)
    this.#view.setInt32(at + HASH_AT, hash, true)
    this.#view.setUint32(at + VALUE_SIZE_AT, valueBytes, true)
    this.#view.setUint16(at + KEY_SIZE_AT, keyBytes, true)
    this.#view.setUint8(at + DELETED_AT, 0)
    this.#usedBytes += HEADER_BYTES + keyBytes + valueBytes
    return at
  }

  #markDeleted(at: number): void {
    this.#view.setUint8(at + DELETED_AT, 1)
    this.#deletedBytes += this.#sizeAt(at)
    this.#size--
  }

  #resize(capacityBytes: number): void {
    this.#memory.resize(capacityBytes)
    this.#bytes = Buffer.from(this.#memory, 0, capacityBytes)
    this.#view = new DataView(this.#memory, 0, capacityBytes)
  }

  #compactIfDue(): void {
    const isWasteful = this.#deletedBytes > INITIAL_BYTES + MAX_DELETED_SHARE * this.#usedBytes
    if (isWasteful || this.#usedSlots > MAX_LOAD * this.#slots.length) this.#compact()
  }

  /**
   * Removes deleted entries from the byte buffer by moving the remaining entries together. Also
   * rebuilds the hash index, with at least twice as many slots as entries.
   */
  #compact(): void {
    const slotCount = 2 ** Math.ceil(Math.log2(Math.max(INITIAL_SLOTS, 2 * this.#size)))
    const slots = slotCount === this.#slots.length ? this.#slots : new Int32Array(slotCount)
    slots.fill(EMPTY_SLOT)
    const mask = slotCount - 1
    let end = 0
    for (let at = 0, sizeBytes = 0; at < this.#usedBytes; at += sizeBytes) {
      sizeBytes = this.#sizeAt(at)
      if (this.#isDeleted(at)) continue
      let slot = this.#view.getInt32(at + HASH_AT, true) & mask
      while (slots[slot] !== EMPTY_SLOT) slot = (slot + 1) & mask
      slots[slot] = end
      if (end !== at) this.#bytes.copyWithin(end, at, at + sizeBytes)
      end += sizeBytes
    }
    this.#slots = slots
    this.#usedSlots = this.#size
    this.#usedBytes = end
    this.#deletedBytes = 0
    if (this.#bytes.length > INITIAL_BYTES + 4 * end) this.#resize(INITIAL_BYTES + end)
  }
}

/**
 * A set of strings that stores only a 53-bit hash of each, in 8 bytes. In a set of a million strings,
 * one lookup in nine billion wrongly finds an absent string. Add all strings before the first
 * lookup, because a lookup after an addition sorts the hashes.
 */
export class FingerprintSet {
  #hashes = new Float64Array(INITIAL_SLOTS)
  #size = 0
  #isSorted = true

  add(text: string): void {
    if (this.#size === this.#hashes.length)
      this.#hashes = new Float64Array(this.#hashes.buffer.transfer(2 * this.#hashes.byteLength))
    this.#hashes[this.#size++] = fingerprintOf(text)
    this.#isSorted = false
  }

  has(text: string): boolean {
    if (!this.#isSorted) this.#hashes.subarray(0, this.#size).sort()
    this.#isSorted = true
    const wanted = fingerprintOf(text)
    let [low, high] = [0, this.#size]
    while (low < high) {
      const middle = (low + high) >>> 1
      if ((this.#hashes[middle] ?? 0) < wanted) low = middle + 1
      else high = middle
    }
    return low < this.#size && this.#hashes[low] === wanted
  }
}

function fingerprintOf(text: string): number {
  return (hashOf(text, SECOND_SEED) >>> 11) * 2 ** 32 + (hashOf(text) >>> 0)
}

/** Returns a signed 32-bit hash. **Source:** FNV-1a, followed by the finalizer of MurmurHash3 */
function hashOf(key: string, seed = SEED): number {
  let hash = seed | 0
  for (let index = 0; index < key.length; index++)
    hash = Math.imul(hash ^ key.charCodeAt(index), 0x01000193)
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
  return hash ^ (hash >>> 16)
}
