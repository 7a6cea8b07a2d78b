/**
 * Lets overlay and VIP traffic through third-party firewalls on this host.
 *
 * Many firewalls drop forwarded packets: Docker sets the policy of iptables' FORWARD chain to DROP,
 * and ufw rejects unsolicited traffic. In netfilter, an accept in one table cannot
 * override a drop in another. We therefore add a `NAVSTAR` chain to the firewall's own table, with
 * a jump rule whose comment starts with `navstar`. A second chain lets local containers reach the
 * resolver and services on this host. A host that drops nothing gets no rules.
 *
 * Rules are read and written with the host's `iptables` and `nft` commands, so that the firewalls'
 * own tools can still parse their tables. firewalld gets policies instead (`firewalld/sync.ts`), and
 * `client-filter.ts` closes VIPs and containers to machines outside the cluster.
 */

import { readFile } from 'node:fs/promises'
import type { DaemonContext } from '../base/context.ts'
import { errorMessageOf, NavstarError } from '../base/errors.ts'
import { type ExecCommand, execCommand as runHere } from '../base/exec.ts'
import { createReconciler, type Reconcilable } from '../base/reconciler.ts'
import type { Table } from '../base/table.ts'
import { type NetNamespace, openNamespace } from '../kernel/namespace.ts'
import type { NftablesApi } from '../kernel/nftables.ts'
import { findOwnedTable, hasNftables, type OwnedObjects } from '../kernel/owned.ts'
import type { ServiceAddress } from '../model/vip.ts'
import { CLIENTS_TABLE, startClientFilter } from './client-filter.ts'
import { MARKS_TABLE, startConnectionMarks } from './connection-marks.ts'
import { findPolicies, POLICIES, supportsPolicies } from './firewalld/policies.ts'
import { startFirewalldSync } from './firewalld/sync.ts'
import { startHairpinMode } from './hairpin.ts'
import {
  distinguishesUntrackedUdp,
  type FilterChain,
  type FirewallUpdate,
  findJumps,
  isThirdParty,
  OWN_CHAINS,
  planFirewall,
} from './host-table.ts'
import { applyIptables, type IptablesTable, readIptables } from './iptables.ts'
import { applyNftUpdate, type NftTable, readNftFirewalls } from './nft.ts'
import {
  type AcceptRule,
  buildAcceptRules,
  buildLocalAcceptRules,
  buildProbeRules,
  buildRawAcceptRules,
  type FirewallInputs,
  type ForwardedTraffic,
  OVERLAY_BRIDGE_RULES,
  SKIP_RULES,
  WIREGUARD_RULES,
  watchBridgeBackends,
  watchTraffic,
} from './rules.ts'

// biome-ignore lint/performance/noBarrelFile: other folders may import only this entry file
export {
  type ClosedPorts,
  findClosedOutgoingPorts,
  findClosedPorts,
  type NodePort,
} from './closed-ports.ts'

import { fallBack, ignoreError } from '../base/errors.ts'
import { COMMAND_FAILED } from '../base/exec.ts'
import { NETFILTER_UNSUPPORTED } from '../kernel/operation.ts'

/**
 * The services, backends and overlay networks whose traffic the host's firewall must accept, and
 * the host whose firewall is changed.
 */
interface FirewallDependencies extends FirewallInputs {
  /**
   * The network namespace whose firewall is changed, and a function that runs commands in it. The
   * default is the daemon's own namespace.
   */
  readonly host?: { readonly namespace: string; readonly run: ExecCommand }
  /** Receives in the row `udp` whether a firewall distinguishes untracked UDP packets from new ones. */
  readonly trackingNeeds?: Table<'udp', boolean>
}

const RAW_TABLES = ['ip raw', 'ip6 raw'] as const
/** While one firewall keeps failing, the others are repaired only at its retries. */
const MAX_BACKOFF_MS = 5_000
const RULES_REMOVED = 'the accept rules in the host firewall were removed externally'

