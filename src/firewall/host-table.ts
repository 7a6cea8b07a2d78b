/**
 * A model of a third-party firewall table, shared by iptables and nft, and the logic that decides
 * where navstar's jump rule belongs in it. This file performs no I/O.
 *
 * A default-deny chain ends with a drop policy or with unconditional log and reject rules. The jump
 * goes immediately before that ending, so the operator's explicit deny rules still take precedence.
 */
import { createHash } from 'node:crypto'
import type { IpFamily } from '../model/ip.ts'
import type { AcceptRule } from './rules.ts'

/**
 * Classifies a firewall rule by its effect on packets, such as dropping all of them, logging them,
 * or jumping to another chain.
 */
export type RuleEffect =
  | { readonly kind: 'refuses' }
  | { readonly kind: 'logs' }
  | { readonly kind: 'calls'; readonly chain: string }
  /** The rule accepts packets, or has match conditions and so affects only some packets. */
  | { readonly kind: 'selects' }

/**
 * One rule in a host's iptables or nftables firewall, added either by navstar or by another
 * program.
 */
export interface FirewallRule {
  readonly effect: RuleEffect
  /** Identifies the rule for deletion: its `iptables-save` line or its nft handle. */
  readonly id: string
  readonly comment?: string | undefined
}

/** A firewall chain that decides whether packets pass, such as iptables' FORWARD. */
export interface FilterChain {
  readonly chain: string
  /**
   * `isolation` is a chain in which Docker drops the traffic between its networks. `raw` is the chain
   * in which Docker 28 drops packets to a container's own address, before conntrack sees them.
   * `unprotected` is the chain in which it accepts every packet to an overlay bridge.
   */
  readonly role: 'forward' | 'input' | 'output' | 'isolation' | 'raw' | 'unprotected'
  readonly hasDropPolicy: boolean
}

/** The chains with the role `isolation`, before and since Docker 28. */
export const ISOLATION_CHAINS = ['DOCKER-ISOLATION-STAGE-2', 'DOCKER-BRIDGE'] as const

/** A host firewall's filter table. */
export interface FirewallTable {
  /** The name for logs and diagnostics, e.g. `iptables-nft` or `table inet firewalld`. */
  readonly name: string
  readonly filterChains: readonly FilterChain[]
  readonly chains: ReadonlyMap<string, readonly FirewallRule[]>
  /**
   * The IP version that this firewall table filters. Undefined if it filters both IPv4 and IPv6.
   */
  readonly family: IpFamily | undefined
  readonly syntax: 'iptables' | 'nft'
}

/**
 * The position in a firewall's chain at which to insert the rule that jumps to navstar's
 * accept rules.
 */
export interface JumpPosition {
  readonly chain: string
  /**
   * The zero-based position in the firewall chain at which navstar inserts its rule. Only rules of
   * other programs are counted.
   */
  readonly index: number
  /**
   * The existing rule before which navstar's jump rule is inserted. If undefined, the jump rule is
   * appended to the chain.
   */
  readonly next: FirewallRule | undefined
}

/**
 * The changes to navstar's rules in one firewall table, which are applied in a single transaction.
 */
export interface FirewallUpdate {
  readonly ownChain: OwnChain
  /** The existing rules that jump to navstar's chain. Applying this update deletes them. */
  readonly oldJumps: readonly { readonly chain: string; readonly rule: FirewallRule }[]
  readonly hasOwnChain: boolean
  /**
   * The positions at which to insert rules that jump to navstar's chain. If the list is empty,
   * navstar's chain is deleted.
   */
  readonly positions: readonly JumpPosition[]
  readonly comment: string
  /** The rules of navstar's chain, in iptables or nft syntax depending on the firewall. */
  readonly rules: readonly string[]
}

/**
 * The names of navstar's chains in a host firewall, by which a restarted daemon finds them.
 * `NAVSTAR` accepts forwarded traffic. `NAVSTAR-LOCAL` accepts only tunnel probes and the traffic of local
 * containers to the resolver, to VIPs and to each other, and `NAVSTAR-RAW` only their traffic to backends on local bridges.
 * `NAVSTAR-SKIP` only returns. A goto to it skips the rest of the calling chain.
 */
export const OWN_CHAINS = ['NAVSTAR', 'NAVSTAR-LOCAL', 'NAVSTAR-RAW', 'NAVSTAR-SKIP'] as const

export type OwnChain = (typeof OWN_CHAINS)[number]

const CALLED_CHAINS: Readonly<Record<FilterChain['role'], OwnChain>> = {
  forward: 'NAVSTAR',
  input: 'NAVSTAR-LOCAL',
  output: 'NAVSTAR-LOCAL',
  isolation: 'NAVSTAR-LOCAL',
  raw: 'NAVSTAR-RAW',
  unprotected: 'NAVSTAR-SKIP',
}

/** Matches Docker's rule for one container, e.g. `-d 172.17.0.2/32 ! -i docker0 -j DROP`. */
const DIRECT_ACCESS_DROP = / -d \S+ ! -i \S+ .*-j DROP$/

/**
 * Matches Docker's rule for an overlay bridge in the gateway mode `nat-unprotected`. It would let any
 * machine that routes to this host reach the containers, so navstar makes packets skip it. The rest
 * of FORWARD then decides, as it does with older versions of Docker.
 */
const UNPROTECTED_ACCEPT = /^-A DOCKER ! -i m-\S+ -o m-\S+ -j ACCEPT$/

