/**
 * A reader and a writer for binary formats that consist of consecutive fields. Integers are
 * big-endian. The reader never throws: it returns placeholders for truncated or invalid input. A
 * decoder can therefore read all fields and check for failure once at the end.
 *
 * The codecs for gossip record values call the reader and the writer directly. Each gossip message
 * format is instead defined by one `FormatCodec` function, which visits the fields in order. That
 * same function is used to encode a message, measure its size and decode it, so these three
 * operations always agree.
 */
import { Buffer, isUtf8 } from 'node:buffer'
import type { Endpoint } from '../model/endpoint.ts'
import { type Ip, type IpFamily, readIp, readIp16, writeIp, writeIp16 } from '../model/ip.ts'
import type { NodeId } from '../model/node.ts'
import { type Port, toPort } from '../model/port.ts'

/** A 64-bit hash, stored as two 32-bit halves. A JavaScript number holds only 53 bits. */
interface Digest {
  readonly high: number
  readonly low: number
}

/**
 * The field types, such as integers and strings, from which a binary message is built. Both
 * directions implement this interface. A {@link FieldWriter} encodes each argument and returns it.
 * A {@link FieldReader} ignores the argument and returns the value that it decoded.
 */
export interface FieldCodec {
  /** An unsigned byte. A value above `max` makes the message malformed. */
  u8(value: number, max?: number): number
  /** A boolean, encoded as one byte: 0 or 1. */
  flag(value: boolean): boolean
  /**
   * A boolean at the very end of a message. The byte is omitted if the value is false.
   */
  lastFlag(value: boolean): boolean
  u16(value: number): number
  u32(value: number): number
  /** Encodes or decodes an integer from 0 to 2^53 − 1 as eight bytes. */
  u53(value: number): number
  /** Encodes or decodes a node id as 16 bytes. */
  node(value: NodeId): NodeId
  /** A 16-byte address, with IPv4 mapped into IPv6, followed by the port (u16). */
  endpoint(value: Endpoint): Endpoint
  /** Encodes or decodes a 64-bit hash as two u32 values, the high half first. */
  digest(value: Digest): Digest
  /** A byte string of fixed length. */
  bytes(value: Uint8Array, sizeBytes: number): Uint8Array
  /** A byte string with a u16 length prefix. */
  bytes16(value: Uint8Array): Uint8Array
  /** A byte string with a u32 length prefix. */
  bytes32(value: Uint8Array, maxBytes: number): Uint8Array
  /** A UTF-8 string with a u16 length prefix that counts bytes. */
  text(value: string, maxBytes: number): string
  /** Encodes or decodes a nested structure. The `layout` function lists the structure's fields. */
  part<T>(layout: FormatCodec<T>, value: T): T
  /**
   * Handles a list of exactly `count` items that has no length prefix. An encoder writes `values`.
   * A decoder ignores `values` and returns the items that it read.
   */
  times<T>(count: number, layout: FormatCodec<T>, values: readonly T[]): readonly T[]
  /** A list of items with a count prefix of the given type. */
  list<T>(count: 'u8' | 'u16' | 'u32', layout: FormatCodec<T>, values: readonly T[]): readonly T[]
  /**
   * Validates decoded data: a reader marks the message as malformed if `condition` is false. The
   * call has no effect during encoding.
   */
  expect(condition: boolean): void
}

/**
 * A function that describes a binary format by visiting the fields of a value in wire order. The
 * same function serves to encode the value, decode it and compute its size.
 */
export type FormatCodec<T> = (to: FieldCodec, value: T) => T

const EMPTY = new Uint8Array(0)
const UNSPECIFIED_ADDRESS = '::' as Ip
const NOTHING = {}
const UTF_8 = new TextEncoder()
const SHORT_TEXT_SCRATCH = new Uint8Array(255)

/**
 * Decodes fields in sequence and never throws. After a truncated or invalid field, all further
 * fields read as zero or empty and {@link hasFailed} is true.
 *
 * Except for {@link view}, results are copies, so that a record stored for days does not keep its
 * whole packet in memory.
 */
export class FieldReader implements FieldCodec {
  readonly #bytes: Uint8Array
  readonly #view: DataView
  readonly #buffer: Buffer
  #at = 0
  readonly #end: number
  #hasFailed = false

