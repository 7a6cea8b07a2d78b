/**
 * Manages backend selection in nftables. Each service has a table whose entries, called slots,
 * point to its backends. For each new connection, an nftables chain picks one slot.
 *
 * Services share such a chain if they have the same address family, number of slots and selection
 * method. The chain `services` has one rule that jumps to each shared chain. The rules for the
 * chains with the most services come first.
 */
import type { NftOperation } from '../../../kernel/nftables.ts'
import { familyOf, type IpFamily } from '../../../model/ip.ts'
import {
  type Algorithm,
  type Backend,
  compareEndpoints,
  type Service,
  type VipOptionName,
  type VipOptions,
} from '../../../model/vip.ts'
import type { UnsupportedVipOption } from '../dataplane.ts'
import { buildMaglev, buildSlots } from '../slots.ts'
import { findUnsupportedOptions } from '../unsupported-options.ts'
import { dispatchRule, slotChainName } from './rules.ts'
import { buildSlotChain, DISPATCH_CHAIN, NFT_TABLE_NAME } from './ruleset.ts'
import {
  assignRoundRobinCounter,
  formatSelector,
  parseSelector,
  type SlotSelector,
} from './slot-selector.ts'

/**
 * Identifies an nftables chain that picks a backend and DNATs to it. The ID consists of the IP
 * version, the number of entries to pick from and the selection method, as in `4/3` (random) or
 * `6/64-client` (client address hash). Services with the same ID share the chain.
 */
export type SlotChainId = `${IpFamily}/${string}`

export function toSlotChainId(family: IpFamily, selector: SlotSelector): SlotChainId {
  return `${family}/${formatSelector(selector)}`
}

/**
 * Returns the ID of the nftables chain that picks a backend for this service. The list is empty if
 * the service has no active backend.
 */
export function listSlotChains(service: Service): readonly SlotChainId[] {
  const { selector } = buildNftSlots(service)
  return selector.slots === 0 ? [] : [toSlotChainId(familyOf(service.address), selector)]
}

export function isSlotChainId(text: string): text is SlotChainId {
  return /^[46]\//.test(text)
}

function parseSlotClass(text: SlotChainId): {
  family: IpFamily
  selector: SlotSelector
} {
  const selector = parseSelector(text.slice(2))
  if (selector === undefined) throw new Error(`${text} is not a slot class`)
  return { family: text.startsWith('4') ? 4 : 6, selector }
}

/**
 * The maximum number of unused nftables chains for backend selection that are kept for reuse. Each
 * chain works for one specific number of backends, and a service that scales up or down often
 * returns to its former number. Recreating a chain would be slow, because the kernel then walks the
 * whole nftables map of backends.
 */
const RETAINED_CLASSES = 16

/**
 * Tracks which nftables chains for picking a backend exist in the kernel. It returns the operations
 * that create the missing chains and delete the unused ones.
 */
export class SlotChains {
  readonly #countUses: (slotClass: SlotChainId) => number
  #present = new Set<SlotChainId>()

  /** @param countUses returns the number of services that use a backend selection chain */
  constructor(countUses: (slotClass: SlotChainId) => number) {
    this.#countUses = countUses
  }

  /** Replaces the cached list of backend selection chains with those found in the kernel. */
  reset(present: Iterable<SlotChainId>): void {
    this.#present = new Set(present)
  }

