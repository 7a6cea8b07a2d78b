/**
 * Reads and updates the filter table of iptables, which Docker, ufw and most other firewalls use.
 * The nf_tables and legacy backends can be active at the same time, and each has its own commands.
 *
 * **Source:** iptables-save(8), iptables-restore(8)
 */

import type { ExecCommand } from '../base/exec.ts'
import type { IpFamily } from '../model/ip.ts'
import {
  type FirewallRule,
  type FirewallTable,
  type FirewallUpdate,
  findJumps,
  ISOLATION_CHAINS,
  type RuleEffect,
} from './host-table.ts'

/** The `filter` or `raw` table of one iptables variant (legacy or nf_tables, IPv4 or IPv6). */
export interface IptablesTable extends FirewallTable {
  readonly syntax: 'iptables'
  /** The iptables executable that manages this table, e.g. `ip6tables-nft`. */
  readonly command: string
  /** Set for the `raw` table, which is listed only if Docker or navstar has rules in it. */
  readonly isRaw?: true
}

const TO_OVERLAY_BRIDGE = '-o m-+ '

const COMMANDS = [
  ['iptables', 4],
  ['ip6tables', 6],
] as const

/** Reads the `filter` table of every installed iptables variant, for IPv4 and IPv6. */
export async function readIptables(run: ExecCommand): Promise<IptablesTable[]> {
  const read = async (command: string, family: IpFamily): Promise<IptablesTable[]> => {
    // The caller's `run` reports a failure, and the other firewalls must still be read.
    const saved = await run(`${command}-save`, []).catch(() => undefined)
    if (saved === undefined) return []
    const common = { command, family, syntax: 'iptables' } as const
    const filter = { ...parseTable(saved, 'filter'), name: command, ...common }
    const raw = { ...parseTable(saved, 'raw'), name: `${command} -t raw`, ...common }
    const isRawUsed = raw.chains.has('NAVSTAR-RAW') || findJumps(raw, 'NAVSTAR-RAW').length > 0
    return isRawUsed ? [filter, { ...raw, isRaw: true }] : [filter]
  }
  const found = COMMANDS.map(async ([command, family]) => {
    const variants = ['nft', 'legacy'].map((variant) => read(`${command}-${variant}`, family))
    const tables = (await Promise.all(variants)).flat()
    return tables.length > 0 ? tables : read(command, family) // Old versions have no variants.
  })
  return (await Promise.all(found)).flat()
}

/**
 * Changes navstar's rules in an iptables table atomically, using `iptables-restore`.
 *
 * @throws Error if the command fails
 */
export async function applyIptables(
  run: ExecCommand,
  { command, isRaw }: IptablesTable,
  { ownChain, oldJumps, hasOwnChain, positions, comment, rules }: FirewallUpdate,
): Promise<void> {
  const [match, jump] = ownChain === 'NAVSTAR-SKIP' ? [TO_OVERLAY_BRIDGE, '-g'] : ['', '-j']
  const lines = [
    isRaw ? '*raw' : '*filter',
    // In `iptables-restore` input, declaring a chain also flushes its rules.
    ...(positions.length > 0 || hasOwnChain ? [`:${ownChain} - [0:0]`] : []),
    ...oldJumps.map(({ rule }) => rule.id.replace('-A', '-D')),
    ...(positions.length > 0 ? rules.map((rule) => `-A ${ownChain} ${rule}`) : [`-X ${ownChain}`]),
    ...positions.map(
      ({ chain, index }) =>
        `-I ${chain} ${index + 1} ${match}-m comment --comment "${comment}" ${jump} ${ownChain}`,
    ),
    'COMMIT',
  ]
  await run(`${command}-restore`, ['--noflush'], `${lines.join('\n')}\n`)
}

/** Parses one table in the output of `iptables-save`. */
function parseTable(
  saved: string,
  table: 'filter' | 'raw',
): Pick<FirewallTable, 'filterChains' | 'chains'> {
  const filter = new RegExp(`^\\*${table}\\n([^]*?)^COMMIT`, 'm').exec(saved)?.[1] ?? ''
  const chains = new Map<string, FirewallRule[]>()
  for (const line of filter.split('\n')) {
    const [, chain = '', rule] = /^(?::|-A )(\S+) ?(.*)/.exec(line) ?? []
    if (line.startsWith(':')) chains.set(chain, [])
    else if (rule !== undefined) chains.get(chain)?.push(parseRule(line, rule))
  }
  const filterChains = FILTER_CHAINS.filter(([chain]) => chains.has(chain)).map(
    ([chain, role]) => ({ chain, role, hasDropPolicy: `\n${filter}`.includes(`\n:${chain} DROP`) }),
  )
  return { chains, filterChains }
}

const FILTER_CHAINS = [
  ['FORWARD', 'forward'],
  ['INPUT', 'input'],
  ['OUTPUT', 'output'],
  ...ISOLATION_CHAINS.map((chain) => [chain, 'isolation'] as const),
  ['DOCKER', 'unprotected'],
  ['PREROUTING', 'raw'],
] as const

/**
 * Parses one rule line of `iptables-save`. `rule` is the part of the line after the chain name,
 * e.g. `-i eth0 -j ACCEPT`.
 */
function parseRule(line: string, rule: string): FirewallRule {
  const comment = / --comment "?(navstar \w+)"?/.exec(rule)?.[1]
  const unconditional = comment === undefined ? rule : rule.replace(TO_OVERLAY_BRIDGE, '')
  const plain = unconditional.replace(/^-m comment --comment ("(\\.|[^"\\])*"|\S+) /, '')
  return { id: line, comment, effect: parseEffect(plain) }
}

function parseEffect(rule: string): RuleEffect {
  const target = /(?:^| )-[jg] (\S+)/.exec(rule)?.[1] ?? ''
  if (['LOG', 'NFLOG'].includes(target)) return { kind: 'logs' }
  if (!/^-[jg] /.test(rule) || ['ACCEPT', 'RETURN', 'QUEUE', 'NFQUEUE'].includes(target))
    return { kind: 'selects' }
  if (['DROP', 'REJECT'].includes(target)) return { kind: 'refuses' }
  return { kind: 'calls', chain: target }
}
