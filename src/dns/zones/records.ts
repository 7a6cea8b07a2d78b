/**
 * Builds DNS records in the form that `navstar-dns` accepts: a key such as `web.marathon.mesos A`,
 * and the RDATA in base64.
 *
 * {@link NameArbiter} picks one winner when different services map to the same DNS
 * name. `rrsets.ts` merges the winners' records into RRsets.
 */

import { type Answer, decode, encode } from 'dns-packet'
import type { CacheEntry } from '../../base/entry-cache.ts'
import { compareClaims, LAST_RANK_MS, type NameClaims } from '../../cluster/name-seniority.ts'
import { type Ip, ipToBigint, isIpv4, writeIp } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'
import { VIP_DNS_ZONE } from '../../model/vip.ts'

export interface ResourceRecord {
  /** The owner name and record type, e.g. `web.marathon.mesos A`. */
  readonly key: string
  readonly data: string
  /**
   * If set, this record is listed last in its RRset, so that clients try it last. It is set for
   * unhealthy tasks and for tasks on suspect nodes.
   */
  readonly isLastResort?: boolean
  /**
   * An RRset serves only its records with the lowest rank. The default is 0. Ranks keep apart the
   * services whose names coincide in the `mesos` zone; see `task-records.ts`.
   */
  readonly rank?: number
}

type Data<Type> = Extract<Answer, { readonly type: Type }> extends { data: infer D } ? D : never

/** Checks the length limits for names and labels. **Source:** RFC 1035 §2.3.4 */
function isValidName(name: string): boolean {
  return name.length <= 253 && (name.length < 64 || !/(?:^|\.)[^.]{64}/.test(name))
}

/**
 * The offset of the RDATA in a message with one answer: header, root name, and the fixed fields.
 */
const RDATA_OFFSET = 12 + 1 + 10

/** Returns a record's RDATA in base64, without the length field. */
export function encodeRdata<Type extends 'CNAME' | 'NS' | 'SOA' | 'SRV' | 'TXT'>(
  type: Type,
  data: Data<Type>,
): string {
  const answer = { name: '.', type, ttl: 0, data } as Answer
  encode({ type: 'response', answers: [answer] }, scratch)
  return scratch.toString('base64', RDATA_OFFSET, encode.bytes)
}

/** **Source:** RFC 1035 §3.2.2, RFC 3596 §2.1, RFC 2782 */
const TYPE_CODES: Readonly<Record<string, number>> = { A: 1, AAAA: 28, SRV: 33 }
const ANSWER_COUNT_AT = 6
const TYPE_AT = 12 + 1

/**
 * Converts an RRset from the text format that is sent to `navstar-dns` into DNS answer records.
 * Returns an empty list for anything other than an A, AAAA or SRV RRset.
 */
export function decodeDnsRecords({ table, key, value }: CacheEntry): readonly Answer[] {
  const [name = '', type = ''] = key.split(' ')
  const code = TYPE_CODES[type]
  if (table !== 'record' || code === undefined) return []
  const [_ttl, ...texts] = value.split(/[ ,]/)
  return texts.flatMap((text) => {
    scratch.fill(0, 0, RDATA_OFFSET)
    scratch.writeUInt16BE(1, ANSWER_COUNT_AT)
    scratch.writeUInt16BE(code, TYPE_AT)
    scratch.writeUInt16BE(scratch.write(text, RDATA_OFFSET, 'base64'), RDATA_OFFSET - 2)
    return (decode(scratch).answers ?? []).map((answer) => ({ ...answer, name }))
  })
}

/** A buffer for encoding and decoding DNS messages. It can hold a record with two domain names. */
const scratch = Buffer.alloc(1024)

/** Returns an A or AAAA record per address, or none if the name is too long for DNS. */
export function buildAddressRecords(
  name: string,
  addresses: readonly Ip[],
): readonly ResourceRecord[] {
  if (!isValidName(name)) return []
  return addresses.map((address) => ({
    key: isIpv4(address) ? `${name} A` : `${name} AAAA`,
    data: encodeAddress(address),
  }))
}

/** The last result of {@link encodeAddress}. Most records of a task have the same address. */
let lastAddress = { address: '', data: '' }

function encodeAddress(address: Ip): string {
  if (address !== lastAddress.address) {
    writeIp(address, scratch, 0)
    lastAddress = { address, data: scratch.toString('base64', 0, isIpv4(address) ? 4 : 16) }
  }
  return lastAddress.data
}

