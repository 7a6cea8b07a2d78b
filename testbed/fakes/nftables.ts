/**
 * An in-memory nf_tables with atomic transactions and the kernel's errors. The contract suite runs
 * against both this fake and the kernel.
 *
 * Packets are not modelled. Of a script, it understands only the names of chains and the types of sets.
 */

import {
  type NftablesApi,
  type NftObject,
  type NftOperation,
  type NftSetDumpRequest,
  type NftSetLayout,
  type NftTable,
  type PackedElements,
  setKeyBytes,
} from '../../src/kernel/nftables.ts'
import { type NftSetContents, nftSet } from '../../src/kernel/nftables-sets.ts'
import { type KernelOutcome, readKernel } from '../../src/kernel/operation.ts'
import { type ErrnoName, toOperationResult } from './errno.ts'
import { packHex, splitHex } from './hex.ts'

interface FakeTable {
  listing: NftTable
  /** Keys and values are hex strings. */
  readonly elements: Map<string, NftSetContents>
}

export class FakeNftables implements NftablesApi {
  readonly desired: Map<string, string> = new Map()
  #tables = new Map<string, FakeTable>()
  #nextHandle = 1
  readonly #limits: ReadonlyMap<string, number>
  #generation = 1

  /** @param limits the maximum number of elements by set name; exceeding it fails with ENFILE */
  constructor(limits: Readonly<Record<string, number>> = {}) {
    this.#limits = new Map(Object.entries(limits))
  }

  get tableNames(): readonly string[] {
    return [...this.#tables.keys()]
  }

  async generation(): Promise<number> {
    return this.#generation
  }

  async table(name: string): Promise<NftTable | undefined> {
    return this.#tables.get(name)?.listing
  }

  async check(): Promise<void> {}

  async load(name: string, script: string): Promise<NftTable> {
    const { listing, elements = new Map() } = this.#tables.get(name) ?? {}
    const isKept = ({ handle }: NftObject) => !script.includes(` handle ${handle}\n`)
    const [chains, sets] = [
      listing?.chains.filter(isKept) ?? [],
      listing?.sets.filter(isKept) ?? [],
    ]
    const rules = script.includes('flush table') ? [] : [...(listing?.rules ?? [])]
    for (const [, set = '', type = '', flags] of script.matchAll(
      /(?:set|map) (\S+) \{ type (.*?);(?: flags (.*?);)?/g,
    )) {
      const { declaration: _, ...layout } = nftSet(type, flags as Parameters<typeof nftSet>[1])
      sets.push({ name: set, handle: this.#nextHandle++, ...layout })
      elements.delete(set)
    }
    for (const [, chain = '', hash = ''] of script.matchAll(/chain (\S+) \{\s*(.*)/g)) {
      if (chains.every((each) => each.name !== chain))
        chains.push({ name: chain, handle: this.#nextHandle++, hash: '' })
      rules.push({ chain, hash })
    }
    this.#tables.set(name, { listing: { chains, rules, sets }, elements })
    this.#generation++
    return { chains, rules, sets }
  }

  elements({ table, set, keyLength, valueLength }: NftSetDumpRequest): Promise<PackedElements> {
    return readKernel(`elements of ${table} ${set}`, async () => {
      const found = findSet(this.#tables.get(table), set)
      if (found === undefined) throw Object.assign(new Error('ENOENT (2)'), { errnoName: 'ENOENT' })
      const { spec, elements } = found
      if (spec.keyLength !== keyLength || (spec.valueLength ?? 0) !== valueLength)
        throw new Error('it has other lengths')
      return { keys: packHex(elements.keys()), values: packHex(elements.values()) }
    })
  }

  async transaction(operations: readonly NftOperation[]): Promise<readonly KernelOutcome[]> {
    operations.forEach(assertWhole)
    const tables = new Map(
      [...this.#tables].map(([name, table]) => [
        name,
        { ...table, elements: new Map(table.elements) },
      ]),
    )
    const errors = operations.map((operation) => this.#run(tables, operation))
    const applied = errors.every((error) => error === undefined)
    if (applied && operations.length > 0) {
      this.#tables = tables
      this.#generation++
    }
    return errors.map((error) => ({ ...toOperationResult(error), applied }))
  }

  #run(tables: Map<string, FakeTable>, operation: NftOperation): ErrnoName | undefined {
    if (operation.kind === 'deleteTable')
      return tables.delete(operation.table) ? undefined : 'ENOENT'
    const table = tables.get(operation.table)
    const found = findSet(table, operation.set)
    if (found === undefined) return 'ENOENT'
    const elements = new Map(operation.kind === 'flushSet' ? [] : found.elements)
    const error = 'keys' in operation ? changeElements(elements, found.spec, operation) : undefined
    if (elements.size > (this.#limits.get(operation.set) ?? elements.size)) return 'ENFILE'
    if (error === undefined) table?.elements.set(operation.set, elements)
    return error
  }
}

function findSet(table: FakeTable | undefined, set: string) {
  const spec = table?.listing.sets.find(({ name }) => name === set)
  return spec && { spec, elements: table?.elements.get(set) ?? new Map<string, string>() }
}

function changeElements(
  elements: Map<string, string>,
  spec: NftSetLayout,
  operation: Extract<NftOperation, { keys: Uint8Array }>,
): ErrnoName | undefined {
  if (operation.setSpec.keyLength !== spec.keyLength) return 'EINVAL'
  const keys = splitHex(operation.keys, setKeyBytes(spec))
  if (operation.kind === 'deleteElements')
    return keys.every((key) => elements.delete(key)) ? undefined : 'ENOENT'
  if (operation.setSpec.valueLength !== spec.valueLength) return 'EINVAL'
  const values = splitHex(operation.values ?? new Uint8Array(), spec.valueLength ?? 1)
  const isAdded = keys.every((key, index) => {
    const value = values[index] ?? ''
    if (elements.has(key)) return elements.get(key) === value
    if (spec.isInterval && [...elements.keys()].some((other) => overlap(other, key))) return false
    return elements.set(key, value)
  })
  return isAdded ? undefined : 'EEXIST'
}

/** Each interval is its first key followed by its last key, both inclusive. */
function overlap(left: string, right: string): boolean {
  const half = left.length / 2
  return left.slice(0, half) <= right.slice(half) && right.slice(0, half) <= left.slice(half)
}

/** Rejects buffers that contain a partial element, as the addon does before sending anything. */
function assertWhole(operation: NftOperation): void {
  if (operation.kind !== 'addElements' && operation.kind !== 'deleteElements') return
  const { keys, values, setSpec } = operation
  const count = keys.length / setKeyBytes(setSpec)
  const valueCount = values === undefined ? count : values.length / (setSpec.valueLength ?? 0)
  if (Number.isInteger(count) && valueCount === count) return
  throw Object.assign(new Error('no whole elements'), { code: 'INVALID_ARGUMENT' })
}