  /**
   * Returns nftables operations that create those of the `needed` backend selection chains that do
   * not exist yet. Apply them before adding the services that use the chains.
   */
  prepare(needed: Iterable<SlotChainId>): NftOperation[] {
    const added = [...new Set(needed)].filter((slotClass) => !this.#present.has(slotClass))
    if (added.length === 0) return []
    for (const slotClass of added) this.#present.add(slotClass)
    return [...added.flatMap(chainOperations), ...this.#rewriteDispatch()]
  }

  /**
   * Returns operations that delete the backend selection chains that no service uses. The 16 newest
   * unused chains are kept.
   */
  prune(): NftOperation[] {
    if (this.#present.size <= RETAINED_CLASSES) return []
    const idle = [...this.#present].filter((slotClass) => this.#countUses(slotClass) === 0)
    const unused = idle.slice(0, -RETAINED_CLASSES)
    if (unused.length === 0) return []
    for (const slotClass of unused) this.#present.delete(slotClass)
    return [...this.#rewriteDispatch(), ...unused.flatMap(removalOperations)]
  }

  #rewriteDispatch(): NftOperation[] {
    return planDispatch(
      [...this.#present].sort((left, right) => {
        const byUse = this.#countUses(right) - this.#countUses(left)
        return byUse === 0 ? left.localeCompare(right, 'en', { numeric: true }) : byUse
      }),
    )
  }
}

/**
 * Returns operations that rewrite the nftables chain `services`, with one rule that jumps to each
 * backend selection chain.
 */
export function planDispatch(classes: readonly SlotChainId[]): NftOperation[] {
  const object = { table: NFT_TABLE_NAME, chain: DISPATCH_CHAIN }
  const rules = classes.map((slotClass): NftOperation => {
    const { family, selector } = parseSlotClass(slotClass)
    return { kind: 'addRule', ...object, expressions: dispatchRule(family, selector) }
  })
  return [{ kind: 'flushChain', ...object }, ...rules]
}

function chainOperations(slotClass: SlotChainId): NftOperation[] {
  const { family, selector } = parseSlotClass(slotClass)
  const { name: chain, rules } = buildSlotChain(family, selector)
  const object = { table: NFT_TABLE_NAME, chain }
  return [
    { kind: 'addChain', ...object },
    { kind: 'flushChain', ...object },
    ...rules.map((expressions): NftOperation => ({ kind: 'addRule', ...object, expressions })),
  ]
}

function removalOperations(slotClass: SlotChainId): NftOperation[] {
  const { family, selector } = parseSlotClass(slotClass)
  const object = { table: NFT_TABLE_NAME, chain: slotChainName(family, selector) }
  return [
    { kind: 'flushChain', ...object },
    { kind: 'deleteChain', ...object },
  ]
}

/** A service's backend selection table, and the method by which a connection picks an entry. */
export interface NftSlots {
  readonly selector: SlotSelector
  /**
   * The backends from which a new connection picks one; a backend may be repeated to weight it. The
   * order matters if the index is a hash of the client address.
   */
  readonly slots: readonly Backend[]
}

const ALGORITHMS: readonly Algorithm[] = ['random', 'rr', 'maglev']
const OPTION_NAMES: readonly VipOptionName[] = ['affinitySeconds', 'drain', 'retrySeconds']

/** For each VIP option that nftables cannot implement, the explanation shown to operators. */
const REASONS: Readonly<Partial<Record<VipOptionName, string>>> = {
  algorithm: 'nf_tables tracks neither open connections nor latency per backend',
}

/**
 * Builds the list of backends from which nftables picks one for each new connection, and chooses
 * how it picks. For session affinity and the `maglev` algorithm, the list is a Maglev consistent
 * hashing table that is indexed by a hash of the client address.
 */
export function buildNftSlots(service: Service): NftSlots {
  const { backends, options: { algorithm, affinitySeconds = 0 } = {} } = service
  const active = backends.filter(({ weight }) => weight > 0)
  if (active.length > 1 && (affinitySeconds > 0 || algorithm === 'maglev')) {
    // Sort the backends, so that every node builds the same Maglev table.
    const slots = buildMaglev(active.toSorted(compareEndpoints))
    return { slots, selector: { slots: slots.length, method: 'client' } }
  }
  const slots = buildSlots(active)
  // With a single backend, round-robin is pointless, so no nftables counter is used.
  const isRoundRobin = active.length > 1 && algorithm === 'rr'
  return {
    slots,
    selector: {
      slots: slots.length,
      method: isRoundRobin ? assignRoundRobinCounter(service) : 'random',
    },
  }
}

/** Returns the VIP options that the nftables dataplane ignores. */
export function findUnsupportedByNft(
  options: VipOptions | undefined,
): readonly UnsupportedVipOption[] {
  const found = findUnsupportedOptions(options, {
    algorithms: ALGORITHMS,
    optionNames: OPTION_NAMES,
  })
  const explained = found.map(({ name, reason }) => ({ name, reason: REASONS[name] ?? reason }))
  const { algorithm = 'random', affinitySeconds = 0 } = options ?? {}
  const isOverridden = algorithm === 'rr' && affinitySeconds > 0
  if (!isOverridden) return explained
  return [
    ...explained,
    { name: 'algorithm', reason: 'with affinity, the client’s address selects the backend' },
  ]
}
