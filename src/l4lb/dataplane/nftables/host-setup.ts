/**
 * Checks the parts of the nftables dataplane that all services share, and plans their repair. These
 * are the chains, rules and sets of the nftables table, the sets that describe the host's
 * links, and the routes to VIPs.
 *
 * Each VIP range needs a route, because the kernel routes a locally generated packet and picks its
 * source address before DNAT. The routes point to the interface that has the node IP. A packet to a
 * VIP that is not DNATed is rejected before it leaves the host. A VIP outside the ranges gets a route
 * only if the host has none to it, because the address's other ports may belong to a real machine.
 */

import { canonicalJson } from '../../../base/table.ts'
import type {
  NftablesApi,
  NftExpression,
  NftOperation,
  NftSetSpec,
  NftTable,
} from '../../../kernel/nftables.ts'
import type { NftChain } from '../../../kernel/nftables-expr.ts'
import { diffNftTable, type NftTableDiff, readElements } from '../../../kernel/nftables-table.ts'
import type { Route, RouteOperation } from '../../../kernel/routes.ts'
import { SCOPE_LINK } from '../../../kernel/routes.ts'
import {
  type Cidr,
  cidrContains,
  formatCidr,
  parseCidr,
  toHostPrefix,
} from '../../../model/cidr.ts'
import { familyOf, type Ip } from '../../../model/ip.ts'
import {
  buildReturnPathElements,
  findVipSource,
  type HostTopology,
  RETURN_SETS,
} from '../return-path.ts'
import { dispatchRule } from './rules.ts'
import {
  buildSets,
  buildSlotChain,
  buildStaticChains,
  DISPATCH_CHAIN,
  NFT_TABLE_NAME,
  REFUSAL_CHAINS,
} from './ruleset.ts'
import { planDispatch, type SlotChainId, toSlotChainId } from './slot-chains.ts'
import { parseSelector } from './slot-selector.ts'

/**
 * The differences between navstar's nftables table in the kernel and the expected chains, rules and
 * sets, with the operations that fix them.
 */
export interface NftRepairPlan {
  readonly defects: readonly string[]
  /** The nftables operations that fix all defects. They are applied as one transaction. */
  readonly repairs: readonly NftOperation[]
  /** The operations that complete the repair once the services have been written. */
  readonly finalRepairs?: readonly NftOperation[]
  /**
   * The ids of the backend selection chains that are intact in the kernel. Such an nftables chain
   * picks a backend and DNATs to it. It counts as intact only if the rule that jumps to it is
   * correct too.
   */
  readonly classes: ReadonlySet<SlotChainId>
  /**
   * The names of the nftables sets that already exist in the kernel and that the repair leaves
   * untouched. Every other set is created empty.
   */
  readonly sets: ReadonlySet<string>
}

/** The names of all sets in table `navstar`. */
export const NFT_SET_NAMES: ReadonlySet<string> = new Set(buildSets().map(({ name }) => name))

const SLOT_CHAIN = /^slots([46])-(.+)$/

/**
 * Compares the nftables table in the kernel with the expected chains, rules and sets.
 *
 * The whole table is recreated if a set has the wrong type, which cannot be repaired in place, or if
 * the table has an unknown base chain.
 */
export function inspectNftTable(
  table: NftTable | undefined,
  ranges: readonly Cidr[],
): NftRepairPlan {
  const mistyped = buildSets().filter(({ name, spec }) => {
    const found = table?.sets.find((set) => set.name === name)
    return found !== undefined && !isSameSetType(found, spec)
  })
  const staticChains = buildStaticChains(ranges)
  const hasUnknownBaseChain = table?.chains.some(
    ({ name, hook }) => hook !== undefined && !staticChains.some((chain) => chain.name === name),
  )
  if (table === undefined || table.isDormant || mistyped.length > 0 || hasUnknownBaseChain)
    return planNftTableRecreation(table, ranges)
  const defects: string[] = []
  const repairs: NftOperation[] = []
  const hasServices = table.chains.some(({ name }) => name === DISPATCH_CHAIN)
  if (!hasServices) repairs.push({ kind: 'addChain', table: NFT_TABLE_NAME, chain: DISPATCH_CHAIN })
  for (const { name, spec } of buildSets()) {
    if (table.sets.some((set) => set.name === name)) continue
    defects.push(`set ${name} is missing`)
    repairs.push({ kind: 'addSet', table: NFT_TABLE_NAME, set: name, setSpec: spec })
  }
  for (const chain of staticChains) {
    const defect = chainDefect(table, chain)
    if (defect === undefined) continue
    defects.push(defect)
    repairs.push(...repairChain(table, chain))
  }
  const classes = intactClasses(table)
  if (!hasOnlyDispatch(table, classes)) {
    defects.push(`rules of chain ${DISPATCH_CHAIN} differ`)
    repairs.push(...planDispatch([...classes]))
  }
  for (const { name } of table.sets.filter((set) => !NFT_SET_NAMES.has(set.name))) {
    defects.push(`set ${name} is not needed`)
    repairs.push({ kind: 'deleteSet', table: NFT_TABLE_NAME, set: name })
  }
  return { defects, repairs, classes, sets: new Set(table.sets.map(({ name }) => name)) }
}

