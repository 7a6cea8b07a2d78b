/**
 * Builds DNS records in the form that `navstar-dns` accepts: a key such as `web.marathon.mesos A`,
 * and the RDATA in base64.
 *
 * Two classes combine the records of all tasks and nodes. {@link DnsNameConflictResolver} picks one
 * winner when different services map to the same DNS name. {@link RrSetTable} merges the winners'
 * records into RRsets, with reference counts, because several tasks can contribute the same record.
 */
import { type Answer, decode, encode } from 'dns-packet'
import type { ExternalTableRow } from '../../base/entry-cache.ts'
import { Table } from '../../base/table.ts'
import { type Ip, ipToBigint, isIpv4, writeIp } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'

/** One DNS resource record. */
export interface DnsResourceRecord {
  /** The owner name and record type, e.g. `web.marathon.mesos A`. */
  readonly key: string
  readonly data: string
  /**
   * If set, this record is listed last in its RRset, so that clients try it last. It is set for
   * unhealthy tasks and for tasks on suspect nodes.
   */
  readonly isLastResort?: boolean
}

type Data<Type> = Extract<Answer, { readonly type: Type }> extends { data: infer D } ? D : never

/** Checks the length limits for names and labels. **Source:** RFC 1035 §2.3.4 */
function isValidName(name: string): boolean {
  return name.length <= 253 && !/[^.]{64}/.test(name)
}

/**
 * The offset of the RDATA in a message with one answer: header, root name, and the fixed fields.
 */
const RDATA_OFFSET = 12 + 1 + 10

