/**
 * Reconciles an nftables table that a component declares in full (ADR 54).
 *
 * A change of elements is one netlink transaction. If the rules differ, missing sets are created and
 * filled first, and `nft` then replaces all rules atomically. Existing sets keep their elements.
 *
 * The set `fingerprint` holds a hash of the text and of the kernel's dump right after loading it. Any
 * process can therefore tell whether the rules are current, without running `nft`.
 */
import { hash } from 'node:crypto'
import { ignoreError } from '../base/errors.ts'
import {
  type NftablesApi,
  type NftObject,
  type NftOperation,
  type NftSetLayout,
  type NftTable,
  qualifyTable,
  setKeyBytes,
} from './nftables.ts'
import {
  type NftElements,
  type NftSetContents,
  type NftSets,
  nftSet,
  toSetElements,
} from './nftables-sets.ts'
import { formatNft, type NftText, nft } from './nftables-text.ts'
import { assertApplied } from './operation.ts'

/** A table without its set elements. */
export interface NftTableSpec {
  readonly name: string
  readonly sets: NftSets
  /** The sets whose elements the owner reads and writes itself. */
  readonly unmanagedSets?: readonly string[]
  readonly chains: NftText
}

/** A change of a {@link ManagedNftTable}. */
export interface NftTableChange {
  readonly kind: 'table'
  /** The differences that it removes, as text for operators. */
  readonly defects: readonly string[]
  readonly operations: readonly NftOperation[]
  /** The elements that result. Undefined if the table is deleted. */
  readonly elements: NftElements | undefined
}

const FINGERPRINT = { fingerprint: nftSet('mark') }

/** A table with one owner, and its state as last read from or committed to the kernel. */
export class ManagedNftTable {
  /** True if the kernel has exactly the declared sets, chains and rules. */
  isIntact = false
  /** The declared sets that exist, and that the next change keeps. */
  sets: ReadonlySet<string> = new Set()
  /** The elements of those sets, except the dynamic and the unmanaged ones. */
  elements: NftElements = new Map()
  /** True until the first read, and after a failure. The owner sets it on a change by others. */
  isStale = true
  /** A new declaration takes effect with the next read. */
  declaration: NftTableSpec
  readonly #nftables: NftablesApi
  #text: string
  #found: NftTable | undefined
  #fingerprints: NftSetContents | undefined
  /** The ruleset's generation and the declaration at the last read, unless a write has followed. */
  #lastRead: { readonly generation: number; readonly declaration: NftTableSpec } | undefined

  constructor(nftables: NftablesApi, declaration: NftTableSpec) {
    this.#nftables = nftables
    this.declaration = declaration
    this.#text = formatTable(declaration)
  }

  get exists(): boolean {
    return this.#found !== undefined
  }

  /** True if the kernel has rules in this chain, even if they are outdated. */
  hasChain(name: string): boolean {
    return this.#found?.rules.some(({ chain }) => chain === name) === true
  }

  /** Changes the desired chains without a new read. The sets must stay the same. */
  declare(declaration: NftTableSpec): void {
    this.declaration = declaration
    this.#text = formatTable(declaration)
    this.isIntact = this.#fingerprints?.has(this.#fingerprint()) === true
  }