/**
 * Returns an SRV record per name. Names that are too long for DNS are skipped.
 *
 * **Source:** dcos-net `dcos_dns.erl` (srv_record)
 */
export function buildSrvRecords(
  names: readonly string[],
  port: Port,
  target: string,
): readonly ResourceRecord[] {
  if (!isValidName(target)) return []
  scratch.writeUInt16BE(1, 0) // Priority
  scratch.writeUInt16BE(1, 2) // Weight
  scratch.writeUInt16BE(port, 4)
  const data = scratch.toString('base64', 0, writeName(target, 6))
  return names.filter(isValidName).map((name) => ({ key: `${name} SRV`, data }))
}

const DOT = 46

/**
 * Writes an ASCII domain name to the scratch buffer and returns the offset after it. This runs
 * twice for every task in the cluster, and is five times faster than {@link encodeRdata}.
 *
 * **Source:** RFC 1035 §3.1
 */
function writeName(name: string, start: number): number {
  const end = start + 1 + scratch.write(name, start + 1, 'latin1')
  let lengthAt = start
  for (let at = start + 1; at <= end; at++) {
    if (at < end && scratch[at] !== DOT) continue
    scratch[lengthAt] = at - lengthAt - 1
    lengthAt = at
  }
  scratch[end] = 0
  return end + 1
}

/** Returns the PTR record of an address, or none if the target is too long for DNS. */
export function buildPtrRecords(address: Ip, target: string): readonly ResourceRecord[] {
  if (!isValidName(target)) return []
  const data = scratch.toString('base64', 0, writeName(target, 0))
  return [{ key: `${toReverseName(address)} PTR`, data }]
}

/** Returns a CNAME record with a rank, or none if either name is too long for DNS. */
export function buildCnameRecords(
  name: string,
  target: string,
  rank: number,
): readonly ResourceRecord[] {
  if (!isValidName(name) || !isValidName(target)) return []
  return [{ key: `${name} CNAME`, data: scratch.toString('base64', 0, writeName(target, 0)), rank }]
}

/** `10.0.0.1` → `1.0.0.10.in-addr.arpa`. **Source:** RFC 1035 §3.5, RFC 3596 §2.5 */
export function toReverseName(address: Ip): string {
  if (isIpv4(address)) {
    writeIp(address, scratch, 0)
    return [scratch[3], scratch[2], scratch[1], scratch[0], 'in-addr.arpa'].join('.')
  }
  const digits = ipToBigint(address).toString(16).padStart(32, '0')
  return `${[...digits].reverse().join('.')}.ip6.arpa`
}

/**
 * The DNS records that one task or node wants to publish under a DNS name. If different services
 * want the same name, only one service's records are served.
 */
export interface DnsNameClaim {
  /**
   * Identifies the DNS name that a task or node wants to publish, e.g. `task app-group.marathon`.
   * If different services want the same name, only one of them gets it.
   */
  readonly subject: string
  /**
   * The service or node that wants to publish the DNS name, e.g. `app.group@marathon`. If several
   * want the same name, the one with the earliest `sinceMs` gets it, or else the one that sorts first.
   */
  readonly claimant: string
  /** The Unix time in milliseconds since which the claim exists. Only the names of tasks have one. */
  readonly sinceMs?: number
  /** A claim of a dead node loses to every claim of a live node. */
  readonly isOfDeadNode?: true
  readonly records: readonly ResourceRecord[]
}

/** A collection of the DNS records to serve. `put` adds records, and `drop` removes them. */
interface DnsRecordSink {
  put(records: readonly ResourceRecord[]): void
  drop(records: readonly ResourceRecord[]): void
}

interface Claimant<Source> {
  readonly claimant: string
  readonly isOfDeadNode: boolean
  /** The earliest time among the claims of `sources`. If undefined, it is computed when a conflict needs it. */
  sinceMs: number | undefined
  /**
   * The tasks or nodes that publish this DNS name together, such as all instances of one service.
   * Never empty.
   */
  readonly sources: Source[]
}

/**
 * Decides which DNS records are served when different services or nodes want the same DNS name. The
 * senior claimant gets the name (`base/name-seniority.ts`). Tasks of the same service do not
 * conflict, and can share one name.
 */
