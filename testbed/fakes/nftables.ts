/**
 * An in-memory nf_tables with atomic transactions and the kernel's errors. The contract suite runs
 * against both this fake and the kernel.
 *
 * Packets are not modelled, and expressions are checked only for the sets and chains they name.
 */
import {
  type NftablesApi,
  type NftOperation,
  type NftSetDumpRequest,
  type NftTable,
  type PackedElements,
  setKeyBytes,
} from '../../src/kernel/nftables.ts'
import { type KernelOutcome, readKernel } from '../../src/kernel/operation.ts'
import { type ErrnoName, toOperationResult } from './errno.ts'
import { packHex } from './hex.ts'
import { FakeNftTable, type Step } from './nftables-table.ts'

/** Models the tables of family `inet`. */
export class FakeNftables implements NftablesApi {
  #tables: ReadonlyMap<string, FakeNftTable> = new Map()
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
    return this.#tables.get(name)?.list()
  }

  elements({ table, set, keyLength, valueLength }: NftSetDumpRequest): Promise<PackedElements> {
    return readKernel(`elements of ${table} ${set}`, async () => {
      const found = this.#tables.get(table)?.set(set)
      if (found === undefined) throw Object.assign(new Error('ENOENT (2)'), { errnoName: 'ENOENT' })
      const { spec, elements } = found
      if (spec.keyLength !== keyLength || (spec.valueLength ?? 0) !== valueLength)
        throw new Error('it has other lengths')
      return { keys: packHex(elements.keys()), values: packHex(elements.values()) }
    })
  }

  async transaction(operations: readonly NftOperation[]): Promise<readonly KernelOutcome[]> {
    operations.forEach(assertWhole)
    const tables = new Map([...this.#tables].map(([name, table]) => [name, table.clone()]))
    const errors = operations.map((operation) => this.#run(tables, operation))
    const applied = errors.every((error) => error === undefined)
    if (applied) {
      this.#tables = tables
      this.#generation++
    }
    return errors.map((error) => ({ ...toOperationResult(error), applied }))
  }

  #run(tables: Map<string, FakeNftTable>, operation: NftOperation): ErrnoName | undefined {
    const { kind, table: name } = operation
    const table = tables.get(name)
    if (isStep(operation)) return table === undefined ? 'ENOENT' : table.run(operation)
    if (kind === 'deleteTable') return tables.delete(name) ? undefined : 'ENOENT'
    if (table === undefined) tables.set(name, new FakeNftTable(this.#limits))
    return undefined
  }
}

function isStep(operation: NftOperation): operation is Step {
  return operation.kind !== 'addTable' && operation.kind !== 'deleteTable'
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
