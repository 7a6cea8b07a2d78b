import type { Endpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node-id.ts'
import type { Digest } from '../engine/messages.ts'

/**
 * Where the fields of a layout go: a {@link Writer} takes each value, a {@link Reader} gives it and
 * ignores what it gets. Integers are big-endian; `docs/gossip.md` gives the layouts.
 */
export interface Fields {
  /** @param most larger values are not read */
  u8(value: number, most?: number): number
  /** One byte, 0 or 1. */
  flag(value: boolean): boolean
  /** The same at the end of a message, where false takes no byte: older versions do not write it. */
  lastFlag(value: boolean): boolean
  u16(value: number): number
  u32(value: number): number
  /** Eight bytes, an integer from 0 to 2^53 − 1. */
  u53(value: number): number
  /** 16 bytes. */
  node(value: NodeId): NodeId
  /** 16 bytes of address, IPv4 mapped, and the port (u16). */
  endpoint(value: Endpoint): Endpoint
  /** Eight bytes. */
  digest(value: Digest): Digest
  /** Exactly so many bytes. */
  bytes(value: Uint8Array, sizeBytes: number): Uint8Array
  /** The number of bytes (u16), and the bytes. */
  bytes16(value: Uint8Array): Uint8Array
  /** The number of bytes (u32), and the bytes. */
  bytes32(value: Uint8Array, mostBytes: number): Uint8Array
  /** UTF-8 behind its number of bytes (u16). */
  text(value: string, mostBytes: number): string
  /** The fields of another layout. */
  part<T>(layout: Layout<T>, value: T): T
  /** Exactly so many of the same. */
  times<T>(count: number, layout: Layout<T>, values: readonly T[]): readonly T[]
  /** Items behind their number. */
  list<T>(count: 'u8' | 'u16' | 'u32', layout: Layout<T>, values: readonly T[]): readonly T[]
  /** What does not hold is not read. */
  expect(holds: boolean): void
}

/** The fields of a value in their order: one function to write it, to read it and to know its size. */
export type Layout<T> = (to: Fields, value: T) => T
