/**
 * Routes that trace a DNS query and flush the DNS cache. This file also builds the DNS section of
 * `/v1/navstar/status`.
 */

import { setImmediate as yieldToEventLoop } from 'node:timers/promises'
import * as v from 'valibot'
import { type DnsComponent, decodeDnsRecords } from '../../dns/dns.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

/** The DNS section of `/v1/navstar/status`. */
export interface DnsStatusView {
  /** True if `navstar-dns` has received all current DNS records. */
  readonly isInSync: boolean
  /** The listen addresses of `navstar-dns`. Empty if it is disabled or not running. */
  readonly addresses: readonly { readonly address: string; readonly state: string }[]
}

export async function describeDns(dns: DnsComponent): Promise<DnsStatusView> {
  return { isInSync: dns.status.isInSync, ...(await dns.inspect()) }
}

/**
 * Returns the routes for a DNS lookup (`?name=web.marathon.mesos&type=A`) and for a cache flush
 * (body `{ "name": "example.com" }`).
 */
export function dnsRoutes({ dns }: { readonly dns: DnsComponent }): ApiRoutes {
  return {
    '/v1/navstar/dns/query': (query) =>
      dns.explain({ name: query.get('name') ?? '.', type: query.get('type') ?? '' }),
    'POST /v1/navstar/dns/flush': async (_query, body) => ({
      flushed: await dns.flush(String(v.parse(flushRequestSchema, body).name)),
    }),
  }
}

const flushRequestSchema = v.fallback(v.object({ name: v.optional(v.unknown()) }), {})

/** The response of `/v1/navstar/dns/records?q=web`. `q` matches part of a name, or a whole value. */
export interface DnsRecordsView {
  /** The number of matching records. At most 1000 of them are listed. */
  readonly total: number
  readonly records: readonly {
    readonly name: string
    readonly type: string
    readonly value: string
  }[]
}

const MAX_LISTED_RECORDS = 1000
const ENTRIES_PER_YIELD = 1000

/** Lists the address, alias and service records of navstar's own zones that match `word`. */
export async function listOwnRecords(
  zones: Components['zones'],
  word: string,
): Promise<DnsRecordsView> {
  const text = word.toLowerCase()
  const records: DnsRecordsView['records'][number][] = []
  let total = 0
  for (const [index, entry] of [...zones.entries.snapshot.rows.values()].entries()) {
    if (index % ENTRIES_PER_YIELD === 0) await yieldToEventLoop()
    const found = decodeDnsRecords(entry)
      .flatMap(toRow)
      .filter(({ name, value }) => name.includes(text) || value === text)
    total += found.length
    records.push(...found.slice(0, MAX_LISTED_RECORDS - records.length))
  }
  return { total, records: records.sort((left, right) => (left.name < right.name ? -1 : 1)) }
}

function toRow(record: ReturnType<typeof decodeDnsRecords>[number]): DnsRecordsView['records'] {
  if (!('data' in record)) return []
  const { name, type, data } = record
  if (type === 'SRV') return [{ name, type, value: `${data.target}:${data.port}` }]
  return typeof data === 'string' ? [{ name, type, value: data }] : []
}
