/** What the reconcile loop of policy does in each round. */
import { type NavstarError, toNavstarError } from '../../base/error.ts'
import type { Reconciled } from '../../base/reconcile.ts'
import type { ConntrackFlow } from '../../kernel/conntrack.ts'
import {
  type HeldTable,
  planTable,
  readHeldTable,
  type TableElements,
} from '../../kernel/declared-table.ts'
import type { Namespace } from '../../kernel/namespace.ts'
import type { NftOperation } from '../../kernel/nftables.ts'
import { assertApplied } from '../../kernel/operation.ts'
import type { Link } from '../../kernel/routes.ts'
import type { Ip } from '../../model/ip.ts'
import { policyElements } from './elements.ts'
import { endedFlows, withEnded } from './ended-flows.ts'
import { factsOf, type PolicyFacts, type PolicyInputs } from './facts.ts'
import { policyStructure } from './ruleset.ts'
import { desiredSettings, type WrongSetting, wrongSettings } from './settings.ts'

/** One step that is due. */
export type PolicyOperation =
  | {
      readonly kind: 'table'
      readonly defects: readonly string[]
      readonly operations: readonly NftOperation[]
      /** What the sets hold then; undefined: there is no table. */
      readonly elements: TableElements | undefined
    }
  | { readonly kind: 'setting'; readonly setting: WrongSetting }
  | { readonly kind: 'endFlows'; readonly flows: readonly ConntrackFlow[] }

const STRUCTURE = policyStructure()
const NOTHING: HeldTable = { exists: false, isWhole: false, elements: new Map() }

const SETTINGS_INTERVAL_MS = 600

/** RTPROT_RA. **Source:** linux/rtnetlink.h */
const PROTOCOL_ROUTER_ADVERTISEMENT = 9

/** The table, the settings and the flows that are to end. */
export class PolicyTarget implements Reconciled<PolicyOperation> {
  readonly #kernel: Namespace
  readonly #inputs: PolicyInputs
  readonly #onSetting: () => void
  #poll: { readonly wanted: string; readonly end: () => void } | undefined
  #held: HeldTable = NOTHING
  /** Whether the table must be read; the rest is little and read each time. */
  #isTableStale = true
  #generation = -1
  #hostAddresses: readonly Ip[] | undefined
  #links: readonly Link[] = []
  #advertised: ReadonlySet<number> = new Set()
  #wrongSettings: readonly WrongSetting[] = []
  #facts: PolicyFacts | undefined
  /** What the facts were made of. */
  #sources: readonly unknown[] = []
  /** For these the table needed no change; an observation makes new facts. A plan follows each audit. */
  #settled: PolicyFacts | undefined

  /** @param onSetting is called while a setting is not as wanted */
  constructor(kernel: Namespace, inputs: PolicyInputs, onSetting: () => void) {
    this.#onSetting = onSetting
    this.#kernel = kernel
    this.#inputs = inputs
  }

