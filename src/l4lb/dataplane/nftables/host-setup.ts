/**
 * Checks the parts of the nftables dataplane that all services share, and plans their repair. These
 * are the chains, rules and sets of the nftables table, the elements of the `hairpin` set, and the
 * routes to VIPs.
 *
 * Each VIP range needs a route, because the kernel routes a locally generated packet and picks its
 * source address before DNAT. The routes point to the interface that has the node IP. A packet to a
 * VIP that is not DNATed is rejected before it leaves the host.
 */
import { toCanonicalJson } from '../../../base/table.ts'
import type {
  NftablesApi,
  NftExpression,
  NftOperation,
  NftSetSpec,
  NftTable,
} from '../../../kernel/nftables.ts'
import type { NftChain } from '../../../kernel/nftables-expr.ts'
import type {
  Link,
  LinkAddress,
  Route,
  RouteOperation,
  RtnetlinkApi,
} from '../../../kernel/routes.ts'
import { type Cidr, formatCidr } from '../../../model/cidr.ts'
import { familyOf, type Ip } from '../../../model/ip.ts'
import { readUint32 } from '../slots.ts'
import {
  buildAddElementsOperation,
  buildDeleteElementsOperation,
  concatBytes,
  encodeHairpinSetKey,
} from './entries.ts'
import { buildVipDispatchRule } from './rules.ts'
import {
  buildBackendSelectionChain,
  buildNftSetDefinitions,
  buildStaticChains,
  NFT_TABLE_NAME,
  SET_ELEMENT_BYTE_LENGTHS,
  VIP_DISPATCH_CHAIN_NAME,
} from './ruleset.ts'
import {
  type BackendSelectionChainId,
  formatBackendSelectionChainId,
  planVipDispatchChainRewrite,
} from './slot-chains.ts'
import { parseBackendSelectionSettings } from './slot-selector.ts'

/**
 * The differences between navstar's nftables table in the kernel and the expected chains, rules and
 * sets, with the operations that fix them.
 */
export interface NftTableRepairPlan {
  readonly defects: readonly string[]
  /** The nftables operations that fix all defects. They are applied as one transaction. */
  readonly repairs: readonly NftOperation[]
  /**
   * The ids of the backend selection chains that are intact in the kernel. Such an nftables chain
   * picks a backend and DNATs to it. It counts as intact only if the rule that jumps to it is
   * correct too.
   */
  readonly classes: ReadonlySet<BackendSelectionChainId>
  /**
   * The names of the nftables sets that already exist in the kernel and that the repair leaves
   * untouched. Every other set is created empty.
   */
  readonly sets: ReadonlySet<string>
}

/** The names of all sets in table `navstar`. */
export const NFT_SET_NAMES: ReadonlySet<string> = new Set(
  buildNftSetDefinitions().map(({ name }) => name),
)

const SLOT_CHAIN = /^slots([46])-(.+)$/

/**
 * Compares the nftables table in the kernel with the expected chains, rules and sets.
 *
 * A set of the wrong type cannot be repaired in place, so the whole table is recreated in that
 * case.
 */
export function inspectNftTable(
  table: NftTable | undefined,
  ranges: readonly Cidr[],
): NftTableRepairPlan {
  const mistyped = buildNftSetDefinitions().filter(({ name, spec }) => {
    const found = table?.sets.find((set) => set.name === name)
    return found !== undefined && !isSameSetType(found, spec)
  })
  if (table === undefined || table.isDormant || mistyped.length > 0)
    return planNftTableRecreation(table, ranges)
  const defects: string[] = []
  const repairs: NftOperation[] = []
  const hasServices = table.chains.some(({ name }) => name === VIP_DISPATCH_CHAIN_NAME)
  if (!hasServices)
    repairs.push({ kind: 'addChain', table: NFT_TABLE_NAME, chain: VIP_DISPATCH_CHAIN_NAME })
  for (const { name, spec } of buildNftSetDefinitions()) {
    if (table.sets.some((set) => set.name === name)) continue
    defects.push(`set ${name} is missing`)
    repairs.push({ kind: 'addSet', table: NFT_TABLE_NAME, set: name, setSpec: spec })
  }
  for (const chain of buildStaticChains(ranges)) {
    const defect = chainDefect(table, chain)
    if (defect === undefined) continue
    defects.push(defect)
    repairs.push(...repairChain(table, chain))
  }
  const classes = intactClasses(table)
  if (!hasOnlyDispatch(table, classes)) {
    defects.push(`rules of chain ${VIP_DISPATCH_CHAIN_NAME} differ`)
    repairs.push(...planVipDispatchChainRewrite([...classes]))
  }
  for (const { name } of table.sets.filter((set) => !NFT_SET_NAMES.has(set.name))) {
    defects.push(`set ${name} is not needed`)
    repairs.push({ kind: 'deleteSet', table: NFT_TABLE_NAME, set: name })
  }
  return { defects, repairs, classes, sets: new Set(table.sets.map(({ name }) => name)) }
}

