/**
 * Types for nftables rules, sets and transactions. They mirror the kernel's netlink attributes and
 * are passed to the native addon as JSON, so the field names must match the Rust side. Each
 * component owns its tables. A table is in family inet, unless its name starts with `bridge `.
 * `namespace.ts` implements {@link NftablesApi}.
 *
 * **Source:** `include/uapi/linux/netfilter/nf_tables.h`
 */
import type * as native from '../../native/addon/native.d.ts'
import type { KernelOutcome } from './operation.ts'

/** A 32-bit register, NFT_REG32_00 = 8 to NFT_REG32_15 = 23. */
export type NftRegister = number

/** One expression of a rule. Byte strings are hexadecimal. */
export type NftExpression =
  | { readonly expr: 'meta'; readonly key: string; readonly dreg: NftRegister }
  | {
      readonly expr: 'payload'
      readonly base: 'link' | 'network' | 'transport'
      readonly offset: number
      readonly length: number
      readonly dreg: NftRegister
    }
  | {
      readonly expr: 'cmp'
      readonly op: 'eq' | 'neq'
      readonly sreg: NftRegister
      readonly bytes: string
    }
  | {
      readonly expr: 'bitwise'
      readonly sreg: NftRegister
      readonly dreg: NftRegister
      readonly mask: string
      readonly xor: string
    }
  | {
      readonly expr: 'lookup'
      readonly set: string
      readonly sreg: NftRegister
      readonly dreg?: NftRegister
      readonly isInverted?: boolean
    }
  | {
      /** Adds an element to a dynamic set, or restarts the timeout of an existing element. */
      readonly expr: 'dynset'
      readonly op: 'update'
      readonly set: string
      readonly sreg: NftRegister
      readonly timeoutMs: number
      /**
       * Attaches a counter to the set element, which is incremented each time a packet updates it.
       */
      readonly isCounting?: boolean
    }
  | { readonly expr: 'immediate'; readonly dreg: NftRegister; readonly bytes: string }
  | {
      readonly expr: 'verdict'
      readonly code: 'accept' | 'drop' | 'return' | 'goto' | 'jump'
      readonly chain?: string
    }
  | {
      readonly expr: 'numgen'
      readonly type: 'random' | 'inc'
      readonly modulus: number
      readonly dreg: NftRegister
    }
  | {
      /** Hashes register contents to a number below `modulus`. */
      readonly expr: 'hash'
      readonly type: 'jhash'
      readonly sreg: NftRegister
      /** The number of bytes to hash, starting at the source register. */
      readonly length: number
      readonly modulus: number
      readonly seed: number
      readonly dreg: NftRegister
    }
  | {
      readonly expr: 'nat'
      readonly type: 'dnat' | 'snat'
      readonly family: 'ip' | 'ip6'
      readonly addressRegister: NftRegister
      readonly portRegister?: NftRegister
      /**
       * Holds the end of a port range that starts at `portRegister`. A port outside the range always
       * maps to the same port in it, unless that is taken.
       */
      readonly lastPortRegister?: NftRegister
    }
  | { readonly expr: 'masquerade' }
  | { readonly expr: 'redirect' }
  | { readonly expr: 'notrack' }
  /** Overwrites the source port (offset 0) or the destination port (2), without conntrack. */
  | { readonly expr: 'setport'; readonly offset: 0 | 2; readonly sreg: NftRegister }
  /** Overwrites the destination address, whose length is given in bytes, without conntrack. */
  | { readonly expr: 'setdestination'; readonly length: 4 | 16; readonly sreg: NftRegister }
  | {
      readonly expr: 'reject'
      readonly type: 'tcpReset' | 'icmpx'
      readonly code?: number
    }
  | {
      readonly expr: 'ct'
      readonly key: string
      /** For address and port keys, selects the tuple of the original or the reply direction. */
      readonly direction?: 'original' | 'reply'
      readonly dreg: NftRegister
    }
  | {
      /** Loads the input ifindex if the route to the packet's source uses that link, or else 0. */
      readonly expr: 'reversePath'
      readonly dreg: NftRegister
    }
  | {
      readonly expr: 'ctSet'
      readonly key: 'mark' | 'zone'
      readonly direction?: 'original'
      readonly sreg: NftRegister
    }
  | { readonly expr: 'metaSet'; readonly key: 'mark'; readonly sreg: NftRegister }
  /** Lowers a SYN's maximum segment size to the two bytes in the register. */
  | { readonly expr: 'setmss'; readonly sreg: NftRegister }
  | { readonly expr: 'counter' }
  | { readonly expr: 'unknown'; readonly name: string }

