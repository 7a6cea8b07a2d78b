/**
 * Reconciles an nftables table that a component declares in full: chains, rules and set elements.
 *
 * {@link observeNftTable} reads the table and {@link diffNftTable} computes one transaction that
 * removes the difference. Set elements are updated individually. Any other difference recreates the
 * whole table, which is atomic because it happens in the same transaction.
 *
 * The chains of a table can depend on its set elements; see `nftables-specialize.ts`. The transaction
 * that changes those elements then also rewrites the affected chains.
 */

import { isDeepStrictEqual } from 'node:util'
import { type CacheEntry, EntryCache } from '../base/entry-cache.ts'
import { canonicalJson } from '../base/table.ts'
import {
  type NftablesApi,
  type NftOperation,
  type NftSetSpec,
  type NftTable,
  setKeyBytes,
} from './nftables.ts'
import type { NftChain } from './nftables-expr.ts'
import { specializeNftChains } from './nftables-specialize.ts'
import { assertApplied } from './operation.ts'

/**
 * The elements of one nftables set or map, from key to value, both in hexadecimal. In a plain set
 * the values are empty. An interval is represented by its start and end keys, concatenated.
 */
export type NftSetContents = ReadonlyMap<string, string>

/** The desired chains, rules and sets of an nftables table, without set elements. */
export interface NftTableSpec {
  readonly name: string
  readonly chains: readonly NftChain[]
  readonly sets: Readonly<Record<string, NftSetSpec>>
  /** The sets for whose elements the chains are simplified. Only {@link diffNftTable} may change them. */
  readonly specializedSets?: readonly string[]
  /** Other programs cannot change or flush an owned table, and it ends with its socket. Needs Linux 5.12. */
  readonly isOwned?: true
}

/** The elements of each set, by set name. A set that is not listed is empty. */
export type NftElements = ReadonlyMap<string, NftSetContents>

/** A table as read from the kernel. */
export interface ObservedNftTable {
  readonly exists: boolean
  /**
   * True if the table's chains, rules and set types match the desired ones. If false,
   * `elements` is empty.
   */
  readonly isIntact: boolean
  readonly elements: NftElements
}

/**
 * The differences between the desired and the actual nftables table, as readable text, and one
 * transaction that removes them.
 */
export interface NftTableDiff {
  readonly defects: readonly string[]
  readonly operations: readonly NftOperation[]
}

/** A transaction of a {@link ManagedNftTable}. */
export interface NftTableChange extends NftTableDiff {
  readonly kind: 'table'
  /** The elements that result. Undefined if the table is deleted. */
  readonly elements: NftElements | undefined
}

/** A table with one owner, and its state as last read from or committed to the kernel. */
export class ManagedNftTable implements ObservedNftTable {
  exists = false
  isIntact = false
  elements: NftElements = new Map()
  /** True until the first read, and after a failure. The owner sets it on a change by others. */
  isStale = true
  /** A new declaration takes effect with the next read. */
  declaration: NftTableSpec
  readonly #nftables: NftablesApi
  /** The ruleset's generation and the declaration at the last read, unless a write has followed. */
  #lastRead: { readonly generation: number; readonly declaration: NftTableSpec } | undefined

  constructor(nftables: NftablesApi, declaration: NftTableSpec) {
    this.#nftables = nftables
    this.declaration = declaration
  }

  /** Costs one request if the ruleset is unchanged. @throws NavstarError `KERNEL_READ_FAILED` */
  async read(): Promise<void> {
    const [last, { declaration }] = [this.#lastRead, this]
    this.isStale = false
    await this.#update(async () => {
      const generation = await this.#nftables.generation()
      const isCurrent = last?.generation === generation && last.declaration === declaration
      const state = isCurrent ? {} : await observeNftTable(this.#nftables, declaration)
      this.#lastRead = { generation, declaration }
      return state
    })
  }

  /** Returns at most one change. If `elements` is undefined, the table is to be deleted. */
  plan(elements: NftElements | undefined): readonly NftTableChange[] {
    const diff = diffNftTable(this.declaration, elements, this)
    return diff.operations.length > 0 ? [{ kind: 'table', ...diff, elements }] : []
  }