  /** What is wanted now; undefined: not all is known yet, and nothing may change. */
  get facts(): PolicyFacts | undefined {
    const { networks, blocks, attachments, peers } = this.#inputs
    const snapshots = [networks, blocks, attachments, peers].map(({ snapshot }) => snapshot)
    const sources = [...snapshots, this.#hostAddresses]
    if (sources.some((source, index) => source !== this.#sources[index])) {
      this.#sources = sources
      this.#facts = this.#hostAddresses && factsOf(this.#inputs, this.#hostAddresses)
    }
    return this.#facts
  }

  /** Someone else changed the table, or may have. */
  touchTable(): void {
    this.#isTableStale = true
  }

  async observe(): Promise<void> {
    const { nftables, routes } = this.#kernel
    if (this.#isTableStale) {
      this.#generation = await nftables.generation() // before the rest: a change meanwhile is seen later
      this.#held = await readHeldTable(nftables, STRUCTURE)
      this.#isTableStale = false
    }
    this.#links = await routes.links()
    this.#hostAddresses = (await routes.addresses()).map(({ address }) => address)
    const learned = await routes.routes(PROTOCOL_ROUTER_ADVERTISEMENT)
    this.#advertised = new Set(learned.flatMap(({ linkIndex }) => linkIndex ?? []))
    await this.#readSettings()
  }

  plan(): readonly PolicyOperation[] {
    const { facts } = this
    if (facts === undefined) return []
    const settings = this.#wrongSettings.map((setting) => ({ kind: 'setting', setting }) as const)
    if (facts === this.#settled) return settings
    const held = this.#held.elements
    // Without networks the host need not track connections.
    const isNeeded = facts.networks.length > 0
    const elements = isNeeded ? withEnded(policyElements(facts, held), held) : undefined
    const { defects, operations } = planTable(STRUCTURE, elements, this.#held)
    const flows = endedFlows(elements ?? new Map())
    if (operations.length === 0 && flows.length === 0) this.#settled = facts
    return [
      ...(operations.length > 0 ? [{ kind: 'table', defects, operations, elements } as const] : []),
      ...settings,
      ...(flows.length > 0 ? [{ kind: 'endFlows', flows } as const] : []),
    ]
  }

  async apply(operations: readonly PolicyOperation[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    for (const operation of operations) {
      try {
        await this.#run(operation)
      } catch (error) {
        errors.push(toNavstarError(error, `change ${operation.kind} of overlay networks`))
        this.#isTableStale = true
        // What follows relies on it: 127.0.0.1 is guarded before it is routed.
        if (operation.kind === 'table') break
      }
    }
    return errors
  }

  /** Links and addresses are watched. */
  async audit(): Promise<boolean> {
    if (this.#generation !== (await this.#kernel.nftables.generation())) {
      this.#isTableStale = true
      await this.observe()
      return this.plan().length === 0
    }
    await this.#readSettings()
    return this.#wrongSettings.length === 0
  }

  async #run(operation: PolicyOperation): Promise<void> {
    const { sysctls, conntrack } = this.#kernel
    switch (operation.kind) {
      case 'table': {
        await this.#commit(operation.operations, operation.elements)
        return
      }
      case 'setting': {
        const { name, value } = operation.setting
        await sysctls.write(name, value)
        this.#wrongSettings = this.#wrongSettings.filter((each) => each.name !== name)
        return
      }
      case 'endFlows': {
        await conntrack.delete(operation.flows)
        const elements = new Map(
          [...this.#held.elements].filter(([set]) => !set.startsWith('ended')),
        )
        await this.#commit(planTable(STRUCTURE, elements, this.#held).operations, elements)
        return
      }
      default:
        operation satisfies never
    }
  }

  async #commit(
    operations: readonly NftOperation[],
    elements: TableElements | undefined,
  ): Promise<void> {
    const results = await this.#kernel.nftables.transaction(operations)
    assertApplied(`change table ${STRUCTURE.name}`, results)
    this.#held = elements ? { exists: true, isWhole: true, elements } : NOTHING
  }

  async #readSettings(): Promise<void> {
    const { facts } = this
    const desired = facts ? desiredSettings(facts.networks, this.#links, this.#advertised) : []
    this.#wrongSettings = await wrongSettings(this.#kernel.sysctls, desired)
    await this.#pollSettings(Object.fromEntries(desired.map(({ name, value }) => [name, value])))
  }

  /** The kernel does not report changes of most settings. */
  async #pollSettings(settings: Readonly<Record<string, string>>): Promise<void> {
    const wanted = JSON.stringify(settings)
    if (wanted === (this.#poll?.wanted ?? '{}')) return
    this.#poll?.end()
    this.#poll = undefined
    if (wanted === '{}') return
    const poll = { intervalMs: SETTINGS_INTERVAL_MS, listener: this.#onSetting }
    this.#poll = { wanted, end: await this.#kernel.pollSettings(settings, poll) }
  }
}