  /** Costs one request if the ruleset is unchanged. @throws NavstarError `KERNEL_READ_FAILED` */
  async read(): Promise<void> {
    const [last, { declaration }] = [this.#lastRead, this]
    this.isStale = false
    await this.#update(async () => {
      const generation = await this.#nftables.generation()
      if (last?.declaration !== declaration) this.#text = formatTable(declaration)
      if (last?.generation !== generation || last.declaration !== declaration) await this.#dump()
      this.#lastRead = { generation, declaration }
    })
  }

  /** Returns at most one change. If `elements` is undefined, the table is to be deleted. */
  plan(elements: NftElements | undefined): readonly NftTableChange[] {
    const { name } = this.declaration
    if (elements === undefined) {
      this.#nftables.desired.delete(name)
      const defects = [`table ${name} is no longer needed`]
      const operations = [{ kind: 'deleteTable', table: name } as const]
      return this.exists ? [{ kind: 'table', defects, operations, elements }] : []
    }
    this.#nftables.desired.set(name, this.#text)
    const operations = planElements(this.declaration, this.elements, elements)
    const defects = this.isIntact
      ? [...new Set(operations.map(({ set }) => `set ${name} ${set} differs`))]
      : [`table ${name} ${this.exists ? 'differs from the desired state' : 'is missing'}`]
    return defects.length > 0 ? [{ kind: 'table', defects, operations, elements }] : []
  }

  /** @throws NavstarError `KERNEL_OPERATION_FAILED`, `NFT_FAILED` */
  async commit(...changes: readonly NftTableChange[]): Promise<void> {
    for (const { operations, elements } of changes)
      await this.#update(async () => {
        const outdated = elements && !this.isIntact ? await this.#createSets() : undefined
        await this.#send(operations)
        if (outdated) await this.#replaceRules(outdated)
        if (elements === undefined) this.#found = undefined
        this.isIntact = this.exists
        this.sets = new Set(this.exists ? Object.keys(this.declaration.sets) : [])
        this.elements = elements ?? new Map()
      })
  }

  async #dump(): Promise<void> {
    const { name, unmanagedSets = [] } = this.declaration
    const found = await this.#nftables.table(name)
    const kept = found && isReusable(found, this.declaration) ? found.sets : []
    const declared = kept.filter((set) => set.name in allSets(this.declaration))
    const managed = declared.filter((set) => !unmanagedSets.includes(set.name))
    const sets = Object.fromEntries(managed.map((set) => [set.name, set]))
    const elements = new Map(await readElements(this.#nftables, { name, sets }))
    this.#fingerprints = elements.get('fingerprint')
    elements.delete('fingerprint')
    this.#found = found
    this.isIntact = this.#fingerprints?.has(this.#fingerprint()) === true
    this.sets = new Set(declared.map((set) => set.name))
    this.elements = elements
  }

  async #createSets(): Promise<NftTable> {
    const { declaration } = this
    const { name } = declaration
    if (this.#found && !isReusable(this.#found, declaration)) {
      await checkTable(this.#nftables, declaration)
      await this.#send([{ kind: 'deleteTable', table: name }])
    }
    const missing = Object.entries(allSets(declaration)).filter(([set]) => !this.sets.has(set))
    if (this.#found && missing.length === 0) return this.#found
    return this.#nftables.load(
      name,
      formatNft(inTable(name, formatSets(Object.fromEntries(missing)))),
    )
  }

  /** Base chains stay hooked if possible, so that every packet sees either the old or the new rules. */
  async #replaceRules({ chains, sets }: NftTable): Promise<void> {
    const { declaration } = this
    const { name } = declaration
    const table = { text: qualifyTable(name) }
    const unusedSets = sets.filter((set) => !(set.name in allSets(declaration)))
    const load = (deletedChains: readonly NftObject[]) => {
      const script = nft`
        flush table ${table}
        ${unusedSets.map(({ handle }) => nft`delete set ${table} handle ${handle}`)}
        ${deletedChains.map(({ handle }) => nft`delete chain ${table} handle ${handle}`)}
        ${inTable(name, [declaration.chains])}`
      return this.#nftables.load(name, formatNft(script))
    }
    const unused = chains.filter((chain) => !this.#text.includes(`chain ${chain.name} {`))
    // The kernel refuses to give an existing chain another type, hook or priority.
    this.#found = (await load(unused).catch(ignoreError('NFT_FAILED'))) ?? (await load(chains))
    const set = { table: name, set: 'fingerprint' }
    const keys = Buffer.from(this.#fingerprint(), 'hex')
    await this.#send([
      { kind: 'flushSet', ...set },
      { kind: 'addElements', ...set, setSpec: FINGERPRINT.fingerprint, keys },
    ])
    this.#fingerprints = toSetElements([this.#fingerprint()])
  }

  #fingerprint(): string {
    return hash('sha256', this.#text + JSON.stringify(this.#found)).slice(0, 8)
  }

  async #send(operations: readonly NftOperation[]): Promise<void> {
    const results = await this.#nftables.transaction(operations)
    assertApplied(`change table ${this.declaration.name}`, results)
  }

  async #update(work: () => Promise<void>): Promise<void> {
    this.#lastRead = undefined
    try {
      await work()
    } catch (error) {
      this.isStale = true
      throw error
    }
  }
}