/**
 * Starts maintaining navstar's accept rules in the host's firewalls. The rules stay in place when
 * the daemon stops.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function startFirewall(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  dependencies: FirewallDependencies,
): Promise<void> {
  const { resolver, host, trackingNeeds } = dependencies
  const { scope } = ctx
  const log = ctx.log.child('firewall')
  const kernel = scope.own(await openNamespace(host?.namespace, MARKS_TABLE))
  const { nftables } = kernel
  const { backends, links } = dependencies
  const filter = startClientFilter({ ...ctx, log }, kernel, dependencies)
  const bridgeBackends = watchBridgeBackends(scope, backends, () => {
    loop.refresh()
    refreshHairpinMode()
  })
  const refreshHairpinMode = startHairpinMode({ ...ctx, log }, kernel, bridgeBackends)
  /** The firewalls in which this daemon has installed the chain `NAVSTAR`. */
  const installed = new Set<string>()
  const sync = new FirewallSync({
    nftables,
    inputs: () => readInputs(),
    bridgeBackends: () => (backends.snapshot.isComplete ? bridgeBackends() : undefined),
    links,
    trackingNeeds,
    untracked: resolver.untracked,
    probes: dependencies.probes,
    onObserved: () => marks.wake(),
    run: host?.run ?? runHere,
    onUpdated: ({ table, update }) => {
      const chains = update.positions.map(({ chain }) => chain)
      log.info('updated accept rules in host firewall', { firewall: table.name, chains })
      // Docker routinely moves our jumps and rewrites its own chains, so only this loss is a repair.
      if (update.ownChain !== 'NAVSTAR') return
      const wasLost = update.oldJumps.length === 0 || !table.chains.get('NAVSTAR')?.length
      if (chains.length === 0) installed.delete(table.name)
      else if (!installed.has(table.name)) installed.add(table.name)
      else if (wasLost) {
        log.info(`${RULES_REMOVED}; repaired`, { firewall: table.name })
        ctx.health.addRepair(RULES_REMOVED)
      }
    },
  })
  const loop = createReconciler({ ...ctx, log }, sync, {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'FIREWALL_SYNC_FAILED',
  })
  if (links) scope.defer(links.onChange(() => loop.wake()))
  const readInputs = watchTraffic(scope, dependencies, () => loop.wake())
  const marks = startConnectionMarks({ ...ctx, log }, kernel, {
    ...dependencies,
    resolvers: resolver.tracked,
    denyingRoles: () => sync.denyingRoles,
  })
  kernel.watchFirewalls(() => loop.refresh())
  // Reading the firewalls starts five processes, and only backends on bridges need the raw tables.
  kernel.watchTables(RAW_TABLES, () => bridgeBackends().length > 0 && loop.refresh())
  loop.start(scope)
  await startFirewalldSync({ ...ctx, log }, kernel, dependencies, filter.guardPolicies)
}

/**
 * Lets containers reach the resolver again after a firewall has been reloaded, in place of a stopped
 * daemon. A firewall that still has navstar's rules is left as it is.
 *
 * @returns the names of the changed firewalls
 * @throws NavstarError `FIREWALL_REFUSED`
 */
export async function restoreResolverAcceptRules(
  untracked: readonly ServiceAddress[],
): Promise<readonly string[]> {
  const changed: string[] = []
  for (const table of (await tryReadFirewalls(runHere)).firewalls) {
    const update = planFirewall(table, 'NAVSTAR-LOCAL', buildLocalAcceptRules(untracked))
    if (update === undefined || update.oldJumps.length >= update.positions.length) continue
    await applyUpdate(runHere, { table, update })
    changed.push(table.name)
  }
  return changed
}

/** A chain of a host firewall that drops or rejects packets by default. */
export interface DenyChain {
  /** A description of the chain for operators, e.g. `chain FORWARD of iptables-nft`. */
  readonly name: string
  readonly role: FilterChain['role']
  /** True if the chain jumps to navstar's accept rules. */
  readonly hasAcceptRules: boolean
}

/**
 * Finds the chains that drop by default.
 *
 * @throws Error if neither iptables nor nft works
 */
export async function findDenyChains(run: ExecCommand = runHere): Promise<readonly DenyChain[]> {
  const firewalls = await readFirewalls(run)
  return firewalls.flatMap((table) =>
    table.syntax === 'nft' && supportsPolicies(table.chains.keys())
      ? describeFirewalld(table)
      : listDenyingChains(table).map(({ chain, role }) => ({
          name: `chain ${chain} of ${table.name}`,
          role,
          hasAcceptRules: !(table.chains.get(chain) ?? []).every(isThirdParty),
        })),
  )
}

function describeFirewalld({ chains }: NftTable): readonly DenyChain[] {
  return POLICIES.map(({ role, name }) => ({
    name: 'firewalld',
    role,
    hasAcceptRules: [...chains.keys()].some((chain) => chain.includes(name)),
  }))
}