/**
 * Returns the operations that delete navstar's nftables table, if it exists, and create it again
 * from scratch.
 */
export function planNftTableRecreation(
  table: NftTable | undefined,
  ranges: readonly Cidr[],
): NftTableRepairPlan {
  const remove: NftOperation[] = table ? [{ kind: 'deleteTable', table: NFT_TABLE_NAME }] : []
  const sets = buildNftSetDefinitions().map(
    ({ name, spec }): NftOperation => ({
      kind: 'addSet',
      table: NFT_TABLE_NAME,
      set: name,
      setSpec: spec,
    }),
  )
  const chains = buildStaticChains(ranges)
  return {
    defects: [table ? 'the table must be recreated' : 'the table is missing'],
    repairs: [
      ...remove,
      { kind: 'addTable', table: NFT_TABLE_NAME },
      ...sets,
      { kind: 'addChain', table: NFT_TABLE_NAME, chain: VIP_DISPATCH_CHAIN_NAME },
      ...chains.map(addChain),
      ...chains.flatMap(addRules),
    ],
    classes: new Set(),
    sets: new Set(),
  }
}

function chainDefect(table: NftTable, chain: NftChain): string | undefined {
  const found = table.chains.find(({ name }) => name === chain.name)
  if (found === undefined) return `chain ${chain.name} is missing`
  if (toCanonicalJson(found.hook) !== toCanonicalJson(chain.hook))
    return `chain ${chain.name} has the wrong hook`
  return hasRules(table, chain) ? undefined : `rules of chain ${chain.name} differ`
}

function hasRules(table: NftTable, chain: NftChain): boolean {
  const found = table.rules.filter((rule) => rule.chain === chain.name)
  return (
    found.length === chain.rules.length &&
    chain.rules.every((rule, index) => isSameRule(found[index]?.expressions ?? [], rule))
  )
}

function isSameRule(left: readonly NftExpression[], right: readonly NftExpression[]): boolean {
  return toCanonicalJson(left) === toCanonicalJson(right)
}

function repairChain(table: NftTable, chain: NftChain): NftOperation[] {
  const found = table.chains.find(({ name }) => name === chain.name)
  const name = { table: NFT_TABLE_NAME, chain: chain.name }
  const hasWrongHook =
    found !== undefined && toCanonicalJson(found.hook) !== toCanonicalJson(chain.hook)
  const clear: NftOperation[] = found === undefined ? [] : [{ kind: 'flushChain', ...name }]
  if (hasWrongHook) clear.push({ kind: 'deleteChain', ...name })
  const add = found === undefined || hasWrongHook ? [addChain(chain)] : []
  return [...clear, ...add, ...addRules(chain)]
}

function addChain({ name, hook }: NftChain): NftOperation {
  return { kind: 'addChain', table: NFT_TABLE_NAME, chain: name, ...(hook && { hook }) }
}

function addRules({ name, rules }: NftChain): NftOperation[] {
  return rules.map((expressions) => ({
    kind: 'addRule',
    table: NFT_TABLE_NAME,
    chain: name,
    expressions,
  }))
}