export class NameArbiter<Source> implements NameClaims {
  /** Called when the claims on a name change while it is contested, and when the contest ends. */
  onContestChanged: ((subject: string) => void) | undefined
  readonly #sets: DnsRecordSink
  readonly #claimsOf: (source: Source) => readonly DnsNameClaim[]
  /**
   * For each DNS name, the services or nodes that want to publish it; usually only one. Only the
   * records of the first in the list are served.
   */
  readonly #claimants = new Map<string, readonly Claimant<Source>[]>()
  /**
   * Maps a DNS name to the task or node that publishes it, if no other task or node wants the same
   * name. That is true of nearly every container's reverse DNS name. Storing such a name here takes
   * a quarter of the memory that it would take in `#claimants`.
   */
  readonly #soleSources = new Map<string, Source>()
  /**
   * The source that was added last, with its claims. The tasks of a service usually arrive one after
   * the other, and the second task needs the claims of the first for every name that they share.
   */
  #latest: { readonly source: Source; readonly claims: readonly DnsNameClaim[] } | undefined

  /**
   * @param claimsOf returns the DNS names, with their records, that a task or node wants to
   * publish. It must be a pure function, because it is called again to withdraw those records.
   */
  constructor(sets: DnsRecordSink, claimsOf: (source: Source) => readonly DnsNameClaim[]) {
    this.#sets = sets
    this.#claimsOf = claimsOf
  }

  /**
   * Yields each DNS name that several services or nodes want to publish, with a list of those on
   * live nodes. The first in the list is the one whose records are served.
   */
  *conflicts(): Iterable<readonly [subject: string, claimants: readonly string[]]> {
    for (const [subject, claimants] of this.#claimants) {
      if (claimants.length === 1) continue
      yield [
        subject,
        claimants.filter((each) => !each.isOfDeadNode).map(({ claimant }) => claimant),
      ]
    }
  }

  claimantsOf(subject: string): readonly string[] {
    return this.#readClaimants(subject).map(({ claimant }) => claimant)
  }

  earliestTimesOf(subject: string): ReadonlyMap<string, number> {
    const times = new Map<string, number>()
    for (const each of this.#readClaimants(subject)) {
      const sinceMs = this.#sinceMsOf(subject, each)
      times.set(each.claimant, Math.min(sinceMs, times.get(each.claimant) ?? sinceMs))
    }
    return times
  }

  put(source: Source): void {
    const claims = this.#claimsOf(source)
    for (const claim of claims) this.#put(claim, source)
    this.#latest = { source, claims }
  }

  /**
   * Withdraws the DNS records of a task or node. `source` must be the same object that was passed
   * to {@link put}.
   */
  drop(source: Source): void {
    for (const claim of this.#claimsOf(source)) this.#drop(claim, source)
  }

  #put(claim: DnsNameClaim, source: Source): void {
    const { subject, records, sinceMs = LAST_RANK_MS } = claim
    const claimants = this.#readClaimants(subject)
    const [winner] = claimants
    if (winner === undefined) {
      this.#soleSources.set(subject, source)
      this.#sets.put(records)
      return
    }
    const wasSole = this.#soleSources.delete(subject)
    const own = claimants.find((each) => isClaimOf(each, claim))
    own?.sources.push(source)
    if (own?.sinceMs !== undefined) own.sinceMs = Math.min(own.sinceMs, sinceMs)
    if (own === winner) this.#sets.put(records)
    if (own !== undefined && claimants.length === 1 && !wasSole) return
    this.#rank(subject, own ? claimants : [...claimants, toClaimant(claim, source)], winner)
  }

