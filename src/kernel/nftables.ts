/**
 * The interface to nftables. Rules are loaded as text by the host's `nft`; elements and reads use netlink.
 * The types are passed to the native addon as JSON, so the field names must match the Rust side. Each
 * component owns its tables. A table is in family inet, unless its name starts with `bridge `.
 * `namespace.ts` implements {@link NftablesApi}.
 *
 * **Source:** `include/uapi/linux/netfilter/nf_tables.h`
 */
import type * as native from '../../native/addon/native.d.ts'
import type { KernelOutcome } from './operation.ts'

/** The properties of a set or map that determine how its elements are encoded. Lengths are in bytes. */
export interface NftSetLayout {
  readonly keyLength: number
  /** The ID of nft's data type, with six bits for each field of a concatenation. */
  readonly keyType: number
  /** Only a map has values. */
  readonly valueLength?: number
  /** True if each element has two keys: the inclusive start and end of a range. */
  readonly isInterval: boolean
  /** True if rules add the elements as packets pass. */
  readonly isDynamic: boolean
  readonly hasTimeouts: boolean
}

/**
 * Returns the size in bytes of one set element's key. An interval has a start key and an end key.
 */
export function setKeyBytes({ keyLength, isInterval }: NftSetLayout): number {
  return isInterval === true ? 2 * keyLength : keyLength
}

/**
 * One operation of an nftables transaction. The keys of set elements are concatenated into one byte
 * array, and so are their values.
 */
export type NftOperation =
  | { readonly kind: 'deleteTable'; readonly table: string }
  | { readonly kind: 'flushSet'; readonly table: string; readonly set: string }
  | {
      readonly kind: 'addElements' | 'deleteElements'
      readonly table: string
      readonly set: string
      readonly setSpec: NftSetLayout
      readonly keys: Uint8Array
      readonly values?: Uint8Array
      /** The time after which the added elements expire. */
      readonly timeoutMs?: number
    }

/** A table as read from the kernel, without set elements. */
export interface NftTable {
  /** The chains of a dormant table are detached from their hooks and see no packets. */
  readonly isDormant?: true
  /** The hash covers the hook, priority and policy. */
  readonly chains: readonly (NftObject & { readonly hash: string })[]
  /** In order. The hash covers everything but counters, and `target` is the chain of a jump. */
  readonly rules: readonly {
    readonly chain: string
    readonly hash: string
    readonly target?: string
  }[]
  readonly sets: readonly (NftObject & NftSetLayout)[]
}

export interface NftObject {
  readonly name: string
  readonly handle: number
}

/** Returns a table's name with its family, such as `inet navstar`. */
export function qualifyTable(name: string): string {
  return name.includes(' ') ? name : `inet ${name}`
}

/**
 * The elements of an nftables set, as concatenated keys and values. `counts` is present if the
 * elements have counters.
 */
export type PackedElements = Readonly<native.NftElements>

/** Identifies the set to dump, and gives its key and value lengths in bytes. */
export interface NftSetDumpRequest {
  readonly table: string
  readonly set: string
  readonly keyLength: number
  readonly valueLength: number
}

/** Reads and changes the nftables ruleset of one network namespace. */
export interface NftablesApi {
  /** Returns the ruleset's generation ID, which changes with every transaction on any table. */
  generation(): Promise<number>
  /** Reads a table. Returns undefined if the table does not exist. */
  table(name: string): Promise<NftTable | undefined>
  elements(request: NftSetDumpRequest): Promise<PackedElements>
  /** Applies the operations atomically: if one fails, none takes effect. */
  transaction(operations: readonly NftOperation[]): Promise<readonly KernelOutcome[]>
  /**
   * Runs a script atomically, and returns `table` as the script has left it.
   *
   * @throws NavstarError `NFT_FAILED`
   */
  load(table: string, script: string): Promise<NftTable>
  /** Validates a script without changing anything. @throws NavstarError `NFT_FAILED` */
  check(script: string): Promise<void>
  /** The text of the tables that this process currently wants in the namespace, by name. */
  readonly desired: Map<string, string>
}
