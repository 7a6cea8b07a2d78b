import { Buffer } from 'node:buffer'
import type { Endpoint } from '../../model/endpoint.ts'
import { writeIp16 } from '../../model/ip-bytes.ts'
import type { NodeId } from '../../model/node-id.ts'
import type { Digest } from '../engine/messages.ts'
import type { Fields, Layout } from './fields.ts'

/** Writes fields into bytes; without any it only counts them, so that sizes cannot differ. */
export class Writer implements Fields {
  readonly #view: DataView | undefined
  readonly #buffer: Buffer | undefined
  /** How many bytes were written. */
  sizeBytes = 0

  constructor(bytes?: Uint8Array<ArrayBuffer>) {
    this.#view = bytes && new DataView(bytes.buffer)
    this.#buffer = bytes && Buffer.from(bytes.buffer)
  }

  u8(value: number): number {
    const at = this.#take(1)
    this.#view?.setUint8(at, fitting(value, 0xff))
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
    this.#view?.setUint16(at, fitting(value, 0xffff))
    return value
  }

  u32(value: number): number {
    const at = this.#take(4)
    this.#view?.setUint32(at, fitting(value, 0xffff_ffff))
    return value
  }

  u53(value: number): number {
    const at = this.#take(8)
    this.#view?.setUint32(at, Math.floor(fitting(value, Number.MAX_SAFE_INTEGER) / 2 ** 32))
    this.#view?.setUint32(at + 4, value >>> 0)
    return value
  }

  node(value: NodeId): NodeId {
    const at = this.#take(16)
    this.#buffer?.write(value, at, 16, 'hex')
    return value
  }

  endpoint(value: Endpoint): Endpoint {
    const at = this.#take(16)
    if (this.#buffer !== undefined) writeIp16(value.address, this.#buffer, at)
    this.u16(value.port)
    return value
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
    const sizeBytes = this.#buffer?.write(value, at) ?? Buffer.byteLength(value)
    this.u16(sizeBytes)
    this.#take(sizeBytes)
    return value
  }

  part<T>(layout: Layout<T>, value: T): T {
    return layout(this, value)
  }

  times<T>(_count: number, layout: Layout<T>, values: readonly T[]): readonly T[] {
    for (const value of values) layout(this, value)
    return values
  }

  list<T>(count: 'u8' | 'u16' | 'u32', layout: Layout<T>, values: readonly T[]): readonly T[] {
    this[count](values.length)
    return this.times(values.length, layout, values)
  }

  expect(): void {}

  #take(sizeBytes: number): number {
    const at = this.sizeBytes
    this.sizeBytes = at + sizeBytes
    return at
  }
}

/** How many bytes a value takes. */
export function sizeOf<T>(layout: Layout<T>, value: T): number {
  const counting = new Writer()
  layout(counting, value)
  return counting.sizeBytes
}

/** The bytes of a value. */
export function bytesOf<T>(layout: Layout<T>, value: T): Uint8Array {
  const bytes = new Uint8Array(sizeOf(layout, value))
  layout(new Writer(bytes), value)
  return bytes
}

/** A number that does not fit would arrive as another one: that is a bug of the caller. */
function fitting(value: number, most: number): number {
  if (value >= 0 && value <= most && Number.isInteger(value)) return value
  throw new RangeError(`a field of the wire takes 0 to ${most}, not ${value}`)
}
