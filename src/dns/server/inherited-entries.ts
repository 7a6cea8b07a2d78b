/**
 * Keeps a restarted daemon from overwriting DNS data with older data. The DNS server `navstar-dns`
 * keeps running while the daemon restarts. The daemon starts from a state file that may be outdated
 * or missing, so the server's zones and RRsets can be newer than the daemon's.
 *
 * While the daemon joins the cluster, it leaves the server's existing zones and RRsets unchanged.
 * If the join ends without the current records of all nodes, the daemon merges its changes into the
 * server's RRsets. An address that the server already had is removed only after the daemon has seen
 * that address published and then withdrawn.
 */
import type { CacheEntry } from '../../base/entry-cache.ts'
import { PackedMap } from '../../base/packed-map.ts'
import { type Ip, ipFromBigint } from '../../model/ip.ts'

/**
 * Matches the keys of the DNS server's entries whose content depends on data from other nodes. All
 * other entries come from this host.
 */
const CLUSTER_ENTRY = /^(zone|view) |^record .* (A|AAAA|SRV|PTR|CNAME)$/
/** Matches the RRsets to which several nodes contribute. A new value replaces any other entry. */
const SHARED_RRSET = /^record .* (A|AAAA|SRV)$/

/**
 * The zones and RRsets that `navstar-dns` already served when the daemon started, and that differ
 * from the daemon's desired DNS data. They are preserved because the daemon's data may still be
 * incomplete. Keys have the form `record web.marathon.mesos A`.
 */
export class InheritedEntries {
  /** True once the first attempt to join the cluster has ended. */
  isSettled = false
  readonly #values = new PackedMap()

  /**
   * Remembers a zone or RRset that was read from `navstar-dns` and differs from the daemon's
   * desired DNS data. It is then preserved while the daemon is still loading the cluster's records.
   */
  add(key: string, value: string): void {
    if (CLUSTER_ENTRY.test(key)) this.#values.set(key, value)
  }

  has(key: string): boolean {
    return this.#values.has(key)
  }

  keys(): Iterable<string> {
    return this.#values.keys()
  }

  clear(): void {
    this.#values.clear()
  }

  /**
   * Returns the zone or RRset that the DNS server should serve under `key`. The result combines
   * `desired` with the data that the server had before this daemon started, because `desired` may
   * be outdated until the peers' records have arrived.
   */
  merge(key: string, desired: CacheEntry | undefined): CacheEntry | undefined {
    const inherited = this.#values.get(key)
    if (inherited === undefined) return desired
    const table = key.slice(0, key.indexOf(' '))
    const withValue = (value: string) => ({ table, key: key.slice(table.length + 1), value })
    if (desired?.value === inherited) {
      this.#values.delete(key)
      return desired
    }
    if (desired === undefined || table === 'zone' || !this.isSettled) return withValue(inherited)
    // An RRset is encoded as up to three space-separated fields: the TTL, the records that go first
    // in a DNS answer, and optionally the records that go last.
    const [ttl, first = '', ...last] = desired.value.split(' ')
    const listed = new Set(desired.value.split(/[ ,]/))
    const [, ...inheritedRecords] = inherited.split(/[ ,]/)
    const unexplained = inheritedRecords.filter((record) => !listed.has(record))
    if (unexplained.length === 0 || !SHARED_RRSET.test(key)) {
      this.#values.delete(key)
      return desired
    }
    this.#values.set(key, `${ttl} ${unexplained.join()}`)
    return withValue([ttl, [...first.split(','), ...unexplained].sort().join(), ...last].join(' '))
  }
}

/** Decodes an A or AAAA RRset, which consists of a TTL and the base64-encoded data of each record. */
export function addressesInRrSet(value: string): readonly Ip[] {
  const [, ...records] = value.split(/[ ,]/)
  return records
    .map((data) => Buffer.from(data, 'base64').toString('hex'))
    .filter((hex) => hex.length === 8 || hex.length === 32)
    .map((hex) => ipFromBigint(BigInt(`0x${hex}`), hex.length === 8 ? 4 : 6))
}