/**
 * Returns the intact backend selection chains, the nftables chains that pick a backend and DNAT to
 * it. A chain is intact if it has the expected rules and exactly one correct rule jumps to it.
 */
function intactClasses(table: NftTable): Set<BackendSelectionChainId> {
  const dispatch = table.rules.filter(({ chain }) => chain === VIP_DISPATCH_CHAIN_NAME)
  const intact = table.chains.flatMap(({ name }): BackendSelectionChainId[] => {
    const [, version, text = ''] = SLOT_CHAIN.exec(name) ?? []
    const selector = parseBackendSelectionSettings(text)
    if (selector === undefined) return []
    const family = version === '4' ? 4 : 6
    const slotClass = formatBackendSelectionChainId(family, selector)
    const rule = buildVipDispatchRule(family, selector)
    const isDispatched =
      dispatch.filter(({ expressions }) => isSameRule(expressions, rule)).length === 1
    return isDispatched && hasRules(table, buildBackendSelectionChain(family, selector))
      ? [slotClass]
      : []
  })
  return new Set(intact)
}

function hasOnlyDispatch(table: NftTable, classes: ReadonlySet<BackendSelectionChainId>): boolean {
  const count = table.rules.filter(({ chain }) => chain === VIP_DISPATCH_CHAIN_NAME).length
  return count === classes.size && table.chains.some(({ name }) => name === VIP_DISPATCH_CHAIN_NAME)
}

function isSameSetType(found: NftSetSpec, spec: NftSetSpec): boolean {
  return (
    found.keyLength === spec.keyLength &&
    (found.valueLength ?? 0) === (spec.valueLength ?? 0) &&
    Boolean(found.isMap) === Boolean(spec.isMap) &&
    Boolean(found.isDynamic) === Boolean(spec.isDynamic)
  )
}

/**
 * Reads the interface indexes in the nftables set `hairpin`. Each element is a pair of equal input
 * and output interfaces, such as (3, 3). A rule uses the set to match packets that leave through
 * the interface on which they arrived.
 */
export async function readHairpinSetInterfaceIndexes(
  nftables: NftablesApi,
  { sets }: { readonly sets: ReadonlySet<string> },
): Promise<Set<number>> {
  if (!sets.has('hairpin')) return new Set()
  const { hairpinKey: keyLength } = SET_ELEMENT_BYTE_LENGTHS
  const request = { table: NFT_TABLE_NAME, set: 'hairpin', keyLength, valueLength: 0 }
  const { keys } = await nftables.elements(request)
  const indexes = new Set<number>()
  for (let offset = 0; offset < keys.length; offset += keyLength) {
    indexes.add(readUint32(keys, offset))
  }
  return indexes
}

/**
 * Plans the changes that give the nftables set `hairpin` one element per non-loopback interface.
 * The set matches packets that leave on the interface on which they arrived.
 */
export function planHairpinSetUpdate(
  links: readonly Link[],
  existing: ReadonlySet<number>,
): { defects: string[]; repairs: NftOperation[] } {
  const wanted = new Set(links.filter(({ isLoopback }) => !isLoopback).map(({ index }) => index))
  const missing = [...wanted].filter((index) => !existing.has(index))
  const stale = [...existing].filter((index) => !wanted.has(index))
  const repairs: NftOperation[] = []
  if (stale.length > 0)
    repairs.push(
      buildDeleteElementsOperation('hairpin', concatBytes(stale.map(encodeHairpinSetKey))),
    )
  if (missing.length > 0) {
    repairs.push(
      buildAddElementsOperation('hairpin', { keys: concatBytes(missing.map(encodeHairpinSetKey)) }),
    )
  }
  const count = missing.length + stale.length
  return { repairs, defects: count > 0 ? [`set hairpin differs for ${count} links`] : [] }
}

/**
 * The route protocol number (`proto` in `ip route`) of the nftables dataplane's routes. See
 * `/etc/iproute2/rt_protos` for the numbers that other software uses.
 */
export const NFTABLES_ROUTE_PROTOCOL = 117