  /** @throws NavstarError `KERNEL_OPERATION_FAILED` */
  async commit(...changes: readonly NftTableChange[]): Promise<void> {
    for (const { operations, elements } of changes)
      await this.#update(async () => {
        const results = await this.#nftables.transaction(operations)
        assertApplied(`change table ${this.declaration.name}`, results)
        const exists = elements !== undefined
        return { exists, isIntact: exists, elements: elements ?? new Map() }
      })
  }

  async #update(getState: () => Promise<Partial<ObservedNftTable>>): Promise<void> {
    this.#lastRead = undefined
    try {
      Object.assign(this, await getState())
    } catch (error) {
      this.isStale = true
      throw error
    }
  }
}

/**
 * Reads an nftables table and compares it with its declaration.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function observeNftTable(
  nftables: NftablesApi,
  structure: NftTableSpec,
): Promise<ObservedNftTable> {
  const table = await nftables.table(structure.name)
  const damaged = { exists: table !== undefined, isIntact: false, elements: new Map() }
  if (table === undefined || table.isDormant || !hasSets(table, structure)) return damaged
  const elements = await readElements(nftables, structure)
  const isIntact = hasChains(table, selectChains(structure, elements))
  return isIntact ? { exists: true, isIntact, elements } : damaged
}

function selectChains(
  { chains, sets, specializedSets }: NftTableSpec,
  elements: NftElements,
): readonly NftChain[] {
  if (specializedSets === undefined) return chains
  const known = Object.entries(sets)
    .filter(([name]) => specializedSets.includes(name))
    .map(([name, spec]) => [name, { spec, elements: elements.get(name) ?? new Map() }] as const)
  return specializeNftChains(chains, new Map(known))
}

/**
 * Reads the elements of these sets, which must exist. Dynamic sets are omitted, because the rules
 * own their elements.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readElements(
  nftables: NftablesApi,
  structure: Pick<NftTableSpec, 'name' | 'sets'>,
): Promise<NftElements> {
  const elements = new Map<string, NftSetContents>()
  for (const [set, spec] of Object.entries(structure.sets)) {
    if (spec.isDynamic) continue
    const { keyLength, valueLength = 0 } = spec
    const request = { table: structure.name, set, keyLength, valueLength }
    const { keys, values } = await nftables.elements(request)
    elements.set(set, unpack(spec, keys, values))
  }
  return elements
}

/**
 * Computes the transaction that turns the observed nftables table into the desired one. If `wanted`
 * is undefined, the transaction deletes the table.
 */
export function diffNftTable(
  structure: NftTableSpec,
  wanted: NftElements | undefined,
  observed: ObservedNftTable,
): NftTableDiff {
  const { name } = structure
  if (wanted === undefined) {
    if (!observed.exists) return { defects: [], operations: [] }
    const defects = [`table ${name} is no longer needed`]
    return { defects, operations: [{ kind: 'deleteTable', table: name }] }
  }
  if (!observed.isIntact) {
    const defect = observed.exists ? 'differs from the desired state' : 'is missing'
    const operations = planRecreation(structure, wanted, observed.exists)
    return { defects: [`table ${name} ${defect}`], operations }
  }
  const entries = new EntryCache(toEntries)
  entries.loadObserved(toEntries(observed.elements).map((entry) => ({ ...entry, owner: name })))
  const { puts, drops } = entries.change(name, wanted)
  const stale = [...drops, ...puts.flatMap(({ before }) => before ?? [])]
  const bySet = (all: readonly CacheEntry[]) =>
    [...Map.groupBy(all, ({ table }) => table)].map(([set, members]) => {
      return [
        set,
        members.map(({ key, value }) => [key.slice(set.length + 1), value] as const),
      ] as const
    })
  return {
    defects: bySet([...stale, ...puts]).map(
      ([set, members]) => `set ${name} ${set} differs by ${members.length}`,
    ),
    operations: [
      ...bySet(stale).flatMap((each) => elementOperations('deleteElements', structure, each)),
      ...bySet(puts).flatMap((each) => elementOperations('addElements', structure, each)),
      ...planChainChanges(
        name,
        selectChains(structure, observed.elements),
        selectChains(structure, wanted),
      ),
    ],
  }
}