/** Returns a record's RDATA in base64, without the length field. */
export function encodeRdata<Type extends 'CNAME' | 'NS' | 'PTR' | 'SOA' | 'SRV'>(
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
export function decodeDnsRecords({ table, key, value }: ExternalTableRow): readonly Answer[] {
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
): readonly DnsResourceRecord[] {
  if (!isValidName(name)) return []
  return addresses.map((address) => {
    writeIp(address, scratch, 0)
    return isIpv4(address)
      ? { key: `${name} A`, data: scratch.toString('base64', 0, 4) }
      : { key: `${name} AAAA`, data: scratch.toString('base64', 0, 16) }
  })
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
): readonly DnsResourceRecord[] {
  if (!isValidName(target)) return []
  const data = encodeRdata('SRV', { priority: 1, weight: 1, port, target })
  return names.flatMap((name) => (isValidName(name) ? { key: `${name} SRV`, data } : []))
}

/** Returns the PTR record of an address, or none if the target is too long for DNS. */
export function buildPtrRecords(address: Ip, target: string): readonly DnsResourceRecord[] {
  if (!isValidName(target)) return []
  return [{ key: `${toReverseDnsName(address)} PTR`, data: encodeRdata('PTR', target) }]
}

/** `10.0.0.1` → `1.0.0.10.in-addr.arpa`. **Source:** RFC 1035 §3.5, RFC 3596 §2.5 */
export function toReverseDnsName(address: Ip): string {
  if (isIpv4(address)) return `${address.split('.').reverse().join('.')}.in-addr.arpa`
  const digits = ipToBigint(address).toString(16).padStart(32, '0')
  return `${[...digits].reverse().join('.')}.ip6.arpa`
}

/**
 * The TTL of all DNS records that navstar serves, except NS. **Source:** dcos-net `dcos_dns.erl`
 */
export const DNS_TTL_SECONDS = 5
const NS_TTL_SECONDS = 3600

/**
 * Counts how many tasks or nodes contribute each record of an RRset, keyed by the record's RDATA in
 * base64. A key that starts with `-` denotes a record that goes last in DNS answers, such as that
 * of an unhealthy task.
 */
type Counts = ReadonlyMap<string, number>

/** An RRset (all DNS records with one name and type), encoded for the `navstar-dns` server. */
interface RrSet extends ExternalTableRow {
  /**
   * How many tasks or nodes contribute each record of the RRset. To save memory, this is omitted in
   * the common case that every record has exactly one contributor, and that one is healthy.
   */
  readonly counts?: Counts
}

/** Merges individual DNS records into RRsets. A change rebuilds only the RRsets that it affects. */
export class RrSetTable {
  /**
   * The RRsets, zones and aliases for `navstar-dns`, with keys such as `record web.marathon.mesos
   * A`.
   */
  readonly entries: Table<string, ExternalTableRow> = new Table()
  /**
   * The RRsets that were modified but not yet published by {@link flush}. For each record in them,
   * it holds the number of tasks or nodes that contribute the record.
   */
  readonly #changed = new Map<string, Map<string, number>>()

  put(records: readonly DnsResourceRecord[]): void {
    for (const record of records) this.#count(record, 1)
  }

  /** Withdraws DNS records that were added with {@link put}. */
  drop(records: readonly DnsResourceRecord[]): void {
    for (const record of records) this.#count(record, -1)
  }

  /**
   * Publishes all modified RRsets in one update of `entries`, from which they are sent to
   * `navstar-dns`. `extraEntries` adds zone and alias definitions to the same update.
   */
  flush(extraEntries: readonly ExternalTableRow[], isComplete: boolean): void {
    const { rows } = this.entries.snapshot
    const changes = new Map<string, ExternalTableRow | undefined>()
    for (const [row, counts] of this.#changed) changes.set(row, buildRrSet(row, counts))
    for (const entry of extraEntries) {
      const row = `${entry.table} ${entry.key}`
      if (rows.get(row)?.value !== entry.value) changes.set(row, entry)
    }
    this.#changed.clear()
    this.entries.update(changes, isComplete)
  }

  #count({ key, data, isLastResort }: DnsResourceRecord, change: 1 | -1): void {
    const row = `record ${key}`
    const counts = this.#changed.get(row) ?? readCounts(this.entries.snapshot.rows.get(row))
    const text = isLastResort ? `-${data}` : data
    const count = (counts.get(text) ?? 0) + change
    if (count === 0) counts.delete(text)
    else counts.set(text, count)
    this.#changed.set(row, counts)
  }
}

function readCounts(set: RrSet | undefined): Map<string, number> {
  if (set?.counts !== undefined) return new Map(set.counts)
  const [, list] = set?.value.split(' ') ?? []
  return new Map(list?.split(',').map((data) => [data, 1]))
}

/**
 * Encodes an RRset for `navstar-dns` as up to three fields: the TTL, the preferred records, and the
 * records that go last in answers (such as those of unhealthy tasks). Returns undefined if the
 * RRset is empty.
 */
function buildRrSet(row: string, counts: Counts): RrSet | undefined {
  if (counts.size === 0) return undefined
  const texts = [...counts.keys()]
  const first = texts.filter((text) => !text.startsWith('-'))
  const last = texts.flatMap((text) =>
    text.startsWith('-') && !counts.has(text.slice(1)) ? text.slice(1) : [],
  )
  const ttlSeconds = row.endsWith(' NS') ? NS_TTL_SECONDS : DNS_TTL_SECONDS
  const lists = [first, last].filter(({ length }) => length > 0).map((list) => list.sort().join())
  const set = { table: 'record', key: row.slice(7), value: [ttlSeconds, ...lists].join(' ') }
  const isPlain = first.length === counts.size && [...counts.values()].every((count) => count === 1)
  return isPlain ? set : { ...set, counts }
}

/**
 * The DNS records that one task or node wants to publish under a DNS name. If different services
 * want the same name, only one service's records are served.
 */
export interface DnsNameOwnershipRequest {
  /**
   * Identifies the DNS name that a task or node wants to publish, e.g. `task app-group.marathon`.
   * If different services want the same name, only one of them gets it.
   */
  readonly subject: string
  /**
   * The service or node that wants to publish the DNS name, e.g. `app.group@marathon`. If several
   * want the same name, the alphabetically first gets it.
   */
  readonly claimant: string
  readonly records: readonly DnsResourceRecord[]
}

interface Claimant<Source> {
  readonly claimant: string
  /**
   * The tasks (or nodes) that publish DNS records under one name without conflict, such as the
   * instances of one service. Never empty.
   */
  readonly sources: Source[]
}

/**
 * Resolves conflicts in which different services or nodes map to the same DNS name. Only the
 * winner's records are served. Many tasks can share a name without conflict if they belong to the
 * same service.
 */
export class DnsNameConflictResolver<Source> {
  readonly #sets: RrSetTable
  readonly #claimsOf: (source: Source) => readonly DnsNameOwnershipRequest[]
  /**
   * For each DNS name, the services or nodes that want to publish it; usually only one. Only the
   * records of the first in the list are served.
   */
  readonly #claimants = new Map<string, readonly Claimant<Source>[]>()

  /**
   * @param claimsOf returns the DNS names, with their records, that a task or node wants to
   * publish. It must be a pure function, because it is called again to withdraw those records.
   */
  constructor(sets: RrSetTable, claimsOf: (source: Source) => readonly DnsNameOwnershipRequest[]) {
    this.#sets = sets
    this.#claimsOf = claimsOf
  }

  /**
   * Yields each DNS name that several services or nodes want to publish, with a list of them. The
   * first in the list is the one whose records are served.
   */
  *conflicts(): Iterable<readonly [subject: string, claimants: readonly string[]]> {
    for (const [subject, claimants] of this.#claimants) {
      if (claimants.length > 1) yield [subject, claimants.map(({ claimant }) => claimant)]
    }
  }

  put(source: Source): void {
    for (const { subject, claimant, records } of this.#claimsOf(source)) {
      const claimants = this.#claimants.get(subject) ?? []
      const [winner] = claimants
      const own = claimants.find((each) => each.claimant === claimant)
      if (own !== undefined) own.sources.push(source)
      else {
        const all = [...claimants, { claimant, sources: [source] }]
        this.#claimants.set(subject, all.length === 1 ? all : all.sort(compareClaimants))
        if (winner !== undefined && claimant < winner.claimant)
          this.#sets.drop(this.#recordsOf(subject, winner))
      }
      if (winner === undefined || claimant <= winner.claimant) this.#sets.put(records)
    }
  }

  /**
   * Withdraws the DNS records of a task or node. `source` must be the same object that was passed
   * to {@link put}.
   */
  drop(source: Source): void {
    for (const claim of this.#claimsOf(source)) this.#drop(claim, source)
  }

  #drop({ subject, claimant, records }: DnsNameOwnershipRequest, source: Source): void {
    const claimants = this.#claimants.get(subject) ?? []
    const own = claimants.find((each) => each.claimant === claimant)
    const at = own?.sources.indexOf(source) ?? -1
    if (own === undefined || at < 0) return
    own.sources.splice(at, 1)
    const isWinner = own === claimants[0]
    if (isWinner) this.#sets.drop(records)
    if (own.sources.length > 0) return
    const remaining = claimants.filter((each) => each !== own)
    const [nextWinner] = remaining
    if (nextWinner === undefined) this.#claimants.delete(subject)
    else this.#claimants.set(subject, remaining)
    if (nextWinner !== undefined && isWinner) this.#sets.put(this.#recordsOf(subject, nextWinner))
  }

  #recordsOf(
    subject: string,
    { claimant, sources }: Claimant<Source>,
  ): readonly DnsResourceRecord[] {
    const claims = sources.flatMap((source) => this.#claimsOf(source))
    return claims.flatMap((claim) =>
      claim.subject === subject && claim.claimant === claimant ? claim.records : [],
    )
  }
}

function compareClaimants(left: Claimant<unknown>, right: Claimant<unknown>): number {
  return left.claimant < right.claimant ? -1 : 1
}

/**
 * The parent domain of DC/OS' DNS zones.
 *
 * **Source:** dcos-net `dcos_dns_router.erl`, `dcos_dns_sup.erl`
 */
export const THISDCOS_DIRECTORY_ZONE = 'thisdcos.directory'
export const VIP_DNS_ZONE: string = `l4lb.${THISDCOS_DIRECTORY_ZONE}`
export const DCOS_ZONE: string = `dcos.${THISDCOS_DIRECTORY_ZONE}`
export const THIS_NODE_ZONE: string = `thisnode.${THISDCOS_DIRECTORY_ZONE}`
/** The zone that Mesos-DNS served in DC/OS. */
export const MESOS_ZONE = 'mesos'