const MAIN_TABLE = 254
const TYPE_UNICAST = 1
const SCOPE_LINK = 253
const SCOPE_UNIVERSE = 0

/** The defects in the VIP routes, and the operations that repair them. */
export interface VipRouteRepairPlan {
  readonly defects: readonly string[]
  readonly operations: readonly RouteOperation[]
}

/**
 * Reads the kernel's routes and computes the changes that the VIP ranges need. No changes are
 * returned until the node IP is known.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function inspectVipRoutes(
  tables: Pick<RtnetlinkApi, 'addresses' | 'routes'>,
  ranges: readonly Cidr[],
  nodeIp: Ip | undefined,
): Promise<VipRouteRepairPlan> {
  if (nodeIp === undefined) return { defects: [], operations: [] }
  const desired = buildVipRangeRoutes(ranges, await tables.addresses(), nodeIp)
  return planVipRouteRepairs(desired, await tables.routes())
}

/**
 * Returns one route for each VIP range, through the interface that has this node's IP. A range is
 * skipped if that interface has no address of the range's family.
 */
export function buildVipRangeRoutes(
  ranges: readonly Cidr[],
  addresses: readonly LinkAddress[],
  nodeIp: Ip,
): Route[] {
  return ranges.flatMap((range): Route[] => {
    const family = familyOf(range.base)
    const source = findSourceAddress(family, addresses, nodeIp)
    if (source === undefined) return []
    return [
      {
        destination: formatCidr(range),
        linkIndex: source.linkIndex,
        preferredSource: source.address,
        table: MAIN_TABLE,
        protocol: NFTABLES_ROUTE_PROTOCOL,
        scope: family === 4 ? SCOPE_LINK : SCOPE_UNIVERSE,
        type: TYPE_UNICAST,
      },
    ]
  })
}

/**
 * Compares the desired routes with navstar's routes in the kernel. Third-party routes are never
 * changed. If one already covers exactly the same VIP range, navstar does not add its own.
 */
export function planVipRouteRepairs(
  desired: readonly Route[],
  observed: readonly Route[],
): VipRouteRepairPlan {
  const ours = observed.filter(({ protocol }) => protocol === NFTABLES_ROUTE_PROTOCOL)
  const foreign = observed.filter(({ protocol }) => protocol !== NFTABLES_ROUTE_PROTOCOL)
  const missing = desired.filter(
    (route) =>
      !ours.some((existing) => isSameRoute(existing, route)) &&
      !foreign.some(
        (existing) => hasSameDestination(existing, route) && existing.type === route.type,
      ),
  )
  const stale = ours.filter((existing) => !desired.some((route) => isSameRoute(existing, route)))
  return {
    defects: [
      ...missing.map(({ destination }) => `route ${destination} is missing`),
      ...stale.map(({ destination }) => `route ${destination} differs from the desired state`),
    ],
    operations: [
      ...stale.map((route) => ({ kind: 'deleteRoute', route }) as const),
      ...missing.map((route) => ({ kind: 'addRoute', route }) as const),
    ],
  }
}

/**
 * Returns the preferred source address for routes to VIPs. It is this node's IP if that has the
 * requested address family. Otherwise it is the first global address of that family on the same
 * interface.
 */
function findSourceAddress(
  family: 4 | 6,
  addresses: readonly LinkAddress[],
  nodeIp: Ip,
): LinkAddress | undefined {
  const own = addresses.find(({ address }) => address === nodeIp)
  if (own === undefined || familyOf(nodeIp) === family) return own
  return addresses.find(
    ({ address, linkIndex, scope }) =>
      linkIndex === own.linkIndex && scope === SCOPE_UNIVERSE && familyOf(address) === family,
  )
}

function hasSameDestination(left: Route, right: Route): boolean {
  return left.destination === right.destination && left.table === right.table
}

function isSameRoute(left: Route, right: Route): boolean {
  return (
    hasSameDestination(left, right) &&
    left.linkIndex === right.linkIndex &&
    left.preferredSource === right.preferredSource &&
    left.type === right.type
  )
}