/** Returns the table as a script for `nft -f`, with its comments and without elements. */
export function formatTable(table: NftTableSpec): string {
  return formatNft(inTable(table.name, [...formatSets(allSets(table)), table.chains]))
}

/** Tests whether `nft` and the kernel accept a table, and changes nothing. @throws NavstarError `NFT_FAILED` */
export function checkTable(nftables: NftablesApi, table: NftTableSpec): Promise<void> {
  return nftables.check(formatTable({ ...table, name: `${table.name}-trial` }))
}

function inTable(name: string, content: readonly NftText[]): NftText {
  return nft`
    table ${{ text: qualifyTable(name) }} {
      ${content}
    }`
}

function formatSets(sets: NftSets): readonly NftText[] {
  return Object.entries(sets).map(
    ([name, set]) => nft`${set.valueLength ? 'map' : 'set'} ${name} { ${set.declaration} }`,
  )
}

function allSets({ sets }: NftTableSpec): NftSets {
  return { ...FINGERPRINT, ...sets }
}

/** False if the table must be deleted, because the kernel cannot change it in place. */
function isReusable(found: NftTable, declaration: NftTableSpec): boolean {
  const declared = allSets(declaration)
  const fields = [
    'keyType',
    'keyLength',
    'valueLength',
    'isInterval',
    'isDynamic',
    'hasTimeouts',
  ] as const
  const hasLayout = (set: NftTable['sets'][number]) =>
    fields.every((field) => set[field] === (declared[set.name] ?? set)[field])
  return !found.isDormant && found.sets.every(hasLayout)
}

/**
 * Reads the elements of these sets, which must exist. Dynamic sets are omitted, because the rules
 * own their elements.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readElements(
  nftables: NftablesApi,
  structure: { readonly name: string; readonly sets: Readonly<Record<string, NftSetLayout>> },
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

/** Returns the operations that turn the elements `before` into `after`. */
export function planElements(
  { name: table, sets }: NftTableSpec,
  before: NftElements,
  after: NftElements,
): Extract<NftOperation, { readonly keys: Uint8Array }>[] {
  const steps = [
    ['deleteElements', before, after],
    ['addElements', after, before],
  ] as const
  return steps.flatMap(([kind, candidates, unchanged]) =>
    Object.entries(sets).flatMap(([set, setSpec]) => {
      const others = unchanged.get(set)
      const changed = [...(candidates.get(set) ?? [])].filter(
        ([key, value]) => others?.get(key) !== value,
      )
      if (changed.length === 0) return []
      const keys = Buffer.from(changed.map(([key]) => key).join(''), 'hex')
      const values = Buffer.from(changed.map(([, value]) => value).join(''), 'hex')
      return { kind, table, set, setSpec, keys, ...(values.length > 0 && { values }) }
    }),
  )
}

function unpack(spec: NftSetLayout, keys: Uint8Array, values: Uint8Array): NftSetContents {
  const [keyBytes, valueBytes] = [setKeyBytes(spec), spec.valueLength ?? 0]
  const [keyText, valueText] = [keys, values].map((bytes) => Buffer.from(bytes).toString('hex'))
  return new Map(
    Array.from({ length: keys.length / keyBytes }, (_, at) => [
      keyText?.slice(2 * at * keyBytes, 2 * (at + 1) * keyBytes) ?? '',
      valueText?.slice(2 * at * valueBytes, 2 * (at + 1) * valueBytes) ?? '',
    ]),
  )
}
