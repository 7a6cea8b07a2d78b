/**
 * Routes that trace a DNS query and flush the DNS cache. This file also builds the DNS section of
 * `/v1/navstar/status`.
 */

import * as v from 'valibot'
import type { UserFacingError } from '../../base/errors.ts'
import type { DnsComponent } from '../../dns/dns.ts'
import type { ApiRoutes } from '../route.ts'

/** The DNS section of `/v1/navstar/status`. */
export interface DnsStatusView {
  /** True if `navstar-dns` has received all current DNS records. */
  readonly isInSync: boolean
  readonly lastError?: UserFacingError
  /** The listen addresses of `navstar-dns`. Empty if it is disabled or not running. */
  readonly addresses: readonly { readonly address: string; readonly state: string }[]
  /** Human-readable descriptions of DNS failures, such as an address that cannot be bound. */
  readonly problems: readonly string[]
}

export async function describeDnsStatus(dns: DnsComponent): Promise<DnsStatusView> {
  const { isInSync, lastError } = dns.status
  return { isInSync, ...(lastError && { lastError }), ...(await dns.inspect()) }
}

/**
 * Returns the routes for a DNS lookup (`?name=web.marathon.mesos&type=A`) and for a cache flush
 * (body `{ "name": "example.com" }`).
 */
export function createDnsRoutes({ dns }: { readonly dns: DnsComponent }): ApiRoutes {
  return {
    '/v1/navstar/dns/query': (query) =>
      dns.explain({ name: query.get('name') ?? '.', type: query.get('type') ?? '' }),
    'POST /v1/navstar/dns/flush': async (_query, body) => ({
      flushed: await dns.flush(String(v.parse(flushRequestSchema, body).name)),
    }),
  }
}

const flushRequestSchema = v.fallback(v.object({ name: v.optional(v.unknown()) }), {})
