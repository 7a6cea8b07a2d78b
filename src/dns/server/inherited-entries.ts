/**
 * Protects the zones and RRsets that `navstar-dns` served before the daemon started. Until the
 * cluster's current records have arrived, the desired entries come from a file that may be outdated
 * or missing, so the server can be more up to date than they are.
 *
 * While the daemon joins the cluster, such an entry is left unchanged. If the join ends without the
 * cluster's whole state, changes are merged into it: an address in the server stays until the
 * desired RRset has listed it and then withdrawn it.
 */
import type { ExternalTableRow } from '../../base/entry-cache.ts'
import { PackedStringMap } from '../../base/packed-map.ts'

/** The keys of the entries that depend on peers. All other entries come from the configuration. */
const CLUSTER_ENTRY = /^zone |^record .* (A|AAAA|SRV|PTR)$/

/** The server's entries, keyed by `<table> <key>`, that the desired ones do not explain yet. */
export class InheritedDnsEntries {
  /** True once the first attempt to join the cluster has ended. */
  isSettled = false
  readonly #values = new PackedStringMap()

  /** Stores an entry that was read from the server and that differs from the desired one. */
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

  /** Returns the entry that the server must have, given the desired one. */
  merge(key: string, desired: ExternalTableRow | undefined): ExternalTableRow | undefined {
    const inherited = this.#values.get(key)
    if (inherited === undefined) return desired
    const table = key.slice(0, key.indexOf(' '))
    const withValue = (value: string) => ({ table, key: key.slice(table.length + 1), value })
    if (desired?.value === inherited) {
      this.#values.delete(key)
      return desired
    }
    if (desired === undefined || table === 'zone' || !this.isSettled) return withValue(inherited)
    // The value of an RRset is its TTL, its preferred records and optionally its last records.
    const [ttl, first = '', ...last] = desired.value.split(' ')
    const listed = new Set(desired.value.split(/[ ,]/))
    const [, ...inheritedRecords] = inherited.split(/[ ,]/)
    const unexplained = inheritedRecords.filter((record) => !listed.has(record))
    // An address has only one PTR record, so a desired one replaces an inherited one.
    if (unexplained.length === 0 || key.endsWith(' PTR')) {
      this.#values.delete(key)
      return desired
    }
    this.#values.set(key, `${ttl} ${unexplained.join()}`)
    return withValue([ttl, [...first.split(','), ...unexplained].sort().join(), ...last].join(' '))
  }
}