  /** Creates a reader for a whole byte array. */
  constructor(bytes: Uint8Array)
  constructor(parent: FieldReader, sizeBytes: number)
  constructor(input: Uint8Array | FieldReader, sizeBytes = 0) {
    if (input instanceof FieldReader) {
      this.#bytes = input.#bytes
      this.#view = input.#view
      this.#buffer = input.#buffer
      this.#at = input.#take(sizeBytes)
      this.#end = input.#at
      this.#hasFailed = input.#hasFailed
      return
    }
    const { buffer, byteOffset, byteLength } = input
    this.#bytes = new Uint8Array(buffer, byteOffset, byteLength)
    this.#view = new DataView(buffer, byteOffset, byteLength)
    this.#buffer = Buffer.from(buffer as ArrayBuffer, byteOffset, byteLength)
    this.#end = byteLength
  }

  /** True once a field was truncated or invalid. */
  get hasFailed(): boolean {
    return this.#hasFailed
  }

  /** The number of unread bytes, or 0 after a failure. */
  get remainingBytes(): number {
    return this.#hasFailed ? 0 : this.#end - this.#at
  }

  /**
   * Consumes the next `sizeBytes` bytes and returns a new reader that is limited to them. If fewer
   * bytes remain, both readers are marked as failed. A decoding error inside those bytes marks only
   * the new reader as failed.
   */
  subReader(sizeBytes: number): FieldReader {
    return new FieldReader(this, sizeBytes)
  }

  u8(_value?: number, max: number = 0xff): number {
    const at = this.#take(1)
    const value = this.#hasFailed ? 0 : this.#view.getUint8(at)
    this.expect(value <= max)
    return value
  }

  flag(): boolean {
    return this.u8(0, 1) === 1
  }

  lastFlag(): boolean {
    return this.remainingBytes > 0 && this.u8() === 1
  }

  u16(): number {
    const at = this.#take(2)
    return this.#hasFailed ? 0 : this.#view.getUint16(at)
  }

  u32(): number {
    const at = this.#take(4)
    return this.#hasFailed ? 0 : this.#view.getUint32(at)
  }

  u53(): number {
    const high = this.u32()
    this.expect(high <= 0x1f_ffff)
    return high * 2 ** 32 + this.u32()
  }