/**
 * Returns the operations that delete navstar's nftables table, if it exists, and create it again
 * from scratch. Until it has its services, the new table drops the packets that it would refuse, so
 * that clients retransmit them.
 */
export function planNftTableRecreation(
  table: NftTable | undefined,
  ranges: readonly Cidr[],
): NftRepairPlan {
  const remove: NftOperation[] = table ? [{ kind: 'deleteTable', table: NFT_TABLE_NAME }] : []
  const sets = buildSets().map(
    ({ name, spec }): NftOperation => ({
      kind: 'addSet',
      table: NFT_TABLE_NAME,
      set: name,
      setSpec: spec,
    }),
  )
  const chains = buildStaticChains(ranges)
  const isRefusal = ({ name }: NftChain) => REFUSAL_CHAINS.includes(name)
  const drop: NftExpression = { expr: 'verdict', code: 'drop' }
  return {
    defects: [table ? 'the table must be recreated' : 'the table is missing'],
    repairs: [
      ...remove,
      { kind: 'addTable', table: NFT_TABLE_NAME },
      ...sets,
      { kind: 'addChain', table: NFT_TABLE_NAME, chain: DISPATCH_CHAIN },
      ...chains.map(addChain),
      ...chains.flatMap((chain) =>
        addRules(isRefusal(chain) ? { ...chain, rules: [[drop]] } : chain),
      ),
    ],
    finalRepairs: chains
      .filter(isRefusal)
      .flatMap((chain) => [
        { kind: 'flushChain', table: NFT_TABLE_NAME, chain: chain.name },
        ...addRules(chain),
      ]),
    classes: new Set(),
    sets: new Set(),
  }
}

function chainDefect(table: NftTable, chain: NftChain): string | undefined {
  const found = table.chains.find(({ name }) => name === chain.name)
  if (found === undefined) return `chain ${chain.name} is missing`
  if (canonicalJson(found.hook) !== canonicalJson(chain.hook))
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
  return canonicalJson(left) === canonicalJson(right)
}

