/**
 * The names in the cluster's own domain (ADR 32). `db.<domain>` is a CNAME of the VIP named `db`, or
 * else of the task named `db`, in the framework that has used that name for the longest time.
 * `navstar-dns` also answers the single label `db` with it, unless that would hide an outside name.
 */
import type { CacheEntry } from '../../base/entry-cache.ts'
import { LAST_RANK_MS } from '../../cluster/name-seniority.ts'
import {
  buildCnameRecords,
  type DnsNameClaim,
  type ResourceRecord,
  VIP_DNS_ZONE,
} from './records.ts'

/** The precedence among the targets of one short name. An RRset serves only its lowest rank. */
const RANKS = {
  /** Only root can edit the services file, so an operator can use it to take a name from a tenant. */
  servicesFile: 0,
  vip: 1,
  task: 2,
  /** A VIP keeps its short name while it drains, although its tasks have no DNS records then. */
  vipWithoutTasks: 3,
  /** A VIP without backends yields its short name to any other. */
  idleVip: 4,
} as const

/** Each search domain of the host costs two upstream queries per short name and TTL. */
const MAX_HOST_SEARCH_DOMAINS = 12

/** A name that a task offers as a short name. */
export interface ShortNameCandidate {
  /** The name of the task or of its VIP, as one DNS label. */
  readonly label: string
  /** The framework as a DNS name. The tasks of one framework do not compete for a short name. */
  readonly framework: string
  readonly kind: 'vip' | 'task'
  /** The full DNS name to which the short name points. */
  readonly target: string
}

/**
 * Returns the claims of a task on its short names. Seniority decides between frameworks.
 *
 * @param candidates in order of preference, because only the first one with each label counts
 * @param timesMs the published times of the claims, in the same order
 */
export function buildShortNameClaims(
  candidates: readonly ShortNameCandidate[],
  domain: string,
  timesMs: readonly number[],
): readonly DnsNameClaim[] {
  const distinct = candidates.filter(
    ({ label }, at) => candidates.findIndex((each) => each.label === label) === at,
  )
  return distinct.map(({ label, framework, kind, target }, at) => ({
    subject: `short ${label}`,
    claimant: framework,
    sinceMs: timesMs[at] ?? LAST_RANK_MS,
    records: buildCnameRecords(`${label}.${domain}`, target, RANKS[kind]),
  }))
}

/**
 * Returns the CNAMEs `db.docker.<domain>` and `db.<domain>` for the VIP `db.docker`.
 *
 * @param projects the isolated Compose projects as DNS labels. Their VIPs get no short name.
 */
export function buildVipAliases(
  vip: string,
  domain: string,
  projects?: ReadonlySet<string>,
  isIdle = false,
): readonly ResourceRecord[] {
  const target = `${vip}.${VIP_DNS_ZONE}`
  const [label, framework = '', ...more] = vip.split('.')
  const liveRank = framework === 'services' ? RANKS.servicesFile : RANKS.vipWithoutTasks
  const rank = isIdle ? RANKS.idleVip : liveRank
  return [
    ...buildCnameRecords(`${vip}.${domain}`, target, 0),
    ...(more.length === 0 && !projects?.has(framework)
      ? buildCnameRecords(`${label}.${domain}`, target, rank)
      : []),
  ]
}

/** The zones in which each named VIP has a record. */
export const VIP_ZONES: readonly string[] = [
  VIP_DNS_ZONE,
  VIP_DNS_ZONE.replace(/directory$/, 'global'),
]

/**
 * Returns the VIP that a failed lookup asked for, e.g. `db.docker`. Returns undefined if the name is
 * outside the VIP zones, or if a resolver probably built it from its search list and will try others.
 */
export function findWantedVip(name: string, searchDomains: readonly string[]): string | undefined {
  const zone = VIP_ZONES.find((each) => name.endsWith(`.${each}`))
  if (
    zone === undefined ||
    searchDomains.some((each) => `.${each}`.endsWith(`.${zone}`) && name.endsWith(`.${each}`))
  )
    return undefined
  const vip = name.slice(0, -zone.length - 1)
  // More labels are typical of a full name with a search domain, as in `example.com.marathon`.
  return /^[\w-]+(\.[\w-]+)?$/.test(vip) ? vip : undefined
}

/** Lists the names by which clients look up a VIP such as `db.docker`, including its short names. */
export function listVipSpellings(vip: string, domain: string | undefined): readonly string[] {
  const full = VIP_ZONES.map((zone) => `${vip}.${zone}`)
  if (domain === undefined) return full
  const [label = vip, , ...more] = vip.split('.')
  const short = [label, `${label}.${domain}`, `${label}.${searchDomainOf(domain)}`]
  return [...full, `${vip}.${domain}`, ...(more.length === 0 ? short : [])]
}

/**
 * Returns the search domain for resolvers that send no single-label queries, such as systemd-resolved.
 * It differs from the cluster's domain, so that `navstar-dns` can tell a search from a full name.
 */
export function searchDomainOf(domain: string): string {
  return `search.${domain}`
}

/** Returns the entry that enables short names in `navstar-dns`. **Source:** `native/dns/src/short_names.rs` */
export function toSearchEntry(domain: string, hostDomains: readonly string[]): CacheEntry {
  const own = [domain, searchDomainOf(domain)]
  const isValid = (name: string) => /^[\w-]{1,63}(\.[\w-]{1,63})*$/.test(name) && name.length < 190
  const outside = hostDomains.filter((name) => !own.includes(name) && isValid(name))
  const value = [...own, ...outside.slice(0, MAX_HOST_SEARCH_DOMAINS)].join(' ')
  return { table: 'search', key: 'cluster', value }
}