  node(): NodeId {
    const at = this.#take(16)
    return (this.#hasFailed ? '' : this.#buffer.toString('hex', at, at + 16)) as NodeId
  }

  endpoint(): Endpoint {
    return { address: this.ip16(), port: this.u16() }
  }

  /** Reads 4 bytes for an IPv4 address and 16 for an IPv6 address. */
  ip(family: IpFamily): Ip {
    if (family === 6) return this.ip16()
    const at = this.#take(4)
    return this.#hasFailed ? UNSPECIFIED_ADDRESS : readIp(this.#bytes, at, 4)
  }

  /** Reads an address from 16 bytes. An IPv4-mapped IPv6 address becomes IPv4. */
  ip16(): Ip {
    const at = this.#take(16)
    return this.#hasFailed ? UNSPECIFIED_ADDRESS : readIp16(this.#bytes, at)
  }

  /** Reads a port number. Returns undefined for 0, which means "no port". */
  port(): Port | undefined {
    return toPort(this.u16())
  }

  digest(): Digest {
    return { high: this.u32(), low: this.u32() }
  }

  bytes(_value: Uint8Array | undefined, sizeBytes: number): Uint8Array {
    const at = this.#take(sizeBytes)
    return this.#hasFailed || sizeBytes === 0 ? EMPTY : this.#bytes.slice(at, at + sizeBytes)
  }

  /** Reads a byte string without copying it. */
  view(sizeBytes: number): Uint8Array {
    const at = this.#take(sizeBytes)
    return this.#hasFailed ? EMPTY : this.#bytes.subarray(at, at + sizeBytes)
  }

  bytes16(): Uint8Array {
    return this.bytes(undefined, this.u16())
  }

  bytes32(_value: Uint8Array, maxBytes: number): Uint8Array {
    const sizeBytes = this.u32()
    this.expect(sizeBytes <= maxBytes)
    return this.bytes(undefined, sizeBytes)
  }

  text(_value: string, maxBytes: number): string {
    const sizeBytes = this.u16()
    this.expect(sizeBytes <= maxBytes)
    return this.#utf8(sizeBytes)
  }

  /** Reads a length byte and UTF-8 text. */
  shortText(): string {
    return this.#utf8(this.u8())
  }

  part<T>(layout: FormatCodec<T>): T {
    return layout(this, NOTHING as T)
  }

  /**
   * Reads `count` items. It stops at the end of the input, so a forged count cannot cause a large
   * allocation.
   */
  times<T>(count: number, layout: FormatCodec<T>): readonly T[] {
    const values: T[] = []
    while (!this.#hasFailed && values.length < count) values.push(this.part(layout))
    return values
  }

  list<T>(count: 'u8' | 'u16' | 'u32', layout: FormatCodec<T>): readonly T[] {
    return this.times(this[count](), layout)
  }

  expect(condition: boolean): void {
    if (!condition) this.#hasFailed = true
  }

  #utf8(sizeBytes: number): string {
    const at = this.#at
    this.#take(sizeBytes)
    if (this.#hasFailed) return ''
    const text = this.#buffer.toString('utf8', at, at + sizeBytes)
    // Invalid input decodes to U+FFFD, so the bytes need checking only if that character occurs.
    if (text.includes('\ufffd')) this.expect(isUtf8(this.#bytes.subarray(at, at + sizeBytes)))
    return this.#hasFailed ? '' : text
  }

  /**
   * Advances by `sizeBytes` and returns the previous offset. If too few bytes remain, the reader is
   * marked as failed.
   */
  #take(sizeBytes: number): number {
    const at = this.#at
    if (sizeBytes > this.#end - at) this.#hasFailed = true
    else this.#at = at + sizeBytes
    return at
  }
}

/**
 * Appends fields to a buffer that grows as needed. A number that does not fit its field throws a
 * RangeError.
 */
export class FieldWriter implements FieldCodec {
  #view: DataView | undefined
  #buffer: Buffer | undefined
  /** The number of bytes written or counted so far. */
  sizeBytes = 0

  /**
   * @param capacity the initial size of the buffer in bytes. With `count-only`, the writer stores
   * nothing and only measures the encoded size.
   */
  constructor(capacity: number | 'count-only' = 256) {
    if (capacity !== 'count-only') this.#allocate(capacity)
  }

  /**
   * Returns the encoded bytes, trimmed to their length. This must be the last call on the writer.
   */
  finish(): Uint8Array {
    if (this.#buffer === undefined) return EMPTY
    const bytes = new Uint8Array(this.#buffer.buffer, 0, this.sizeBytes)
    return this.sizeBytes === this.#buffer.length ? bytes : bytes.slice()
  }

  /**
   * Encodes a value in place of everything that was written before. The result is a view of the
   * writer's buffer, so it is valid only until the next write.
   */
  overwrite<T>(layout: FormatCodec<T>, value: T): Uint8Array {
    this.sizeBytes = 0
    layout(this, value)
    return this.#buffer?.subarray(0, this.sizeBytes) ?? EMPTY
  }

  /** Overwrites a u16 at an earlier offset, for example to fill in a length. */
  setU16(at: number, value: number): void {
    this.#view?.setUint16(at, checkRange(value, 0xffff))
  }

  u8(value: number): number {
    const at = this.#take(1)
    this.#view?.setUint8(at, checkRange(value, 0xff))
    return value
  }

  flag(value: boolean): boolean {
    const at = this.#take(1)
    this.#view?.setUint8(at, value ? 1 : 0)
    return value
  }

  lastFlag(value: boolean): boolean {
    return value && this.flag(value)
  }

  u16(value: number): number {
    const at = this.#take(2)
    this.#view?.setUint16(at, checkRange(value, 0xffff))
    return value
  }

  u32(value: number): number {
    const at = this.#take(4)
    this.#view?.setUint32(at, checkRange(value, 0xffff_ffff))
    return value
  }

  u53(value: number): number {
    const at = this.#take(8)
    this.#view?.setUint32(at, Math.floor(checkRange(value, Number.MAX_SAFE_INTEGER) / 2 ** 32))
    this.#view?.setUint32(at + 4, value >>> 0)
    return value
  }

  node(value: NodeId): NodeId {
    const at = this.#take(16)
    this.#buffer?.write(value, at, 16, 'hex')
    return value
  }

  endpoint(value: Endpoint): Endpoint {
    this.ip16(value.address)
    this.u16(value.port)
    return value
  }

  /** Writes 4 bytes for an IPv4 address and 16 for an IPv6 address. */
  ip(value: Ip): void {
    const at = this.#take(value.includes(':') ? 16 : 4)
    if (this.#buffer !== undefined) writeIp(value, this.#buffer, at)
  }

  /** Writes an address in 16 bytes. IPv4 becomes an IPv4-mapped IPv6 address. */
  ip16(value: Ip): void {
    const at = this.#take(16)
    if (this.#buffer !== undefined) writeIp16(value, this.#buffer, at)
  }

  digest(value: Digest): Digest {
    const at = this.#take(8)
    this.#view?.setUint32(at, value.high)
    this.#view?.setUint32(at + 4, value.low)
    return value
  }

  bytes(value: Uint8Array): Uint8Array {
    const at = this.#take(value.length)
    this.#buffer?.set(value, at)
    return value
  }

  bytes16(value: Uint8Array): Uint8Array {
    this.u16(value.length)
    return this.bytes(value)
  }

  bytes32(value: Uint8Array): Uint8Array {
    this.u32(value.length)
    return this.bytes(value)
  }

  text(value: string): string {
    const at = this.sizeBytes + 2
    // A UTF-16 code unit takes at most 3 bytes in UTF-8. If the string fits even in that worst
    // case, it is written without computing its encoded length first.
    if (this.#buffer !== undefined && at + 3 * value.length <= this.#buffer.length) {
      this.#take(this.u16(this.#buffer.write(value, at)))
    } else {
      this.#take(this.u16(Buffer.byteLength(value)))
      this.#buffer?.write(value, at)
    }
    return value
  }

  /** Writes a length byte and UTF-8 text, truncated to 255 bytes at a character boundary. */
  shortText(value: string): void {
    const { written } = UTF_8.encodeInto(value, SHORT_TEXT_SCRATCH)
    this.u8(written)
    this.bytes(SHORT_TEXT_SCRATCH.subarray(0, written))
  }

  part<T>(layout: FormatCodec<T>, value: T): T {
    return layout(this, value)
  }

  times<T>(_count: number, layout: FormatCodec<T>, values: readonly T[]): readonly T[] {
    for (const value of values) layout(this, value)
    return values
  }

  list<T>(count: 'u8' | 'u16' | 'u32', layout: FormatCodec<T>, values: readonly T[]): readonly T[] {
    this[count](values.length)
    return this.times(values.length, layout, values)
  }

  expect(): void {}

  #take(sizeBytes: number): number {
    const at = this.sizeBytes
    this.sizeBytes = at + sizeBytes
    if (this.#buffer !== undefined && this.sizeBytes > this.#buffer.length)
      this.#allocate(this.sizeBytes * 2)
    return at
  }

  /** Replaces the buffer with a larger one that has the same content. */
  #allocate(capacityBytes: number): void {
    const { buffer } = new Uint8Array(capacityBytes)
    const grown = Buffer.from(buffer)
    if (this.#buffer !== undefined) grown.set(this.#buffer)
    this.#buffer = grown
    this.#view = new DataView(buffer)
  }
}

/** Returns the encoded size of a value in bytes. */
export function encodedSize<T>(layout: FormatCodec<T>, value: T): number {
  const counting = new FieldWriter('count-only')
  layout(counting, value)
  return counting.sizeBytes
}

/** Encodes a value into a new buffer. */
export function encodeLayout<T>(layout: FormatCodec<T>, value: T): Uint8Array {
  const writer = new FieldWriter(encodedSize(layout, value))
  layout(writer, value)
  return writer.finish()
}

/** Throws if a number does not fit its wire field, instead of silently truncating it. */
function checkRange(value: number, max: number): number {
  if (value >= 0 && value <= max && Number.isInteger(value)) return value
  throw new RangeError(`a field of the wire takes 0 to ${max}, not ${value}`)
}
