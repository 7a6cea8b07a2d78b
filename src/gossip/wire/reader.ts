import { Buffer, isUtf8 } from 'node:buffer'
import type { Endpoint } from '../../model/endpoint.ts'
import { readIp16 } from '../../model/ip-bytes.ts'
import type { NodeId } from '../../model/node-id.ts'
import type { Digest } from '../engine/messages.ts'
import type { Fields, Layout } from './fields.ts'

const EMPTY = new Uint8Array(0)
const NOWHERE = '::' as Endpoint['address']
const NOTHING = {}

/**
 * Reads fields one after another. What is missing or not allowed breaks the reader: from then on
 * every field reads as zero or empty, and {@link within} gives nothing. Nothing throws.
 *
 * What is returned never refers to the bytes read, so that a record that is kept for days does not
 * keep the packet that it came in.
 */
export class Reader implements Fields {
  readonly #bytes: Uint8Array
  readonly #view: DataView
  readonly #buffer: Buffer
  #at = 0
  #end: number
  #isBroken = false

  constructor(bytes: Uint8Array) {
    const { buffer, byteOffset, byteLength } = bytes
    this.#bytes = new Uint8Array(buffer, byteOffset, byteLength)
    this.#view = new DataView(buffer, byteOffset, byteLength)
    this.#buffer = Buffer.from(buffer as ArrayBuffer, byteOffset, byteLength)
    this.#end = byteLength
  }

  /** Whether everything was read. */
  get isAtEnd(): boolean {
    return this.#at >= this.#bytes.length
  }

  /** Whether there are so many bytes more, and nothing was missing before. */
  has(sizeBytes: number): boolean {
    return !this.#isBroken && sizeBytes <= this.#end - this.#at
  }

  /** Reads a value from the next bytes only, and goes on behind them. @returns undefined: unreadable */
  within<T>(sizeBytes: number, layout: Layout<T> | undefined): T | undefined {
    const end = this.#at + sizeBytes
    this.#end = end
    const value = layout && this.part(layout)
    const isRead = !this.#isBroken
    this.#at = end
    this.#end = this.#bytes.length
    this.#isBroken = false
    return isRead ? value : undefined
  }

  u8(_value?: number, most: number = 0xff): number {
    const at = this.#take(1)
    const value = this.#isBroken ? 0 : this.#view.getUint8(at)
    this.expect(value <= most)
    return value
  }

  flag(): boolean {
    return this.u8(0, 1) === 1
  }

  lastFlag(): boolean {
    return this.has(1) && this.u8() === 1
  }

  u16(): number {
    const at = this.#take(2)
    return this.#isBroken ? 0 : this.#view.getUint16(at)
  }

  u32(): number {
    const at = this.#take(4)
    return this.#isBroken ? 0 : this.#view.getUint32(at)
  }

  u53(): number {
    const high = this.u32()
    this.expect(high <= 0x1f_ffff)
    return high * 2 ** 32 + this.u32()
  }

  node(): NodeId {
    const at = this.#take(16)
    return (this.#isBroken ? '' : this.#buffer.toString('hex', at, at + 16)) as NodeId
  }

  endpoint(): Endpoint {
    const at = this.#take(16)
    const address = this.#isBroken ? NOWHERE : readIp16(this.#bytes, at)
    return { address, port: this.u16() }
  }

  digest(): Digest {
    return { high: this.u32(), low: this.u32() }
  }

  bytes(_value: Uint8Array | undefined, sizeBytes: number): Uint8Array {
    const at = this.#take(sizeBytes)
    return this.#isBroken || sizeBytes === 0 ? EMPTY : this.#bytes.slice(at, at + sizeBytes)
  }

  bytes16(): Uint8Array {
    return this.bytes(undefined, this.u16())
  }

  bytes32(_value: Uint8Array, mostBytes: number): Uint8Array {
    const sizeBytes = this.u32()
    this.expect(sizeBytes <= mostBytes)
    return this.bytes(undefined, sizeBytes)
  }

  text(_value: string, mostBytes: number): string {
    const sizeBytes = this.u16()
    this.expect(sizeBytes <= mostBytes)
    const at = this.#take(sizeBytes)
    if (this.#isBroken) return ''
    this.expect(isUtf8(this.#bytes.subarray(at, at + sizeBytes)))
    return this.#buffer.toString('utf8', at, at + sizeBytes)
  }

  part<T>(layout: Layout<T>): T {
    return layout(this, NOTHING as T)
  }

  /** Takes memory only for what there are bytes for: each item takes one at least. */
  times<T>(count: number, layout: Layout<T>): readonly T[] {
    const values: T[] = []
    while (!this.#isBroken && values.length < count) values.push(this.part(layout))
    return values
  }

  list<T>(count: 'u8' | 'u16' | 'u32', layout: Layout<T>): readonly T[] {
    return this.times(this[count](), layout)
  }

  expect(holds: boolean): void {
    if (!holds) this.#isBroken = true
  }

  /** Goes on by so many bytes. @returns where they begin, if they are there */
  #take(sizeBytes: number): number {
    const at = this.#at
    if (sizeBytes > this.#end - at) this.#isBroken = true
    else this.#at = at + sizeBytes
    return at
  }
}