/** Rewrites the chains that differ. A chain can be deleted only after the rules that refer to it. */
function planChainChanges(
  table: string,
  before: readonly NftChain[],
  after: readonly NftChain[],
): NftOperation[] {
  if (before === after) return []
  const differing = (chains: readonly NftChain[], others: readonly NftChain[]) =>
    chains.filter((chain) => !others.some((other) => isDeepStrictEqual(chain, other)))
  const missing = (chains: readonly NftChain[], others: readonly NftChain[]) =>
    chains.filter(({ name }) => others.every((other) => other.name !== name))
  return [
    ...differing(before, after).map(
      ({ name: chain }) => ({ kind: 'flushChain', table, chain }) as const,
    ),
    ...missing(before, after).map(
      ({ name: chain }) => ({ kind: 'deleteChain', table, chain }) as const,
    ),
    ...missing(after, before).map(
      ({ name: chain, hook }) =>
        ({ kind: 'addChain', table, chain, ...(hook && { hook }) }) as const,
    ),
    ...differing(after, before).flatMap(({ name: chain, rules }) =>
      rules.map((expressions) => ({ kind: 'addRule', table, chain, expressions }) as const),
    ),
  ]
}

/** Returns the operations that add these elements. Elements that already exist are no error. */
export function planAdditions(structure: NftTableSpec, elements: NftElements): NftOperation[] {
  return [...elements].flatMap(([set, all]) =>
    elementOperations('addElements', structure, [set, [...all]]),
  )
}

function toEntries(elements: NftElements): readonly CacheEntry[] {
  return [...elements].flatMap(([table, members]) =>
    [...members].map(([key, value]) => ({ table, key: `${table} ${key}`, value })),
  )
}

function hasSets(table: NftTable, { sets }: NftTableSpec): boolean {
  const hasAll = Object.entries(sets).every(([name, spec]) => {
    const found = table.sets.find((set) => set.name === name)
    return found !== undefined && formatSetType(found) === formatSetType(spec)
  })
  return hasAll && table.sets.length === Object.keys(sets).length
}

function hasChains(table: NftTable, chains: readonly NftChain[]): boolean {
  const found = table.chains.map(({ name, hook }) => ({
    name,
    hook,
    rules: table.rules.filter(({ chain }) => chain === name).map(({ expressions }) => expressions),
  }))
  const byName = (left: { name: string }, right: { name: string }) =>
    left.name < right.name ? -1 : 1
  return canonicalJson(found.sort(byName)) === canonicalJson([...chains].sort(byName))
}

function formatSetType(spec: NftSetSpec): string {
  const { keyLength, valueLength = 0, keyFieldLengths = [] } = spec
  const kinds = [spec.isMap, spec.isInterval].map(Boolean)
  return [keyLength, valueLength, ...kinds, ...keyFieldLengths].join(' ')
}

function planRecreation(
  structure: NftTableSpec,
  elements: NftElements,
  exists: boolean,
): NftOperation[] {
  const { name: table, sets, isOwned } = structure
  return [
    ...(exists ? [{ kind: 'deleteTable', table } as const] : []),
    { kind: 'addTable', table, ...(isOwned && { isOwned }) },
    ...Object.entries(sets).map(
      ([set, setSpec]) => ({ kind: 'addSet', table, set, setSpec }) as const,
    ),
    ...planAdditions(structure, elements),
    ...planChainChanges(table, [], selectChains(structure, elements)),
  ]
}

function elementOperations(
  kind: 'addElements' | 'deleteElements',
  { name: table, sets }: NftTableSpec,
  [set, elements]: readonly [string, readonly (readonly [string, string])[]],
): NftOperation[] {
  const setSpec = sets[set]
  if (elements.length === 0 || setSpec === undefined) return []
  const keys = Buffer.from(elements.map(([key]) => key).join(''), 'hex')
  if (kind === 'deleteElements' || !setSpec.isMap) return [{ kind, table, set, setSpec, keys }]
  const values = Buffer.from(elements.map(([, value]) => value).join(''), 'hex')
  return [{ kind, table, set, setSpec, keys, values }]
}

function unpack(spec: NftSetSpec, keys: Uint8Array, values: Uint8Array): NftSetContents {
  const [keyBytes, valueBytes] = [setKeyBytes(spec), spec.valueLength ?? 0]
  const [keyText, valueText] = [keys, values].map((bytes) => Buffer.from(bytes).toString('hex'))
  return new Map(
    Array.from({ length: keys.length / keyBytes }, (_, at) => [
      keyText?.slice(2 * at * keyBytes, 2 * (at + 1) * keyBytes) ?? '',
      valueText?.slice(2 * at * valueBytes, 2 * (at + 1) * valueBytes) ?? '',
    ]),
  )
}