function listDenyingChains(table: Firewall): readonly FilterChain[] {
  const ownChains = ['NAVSTAR', 'NAVSTAR-LOCAL'] as const
  const positions = ownChains.flatMap((ownChain) => findJumps(table, ownChain))
  return table.filterChains.filter(({ chain }) => positions.some((each) => each.chain === chain))
}

/**
 * Finds navstar's chains and policies in the host's firewalls, and the component's own tables, so that
 * `navstar host reset` can remove them and the rules that jump to them.
 */
export async function* findFirewallObjects(host: NetNamespace): OwnedObjects {
  const { nftables } = host
  yield* findPolicies()
  yield* findOwnedTable(host, MARKS_TABLE)
  yield* findOwnedTable(host, CLIENTS_TABLE)
  const { firewalls, readError } = await tryReadFirewalls(runHere)
  for (const table of firewalls) {
    for (const ownChain of OWN_CHAINS) {
      const update = planFirewall(table, ownChain, [])
      if (update === undefined) continue
      yield {
        name: `chain ${ownChain} of ${table.name}`,
        read: () => table.chains.get(ownChain),
        remove: () => applyUpdate(runHere, { table, update }),
      }
    }
  }
  // Throw the error from reading the host's firewall rules only if the kernel supports nftables.
  // Otherwise the error is expected, because firewall commands that rely on nftables cannot work.
  if (readError !== '' && (await hasNftables(nftables)))
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'read a firewall', cause: readError })
}

type Firewall = IptablesTable | NftTable

/** A planned change to navstar's rules in one firewall table. */
interface FirewallOperation {
  readonly table: Firewall
  readonly update: FirewallUpdate
}

/** A failed read is a step too, so that it fails the round after the other firewalls are updated. */
type Step = FirewallOperation | { readonly readError: NavstarError }

interface FirewallSyncDependencies {
  readonly nftables: Pick<NftablesApi, 'generation'>
  readonly inputs: () => ForwardedTraffic
  readonly links?: FirewallDependencies['links']
  /** Returns the backends on local bridges, or undefined until they are known. */
  readonly bridgeBackends?: () => readonly ServiceAddress[] | undefined
  /** The resolver's endpoints whose packets bypass conntrack. */
  readonly untracked?: readonly ServiceAddress[]
  readonly probes?: FirewallInputs['probes']
  readonly onObserved?: () => void
  readonly run: ExecCommand
  readonly onUpdated?: (operation: FirewallOperation) => void
  readonly trackingNeeds?: Table<'udp', boolean> | undefined
}

/**
 * Keeps navstar's accept rules installed in every firewall of this host. The rules are in chains
 * of their own, to which the firewall's chains jump.
 */
export class FirewallSync implements Reconcilable<Step> {
  readonly #nftables: Pick<NftablesApi, 'generation'>
  readonly #inputs: () => ForwardedTraffic
  readonly #bridgeBackends: () => readonly ServiceAddress[] | undefined
  readonly #links: FirewallDependencies['links']
  readonly #run: ExecCommand
  readonly #onUpdated: FirewallSyncDependencies['onUpdated']
  readonly #trackingNeeds: Table<'udp', boolean> | undefined
  readonly #localRules: readonly AcceptRule[]
  readonly #onObserved: (() => void) | undefined
  /** The roles of the chains that drop by default. Undefined while the firewalls cannot be read. */
  denyingRoles: ReadonlySet<FilterChain['role']> | undefined
  #firewalls: readonly Firewall[] = []
  #generation: number | undefined
  /** The arguments of the last plan, if it was empty. An audit of an unchanged host then builds no rules. */
  #settled: readonly unknown[] | undefined
  #readError: NavstarError | undefined