  /**
   * Returns the claimants of a DNS name, the winner first. If the name is in `#soleSources`, the
   * result is a new list, which is not stored yet.
   */
  #readClaimants(subject: string): readonly Claimant<Source>[] {
    const source = this.#soleSources.get(subject)
    if (source === undefined) return this.#claimants.get(subject) ?? []
    const claims = this.#latest?.source === source ? this.#latest.claims : this.#claimsOf(source)
    // A task or node may request the same DNS name twice. Only its first request was stored, so use
    // the first match.
    const claim = claims.find((each) => each.subject === subject)
    return claim === undefined ? [] : [toClaimant(claim, source)]
  }

  #drop(claim: DnsNameClaim, source: Source): void {
    const { subject, records, sinceMs = LAST_RANK_MS } = claim
    if (this.#soleSources.get(subject) === source) {
      this.#soleSources.delete(subject)
      this.#sets.drop(records)
      return
    }
    const claimants = this.#claimants.get(subject) ?? []
    const [winner] = claimants
    const own = claimants.find((each) => isClaimOf(each, claim))
    const at = own?.sources.indexOf(source) ?? -1
    if (own === undefined || winner === undefined || at < 0) return
    own.sources.splice(at, 1)
    if (own === winner) this.#sets.drop(records)
    if (own.sinceMs === sinceMs) {
      own.sinceMs = undefined
      if (claimants.length > 1) this.#sinceMsOf(subject, own, sinceMs)
    }
    const remaining = own.sources.length > 0 ? claimants : claimants.filter((each) => each !== own)
    if (claimants.length === 2) this.onContestChanged?.(subject)
    this.#rank(subject, remaining, winner)
  }

  /** Stores the claimants of a name in order of rank, and exchanges the records if the winner changes. */
  #rank(
    subject: string,
    claimants: readonly Claimant<Source>[],
    oldWinner: Claimant<Source>,
  ): void {
    const ranked = claimants.length > 1 ? this.#sort(subject, claimants) : claimants
    const [winner] = ranked
    if (winner === undefined) this.#claimants.delete(subject)
    else this.#claimants.set(subject, ranked)
    if (ranked.length > 1) this.onContestChanged?.(subject)
    if (winner === undefined || winner === oldWinner) return
    this.#sets.drop(this.#recordsOf(subject, oldWinner))
    this.#sets.put(this.#recordsOf(subject, winner))
  }

  #sort(subject: string, claimants: readonly Claimant<Source>[]): readonly Claimant<Source>[] {
    for (const each of claimants) this.#sinceMsOf(subject, each)
    return claimants.toSorted(
      (left, right) =>
        Number(left.isOfDeadNode) - Number(right.isOfDeadNode) || compareClaims(left, right),
    )
  }

  /**
   * Returns the earliest time among a claimant's tasks.
   *
   * @param floorMs a known lower bound. The tasks of a contested name all adopt the earliest time, so
   * the search usually ends at the first task.
   */
  #sinceMsOf(subject: string, claimant: Claimant<Source>, floorMs = 0): number {
    if (claimant.sinceMs !== undefined) return claimant.sinceMs
    let earliestMs = Number.POSITIVE_INFINITY
    for (const source of claimant.sources) {
      const claim = this.#findClaim(source, subject, claimant)
      earliestMs = Math.min(earliestMs, claim?.sinceMs ?? LAST_RANK_MS)
      if (earliestMs <= floorMs) break
    }
    claimant.sinceMs = earliestMs
    return earliestMs
  }

  #recordsOf(subject: string, claimant: Claimant<Source>): readonly ResourceRecord[] {
    return claimant.sources.flatMap(
      (source) => this.#findClaim(source, subject, claimant)?.records ?? [],
    )
  }

  #findClaim(
    source: Source,
    subject: string,
    claimant: Claimant<Source>,
  ): DnsNameClaim | undefined {
    return this.#claimsOf(source).find(
      (claim) => claim.subject === subject && isClaimOf(claimant, claim),
    )
  }
}

function toClaimant<Source>(claim: DnsNameClaim, source: Source): Claimant<Source> {
  const { claimant, isOfDeadNode = false, sinceMs = LAST_RANK_MS } = claim
  return { claimant, isOfDeadNode, sinceMs, sources: [source] }
}

function isClaimOf({ claimant, isOfDeadNode }: Claimant<unknown>, claim: DnsNameClaim): boolean {
  return claim.claimant === claimant && (claim.isOfDeadNode ?? false) === isOfDeadNode
}

/**
 * The parent domain of DC/OS' DNS zones.
 *
 * **Source:** dcos-net `dcos_dns_router.erl`, `dcos_dns_sup.erl`
 */
export const THISDCOS_DIRECTORY_ZONE = 'thisdcos.directory'
export { VIP_DNS_ZONE }
export const DCOS_ZONE: string = `dcos.${THISDCOS_DIRECTORY_ZONE}`
export const THIS_NODE_ZONE: string = `thisnode.${THISDCOS_DIRECTORY_ZONE}`
/** The zone that Mesos-DNS served in DC/OS. */
export const MESOS_ZONE = 'mesos'
/**
 * The zones that the site's DNS may serve too. Its records there take precedence over navstar's.
 *
 * **Source:** `native/dns/src/shared_zones.rs`
 */
export const SHARED_ZONES: readonly string[] = [MESOS_ZONE, 'zk', 'localhost']
