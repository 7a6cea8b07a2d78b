/**
 * Reads and updates native nftables firewalls, which `iptables` cannot see. The table of
 * firewalld is only read; `firewalld/sync.ts` changes it through firewalld.
 *
 * **Source:** libnftables-json(5)
 */

import type { ExecCommand } from '../base/exec.ts'
import type { IpFamily } from '../model/ip.ts'
import { supportsPolicies } from './firewalld/policies.ts'
import {
  type FilterChain,
  type FirewallRule,
  type FirewallTable,
  type FirewallUpdate,
  ISOLATION_CHAINS,
  type RuleEffect,
} from './host-table.ts'

/** An nftables table that has a filter chain. */
export interface NftTable extends FirewallTable {
  readonly syntax: 'nft'
  /** The table's nftables family and name, e.g. `inet firewalld`. */
  readonly table: string
}

interface Listing {
  readonly nftables: readonly {
    readonly chain?: {
      readonly family: string
      readonly table: string
      readonly name: string
      readonly type?: string
      readonly hook?: string
      readonly policy?: string
    }
    readonly rule?: {
      readonly chain: string
      readonly handle: number
      readonly comment?: string
      readonly expr: readonly Readonly<Record<string, unknown>>[]
    }
  }[]
}

/** Maps the nftables families that see IP packets to an IP version. `inet` has both. */
const FAMILIES: ReadonlyMap<string, IpFamily | undefined> = new Map([
  ['ip', 4],
  ['ip6', 6],
  ['inet', undefined],
])

/**
 * The nftables tables to skip: navstar's own, and the table with which firewalld blocks all traffic
 * during a reload or `--panic-on`.
 */
const IGNORED_TABLES = /^(navstar|firewalld_policy_drop$)/

/**
 * Reads the third-party tables that have a filter chain. A table that cannot be read is omitted, so
 * the caller must note the failures of `run`.
 *
 * @param isRead returns true for a table that was already read through iptables, e.g. `ip filter`
 * @throws Error when `nft` is missing or fails
 */
export async function readNftFirewalls(
  run: ExecCommand,
  isRead: (table: string) => boolean,
): Promise<NftTable[]> {
  const { nftables } = JSON.parse(await run('nft', ['-j', 'list', 'chains'])) as Listing
  const families = new Map<string, IpFamily | undefined>()
  for (const { chain } of nftables) {
    if (chain === undefined || roleOf(chain) === undefined || !FAMILIES.has(chain.family)) continue
    const table = `${chain.family} ${chain.table}`
    if (!IGNORED_TABLES.test(chain.table) && !isRead(table))
      families.set(table, FAMILIES.get(chain.family))
  }
  const reading = [...families].map(async ([table, family]) => {
    // The caller's `run` reports a failure, and the other firewalls must still be read.
    const listing = await run('nft', ['-j', '-t', 'list', 'table', ...table.split(' ')]).catch(
      () => undefined,
    )
    if (listing === undefined) return []
    return { ...parseTable(listing), name: `table ${table}`, table, family, syntax: 'nft' as const }
  })
  return (await Promise.all(reading)).flat()
}

/**
 * Changes navstar's rules in an nftables firewall table atomically, using `nft -f`.
 *
 * @throws Error if the command fails
 */
export async function applyNftUpdate(
  run: ExecCommand,
  { table }: NftTable,
  { ownChain, oldJumps, hasOwnChain, positions, comment, rules }: FirewallUpdate,
): Promise<void> {
  const own = `${table} ${ownChain}`
  const lines = [
    ...oldJumps.map(({ chain, rule }) => `delete rule ${table} ${chain} handle ${rule.id}`),
    ...(positions.length > 0 ? [`add chain ${own}`, `flush chain ${own}`] : []),
    ...(positions.length > 0 ? rules.map((rule) => `add rule ${own} ${rule}`) : []),
    ...(positions.length === 0 && hasOwnChain ? [`flush chain ${own}`, `delete chain ${own}`] : []),
    ...positions.map(({ chain, next }) => {
      const where =
        next === undefined
          ? `add rule ${table} ${chain}`
          : `insert rule ${table} ${chain} handle ${next.id}`
      return `${where} jump ${ownChain} comment "${comment}"`
    }),
  ]
  await run('nft', ['-f', '-'], `${lines.join('\n')}\n`)
}

function parseTable(listing: string): Pick<FirewallTable, 'filterChains' | 'chains'> {
  const chains = new Map<string, FirewallRule[]>()
  const filterChains: FilterChain[] = []
  for (const { chain, rule } of (JSON.parse(listing) as Listing).nftables) {
    if (chain !== undefined) {
      chains.set(chain.name, [])
      // Docker's chains are in a native table once the operator has saved and reloaded the ruleset.
      const role = ISOLATION_CHAINS.some((name) => name === chain.name)
        ? 'isolation'
        : roleOf(chain)
      if (role)
        filterChains.push({ chain: chain.name, role, hasDropPolicy: chain.policy === 'drop' })
    } else if (rule !== undefined) {
      const { handle, comment, expr } = rule
      chains.get(rule.chain)?.push({ id: String(handle), comment, effect: parseEffect(expr) })
    }
  }
  return { chains, filterChains: supportsPolicies(chains.keys()) ? [] : filterChains }
}

function roleOf(chain: { readonly type?: string; readonly hook?: string }) {
  const hooks = ['forward', 'input', 'output'] as const
  return chain.type === 'filter' ? hooks.find((hook) => hook === chain.hook) : undefined
}

function parseEffect(expression: readonly Readonly<Record<string, unknown>>[]): RuleEffect {
  const steps = expression.flatMap((step) => Object.entries(step))
  const [deciding = ['log'], more] = steps.filter(([kind]) => !['counter', 'log'].includes(kind))
  const [kind, value] = deciding
  if (more !== undefined) return { kind: 'selects' }
  if (kind === 'log' || kind === 'limit') return { kind: 'logs' }
  if (kind === 'drop' || kind === 'reject') return { kind: 'refuses' }
  if (kind !== 'jump' && kind !== 'goto') return { kind: 'selects' }
  return { kind: 'calls', chain: (value as { readonly target: string }).target }
}