function repairChain(table: NftTable, chain: NftChain): NftOperation[] {
  const found = table.chains.find(({ name }) => name === chain.name)
  const name = { table: NFT_TABLE_NAME, chain: chain.name }
  const hasWrongHook =
    found !== undefined && canonicalJson(found.hook) !== canonicalJson(chain.hook)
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
function intactClasses(table: NftTable): Set<SlotChainId> {
  const dispatch = table.rules.filter(({ chain }) => chain === DISPATCH_CHAIN)
  const intact = table.chains.flatMap(({ name }): SlotChainId[] => {
    const [, version, text = ''] = SLOT_CHAIN.exec(name) ?? []
    const selector = parseSelector(text)
    if (selector === undefined) return []
    const family = version === '4' ? 4 : 6
    const slotClass = toSlotChainId(family, selector)
    const rule = dispatchRule(family, selector)
    const isDispatched =
      dispatch.filter(({ expressions }) => isSameRule(expressions, rule)).length === 1
    return isDispatched && hasRules(table, buildSlotChain(family, selector)) ? [slotClass] : []
  })
  return new Set(intact)
}

function hasOnlyDispatch(table: NftTable, classes: ReadonlySet<SlotChainId>): boolean {
  const count = table.rules.filter(({ chain }) => chain === DISPATCH_CHAIN).length
  return count === classes.size && table.chains.some(({ name }) => name === DISPATCH_CHAIN)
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
 * Plans the changes to the sets that describe the host's links and addresses.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function planReturnPath(
  nftables: NftablesApi,
  { sets: existing }: Pick<NftRepairPlan, 'sets'>,
  host: HostTopology,
): Promise<NftTableDiff> {
  const readable = Object.entries(RETURN_SETS).filter(([name]) => existing.has(name))
  const sets = Object.fromEntries(readable)
  const elements = await readElements(nftables, { name: NFT_TABLE_NAME, sets })
  return diffNftTable(
    { name: NFT_TABLE_NAME, sets: RETURN_SETS, chains: [] },
    buildReturnPathElements(host),
    { exists: true, isIntact: true, elements },
  )
}

/**
 * The route protocol number (`proto` in `ip route`) of the nftables dataplane's routes. See
 * `/etc/iproute2/rt_protos` for the numbers that other software uses.
 */
export const NFTABLES_ROUTE_PROTOCOL = 117

const MAIN_TABLE = 254
const TYPE_UNICAST = 1
const SCOPE_UNIVERSE = 0

/** The defects in the VIP routes, and the operations that repair them. */
export interface VipRoutePlan {
  readonly defects: readonly string[]
  readonly operations: readonly RouteOperation[]
}

/**
 * Returns a test for the VIPs to which the main table has no usable route, so that `connect()` would
 * fail before DNAT. Returns undefined if default routes cover every IP version that the host has.
 */
export function createUnroutedVipTest(
  ranges: readonly Cidr[],
  host: HostTopology,
): ((vip: Ip) => boolean) | undefined {
  const main = host.routes.filter(({ table }) => table === MAIN_TABLE)
  const families = ([4, 6] as const).filter((family) => {
    const own = main.filter(({ destination }) => destination.includes(':') === (family === 6))
    const isCovered =
      own.some(({ destination }) => destination.endsWith('/0')) &&
      own.every(({ type }) => type === TYPE_UNICAST)
    return !isCovered && findVipSource(family, host) !== undefined
  })
  if (families.length === 0) return undefined
  const routes = main
    .flatMap(({ destination, type, priority = 0 }) => {
      const cidr = parseCidr(destination)
      return cidr === undefined ? [] : [{ cidr, type, priority }]
    })
    .sort((a, b) => b.cidr.prefixLength - a.cidr.prefixLength || a.priority - b.priority)
  return (vip) => {
    if (!families.includes(familyOf(vip)) || ranges.some((range) => cidrContains(range, vip)))
      return false
    const best = routes.find(({ cidr }) => cidrContains(cidr, vip))
    // An operator's reject route for exactly this address cannot be overridden.
    const isExact = best?.cidr.prefixLength === toHostPrefix(vip).prefixLength
    return best?.type !== TYPE_UNICAST && !isExact
  }
}

/**
 * Returns one route for each of these prefixes. A prefix is skipped if the host has no address of
 * its IP version.
 */
export function buildVipRangeRoutes(ranges: readonly Cidr[], host: HostTopology): Route[] {
  const sources = { 4: findVipSource(4, host), 6: findVipSource(6, host) }
  return ranges.flatMap((range): Route[] => {
    const family = familyOf(range.base)
    const source = sources[family]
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
export function planVipRoutes(desired: readonly Route[], observed: readonly Route[]): VipRoutePlan {
  const ours = observed.filter(({ protocol }) => protocol === NFTABLES_ROUTE_PROTOCOL)
  const foreign = observed.filter(({ protocol }) => protocol !== NFTABLES_ROUTE_PROTOCOL)
  const [present, wanted] = [new Set(ours.map(formatRoute)), new Set(desired.map(formatRoute))]
  const provided = new Set(foreign.map(formatDestination))
  const missing = desired.filter(
    (route) => !present.has(formatRoute(route)) && !provided.has(formatDestination(route)),
  )
  const stale = ours.filter((existing) => !wanted.has(formatRoute(existing)))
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

function formatDestination({ destination, table, type }: Route): string {
  return `${destination} ${table} ${type}`
}

function formatRoute(route: Route): string {
  return `${formatDestination(route)} ${route.linkIndex} ${route.preferredSource}`
}