function listCallers({ filterChains }: FirewallTable, ownChain: OwnChain): FilterChain[] {
  return filterChains.filter(({ role }) => CALLED_CHAINS[role] === ownChain)
}

/**
 * Finds each chain that drops packets by default, and returns the position in it for the rule that
 * jumps to `ownChain`. That position is just before the chain's final log and drop rules. Docker's
 * own chains have drop rules throughout, so there the jump comes first.
 */
export function findJumps(table: FirewallTable, ownChain: OwnChain): readonly JumpPosition[] {
  return listCallers(table, ownChain).flatMap(({ chain, role, hasDropPolicy }) => {
    const rules = chainRules(table, chain).filter(isThirdParty)
    if (role === 'unprotected') {
      const index = rules.findIndex(({ id }) => UNPROTECTED_ACCEPT.test(id))
      return index < 0 ? [] : [{ chain, index, next: rules[index] }]
    }
    if (role === 'raw' && !rules.some(({ id }) => DIRECT_ACCESS_DROP.test(id))) return []
    if (role === 'isolation' || role === 'raw') return [{ chain, index: 0, next: rules[0] }]
    const index = rules.findLastIndex((rule) => !isChainEnding(rule, table)) + 1
    const isDefaultDeny = hasDropPolicy || rules.slice(index).some((rule) => isDenying(rule, table))
    return isDefaultDeny ? [{ chain, index, next: rules[index] }] : []
  })
}

/**
 * Computes the changes that install the given accept rules in a firewall table. Returns undefined
 * if they are already installed.
 *
 * The rule that jumps to navstar's chain carries a hash of the accept rules in its comment.
 * Comparing that hash avoids parsing the installed rules.
 */
export function planFirewall(
  table: FirewallTable,
  ownChain: OwnChain,
  acceptRules: readonly AcceptRule[],
): FirewallUpdate | undefined {
  const { family, syntax } = table
  // nft may also list a table of iptables, but only iptables finds the jumps to these chains.
  if (syntax === 'nft' && ['NAVSTAR-RAW', 'NAVSTAR-SKIP'].includes(ownChain)) return undefined
  const rules = acceptRules
    .filter((rule) => family === undefined || rule.family === undefined || rule.family === family)
    .map((rule) => rule[syntax])
  const positions = rules.length === 0 ? [] : findJumps(table, ownChain)
  const digest = createHash('sha256').update(rules.join('\n')).digest('hex')
  const comment = `navstar ${digest.slice(0, 8)}`
  const oldJumps = listCallers(table, ownChain).flatMap(({ chain }) =>
    chainRules(table, chain).flatMap((rule, index) =>
      isThirdParty(rule) ? [] : [{ chain, rule, index }],
    ),
  )
  const own = table.chains.get(ownChain)
  const isOwnChainCorrect =
    positions.length === 0 ? own === undefined : own?.length === rules.length
  const isUpToDate =
    oldJumps.length === positions.length &&
    positions.every(({ chain, index }) =>
      oldJumps.some((a) => a.chain === chain && a.index === index && a.rule.comment === comment),
    ) &&
    isOwnChainCorrect
  return isUpToDate
    ? undefined
    : { ownChain, oldJumps, hasOwnChain: own !== undefined, positions, comment, rules }
}

function chainRules({ chains }: FirewallTable, chain: string): readonly FirewallRule[] {
  return chains.get(chain) ?? []
}

/** Returns false for a jump to one of navstar's chains. */
export function isThirdParty({ effect }: FirewallRule): boolean {
  return effect.kind !== 'calls' || !OWN_CHAINS.some((name) => name === effect.chain)
}

/**
 * Returns true if the rule is typical of the end of a default-deny firewall chain: it logs packets,
 * or it drops all packets. A jump to another chain also qualifies if that chain contains only such
 * rules.
 */
function isChainEnding({ effect }: FirewallRule, table: FirewallTable): boolean {
  if (effect.kind !== 'calls') return effect.kind !== 'selects'
  return chainRules(table, effect.chain).every((rule) => isChainEnding(rule, table))
}

function isDenying({ effect }: FirewallRule, table: FirewallTable): boolean {
  if (effect.kind !== 'calls') return effect.kind === 'refuses'
  return chainRules(table, effect.chain).some((rule) => isDenying(rule, table))
}

/**
 * Returns true if a firewall rule could treat an untracked UDP packet differently from a new one.
 * Such a firewall may accept VXLAN only in the state `new`, so tunnel packets must stay tracked.
 *
 * @param listing the output of `iptables-save` or of `nft -j list`
 */
export function distinguishesUntrackedUdp(listing: string): boolean {
  const isJson = listing.startsWith('{')
  const rules = isJson ? listing.split('{"rule":').slice(1) : listing.split('\n')
  return rules.some((rule) => {
    const [state, tcpOnly] = isJson
      ? [/"key": ?"state".*/s, /"protocol": ?"tcp"|"op": ?"==",[^\]]{0,80}?"right": ?"tcp"/]
      : [/--(?:ct)?state \S+/, /(?<!! )-p tcp /]
    const states = state.exec(rule)?.[0] ?? ''
    // ufw fills its `track` chains only if the policy accepts the packet anyway.
    if (tcpOnly.test(rule) || /^-A ufw6?-track-/.test(rule)) return false
    return /\bnew\b/i.test(states) !== /\buntracked\b/i.test(states)
  })
}