  constructor({
    nftables,
    inputs,
    bridgeBackends = () => [],
    links,
    untracked = [],
    probes,
    onObserved,
    run,
    onUpdated,
    trackingNeeds,
  }: FirewallSyncDependencies) {
    this.#trackingNeeds = trackingNeeds
    this.#nftables = nftables
    this.#inputs = inputs
    this.#bridgeBackends = bridgeBackends
    this.#links = links
    this.#localRules = [
      ...buildLocalAcceptRules(untracked),
      ...(probes ? [...buildProbeRules(probes), ...OVERLAY_BRIDGE_RULES, ...WIREGUARD_RULES] : []),
    ]
    this.#onObserved = onObserved
    this.#run = run
    this.#onUpdated = onUpdated
  }

  async observe(): Promise<void> {
    // Read the nftables generation counter before the rules, so that the next periodic check
    // detects a change made while the rules were being read.
    this.#generation = await this.#readGeneration()
    // This never returns to false, because a firewall has no rules for a moment while it reloads.
    let needsTracking = this.#trackingNeeds?.snapshot.rows.get('udp') ?? false
    const { firewalls, readError } = await tryReadFirewalls(async (...call) => {
      const listing = await this.#run(...call)
      needsTracking ||= distinguishesUntrackedUdp(listing)
      return listing
    })
    this.#trackingNeeds?.update([['udp', needsTracking]], true)
    this.#firewalls = firewalls
    const roles = new Set(firewalls.flatMap(listDenyingChains).map(({ role }) => role))
    this.denyingRoles = readError === '' || roles.size > 0 ? roles : undefined
    this.#onObserved?.()
    // An undefined `#generation` means that the kernel lacks nftables support. The firewall
    // commands that use nftables are then expected to fail, so ignore the read error.
    const isFailure = readError !== '' && this.#generation !== undefined
    const failure = { attempt: 'read the host firewall', cause: readError }
    this.#readError = isFailure ? new NavstarError('FIREWALL_REFUSED', failure) : undefined
  }

  plan(): readonly Step[] {
    return [...this.#planUpdates(), ...(this.#readError ? [{ readError: this.#readError }] : [])]
  }

  #planUpdates(): readonly FirewallOperation[] {
    // Listing the endpoints takes time in proportion to the backends, and most hosts need no rules.
    const needsRules = (table: Firewall) => findJumps(table, 'NAVSTAR').length > 0
    const isAffected = (table: Firewall) =>
      needsRules(table) || planFirewall(table, 'NAVSTAR', []) !== undefined
    const inputs = this.#firewalls.some(isAffected) ? this.#inputs() : undefined
    const hasRawTable = this.#firewalls.some((table) => 'isRaw' in table)
    const bridgeBackends = hasRawTable ? this.#bridgeBackends() : undefined
    const links = this.#links?.snapshot
    const planned = [this.#firewalls, inputs, bridgeBackends, links]
    if (this.#settled?.every((each, index) => each === planned[index])) return []
    const rawRules = bridgeBackends && buildRawAcceptRules(bridgeBackends, links?.rows.values())
    const rules = inputs ? buildAcceptRules(inputs) : []
    const operations = this.#firewalls.flatMap((table) => {
      const forward = planFirewall(table, 'NAVSTAR', needsRules(table) ? rules : [])
      const isDue = inputs?.isComplete || forward?.oldJumps.length === 0
      const local = planFirewall(table, 'NAVSTAR-LOCAL', this.#localRules)
      const raw = rawRules && planFirewall(table, 'NAVSTAR-RAW', rawRules)
      const skip = planFirewall(table, 'NAVSTAR-SKIP', SKIP_RULES)
      return [isDue ? forward : undefined, local, raw, skip].flatMap((update) =>
        update ? [{ table, update }] : [],
      )
    })
    this.#settled = operations.length === 0 ? planned : undefined
    return operations
  }

  async apply(steps: readonly Step[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    // Legacy iptables fails if two commands run at once.
    for (const step of steps) {
      if ('readError' in step) errors.push(step.readError)
      else
        await applyUpdate(this.#run, step).then(
          () => this.#onUpdated?.(step),
          (error) => errors.push(error),
        )
    }
    if (errors.length > 0) return errors // The retry starts with a read.
    await this.observe()
    return this.#readError ? [this.#readError] : []
  }

  /** Reading the firewalls starts five processes, and the poll already finds every change. */
  audit(): Promise<boolean> {
    return this.poll()
  }

  /** Legacy iptables sends no events, and those for the tables `nat` and `mangle` are ignored. */
  async poll(): Promise<boolean> {
    const isSame = this.#generation === (await this.#readGeneration())
    if (!isSame || (await this.#hasLegacyTables())) await this.observe()
    return this.plan().length === 0
  }

  /**
   * Returns the nftables generation counter, which increases with every ruleset change. Returns
   * undefined if the kernel lacks nf_tables.
   */
  #readGeneration(): Promise<number | undefined> {
    return this.#nftables.generation().catch(ignoreError(...NETFILTER_UNSUPPORTED))
  }

  /**
   * Returns true if legacy iptables is in use. It has no change counter, so every periodic check
   * must then reread its rules.
   */
  async #hasLegacyTables(): Promise<boolean> {
    const names = ['/proc/net/ip_tables_names', '/proc/net/ip6_tables_names']
    const run = this.#run
    // Read the /proc file directly when the firewall is in the daemon's own network namespace.
    // Running `cat` is the slower alternative, because spawning a process blocks the event loop.
    const read = (name: string) => (run === runHere ? readFile(name, 'utf8') : run('cat', [name]))
    const texts = names.map((name) => read(name).catch(fallBack('', ...COMMAND_FAILED))) // Missing unless ip_tables is loaded.
    return (await Promise.all(texts)).some((text) => text !== '')
  }
}

/** Applies an update to one firewall table. @throws NavstarError `FIREWALL_REFUSED` */
async function applyUpdate(run: ExecCommand, { table, update }: FirewallOperation): Promise<void> {
  const applying =
    table.syntax === 'nft' ? applyNftUpdate(run, table, update) : applyIptables(run, table, update)
  await applying.catch((error: unknown) => {
    // nft repeats the error for every rule of the transaction.
    const cause = errorMessageOf(error).split('\n', 2).join(': ')
    throw new NavstarError('FIREWALL_REFUSED', { attempt: `change ${table.name}`, cause })
  })
}

/**
 * Reads the rules of all host firewalls, and never throws. If `iptables-save` or `nft` fails,
 * `readError` holds its error message. A command that is not installed does not count as a failure.
 */
async function tryReadFirewalls(
  run: ExecCommand,
): Promise<{ readonly firewalls: readonly Firewall[]; readonly readError: string }> {
  let readError = ''
  // nft reads a table that iptables cannot parse, so that is a failure only on a host without nft.
  let nativeError = ''
  const recordingRun: ExecCommand = async (...call) => {
    try {
      return await run(...call)
    } catch (error) {
      if (call[0] === 'nft' && isMissing(error)) readError ||= nativeError
      else if (call[0] !== 'nft' && hasNativeRules(error)) nativeError = errorMessageOf(error)
      else if (!isMissing(error)) readError = errorMessageOf(error)
      throw error
    }
  }
  const firewalls = await readFirewalls(recordingRun).catch((error: unknown) => {
    if (!isMissing(error)) readError ||= errorMessageOf(error)
    return []
  })
  return { firewalls, readError }
}

/**
 * Reads all tables that filter packets.
 *
 * @throws Error if neither iptables nor nft works
 */
async function readFirewalls(run: ExecCommand): Promise<readonly Firewall[]> {
  const first = await readIptablesAndTheirTables(run)
  const nftTables = await readNftFirewalls(run, (table) => first.owned.has(table)).catch(
    (error: Error) => rethrowWithoutIptables(first.iptables, error),
  )
  const isInDoubt = nftTables.some(({ table }) => /^ip6? filter$/.test(table))
  // Docker may have created the table between the two reads. A native rule in it would make iptables
  // refuse the whole table from then on, so iptables is asked again.
  const { iptables, owned } = isInDoubt ? await readIptablesAndTheirTables(run) : first
  return [...iptables, ...nftTables.filter(({ table }) => !owned.has(table))]
}

/**
 * Reads iptables, and names the nftables tables that must be left to it. They include the table of
 * a read that failed for any other reason than native rules, such as a signal at shutdown.
 */
async function readIptablesAndTheirTables(run: ExecCommand) {
  const owned = new Set<string>()
  const iptables = await readIptables((...call) =>
    run(...call).catch((error: unknown) => {
      const [, family] = /^(ip6?)tables(-nft)?-save$/.exec(call[0]) ?? []
      if (family !== undefined && !isMissing(error) && !hasNativeRules(error))
        owned.add(`${family} filter`)
      throw error
    }),
  )
  for (const { command, isRaw, filterChains, family } of iptables)
    if (!command.endsWith('legacy') && !isRaw && filterChains.length > 0)
      owned.add(family === 4 ? 'ip filter' : 'ip6 filter')
  return { iptables, owned }
}

/** Returns whether `iptables-save` failed on rules that were written with nft. */
function hasNativeRules(error: unknown): boolean {
  return /incompatible|parsing/i.test(errorMessageOf(error))
}

/** Returns whether a command failed because it is not installed. */
function isMissing(error: unknown): boolean {
  return error instanceof Error && 'code' in error && error.code === 'ENOENT'
}

function rethrowWithoutIptables(iptables: readonly IptablesTable[], error: Error): [] {
  if (iptables.length === 0) throw error
  return []
}