/** The netfilter hook that a base chain is attached to. */
export interface NftHook {
  readonly type: 'nat' | 'filter' | 'route'
  readonly hook: 'prerouting' | 'input' | 'forward' | 'output' | 'postrouting'
  readonly priority: number
  readonly policy: 'accept' | 'drop'
}

/**
 * The declaration of an nftables set or map. `keyType` and `valueType` only affect how the `nft`
 * tool prints the elements.
 */
export interface NftSetSpec {
  readonly keyLength: number
  readonly keyType: number
  /**
   * For an interval set with a concatenated key (such as address and port), the length of each part
   * of the key in bytes, without padding.
   */
  readonly keyFieldLengths?: readonly number[]
  readonly valueLength?: number
  readonly valueType?: number
  readonly isMap?: boolean
  /**
   * True if the set's elements are ranges. Each element then has two keys: the inclusive start and
   * the inclusive end of its range.
   */
  readonly isInterval?: boolean
  /**
   * True if rules add elements to the set as packets pass. Such elements expire after a timeout. A
   * dynamic set requires `sizeHint`.
   */
  readonly isDynamic?: boolean
  /** True if `addElements` may give a timeout. */
  readonly hasTimeouts?: boolean
  /** The maximum number of elements. */
  readonly sizeHint?: number
}

/**
 * Returns the size in bytes of one set element's key. An interval has a start key and an end key.
 */
export function setKeyBytes({ keyLength, isInterval }: NftSetSpec): number {
  return isInterval === true ? 2 * keyLength : keyLength
}

/**
 * One operation of an nftables transaction. The keys of set elements are concatenated into one byte
 * array, and so are their values.
 */
export type NftOperation =
  | { readonly kind: 'addTable' | 'deleteTable'; readonly table: string; readonly isOwned?: true }
  | {
      readonly kind: 'addChain'
      readonly table: string
      readonly chain: string
      readonly hook?: NftHook
    }
  | { readonly kind: 'deleteChain' | 'flushChain'; readonly table: string; readonly chain: string }
  | {
      readonly kind: 'addRule'
      readonly table: string
      readonly chain: string
      readonly expressions: readonly NftExpression[]
    }
  | {
      readonly kind: 'addSet'
      readonly table: string
      readonly set: string
      readonly setSpec: NftSetSpec
    }
  | { readonly kind: 'deleteSet' | 'flushSet'; readonly table: string; readonly set: string }
  | {
      readonly kind: 'addElements' | 'deleteElements'
      readonly table: string
      readonly set: string
      /**
       * The declaration of the nftables set. It supplies the key and value sizes, which are needed
       * to split the `keys` and `values` byte arrays into elements.
       */
      readonly setSpec: NftSetSpec
      readonly keys: Uint8Array
      readonly values?: Uint8Array
      /** The time after which the added elements expire. */
      readonly timeoutMs?: number
    }

/** A table as read from the kernel, without set elements. */
export interface NftTable {
  /** The chains of a dormant table are detached from their hooks and see no packets. */
  readonly isDormant?: true
  readonly chains: readonly { readonly name: string; readonly hook?: NftHook }[]
  readonly rules: readonly {
    readonly chain: string
    readonly expressions: readonly NftExpression[]
  }[]
  readonly sets: readonly (NftSetSpec & { readonly name: string })[]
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
}
