/** Exports the counters of `navstar-dns` to Prometheus. Each scrape sends one `status` request. */

import type { Registry } from 'prom-client'
import { defineScraped, type ScrapedMetric } from '../base/metrics.ts'
import type { DnsServerStatus } from './server/client.ts'
import { formatOutcome } from './server/client.ts'

/** The names of the DNS response codes, indexed by RCODE. **Source:** IANA DNS RCODEs */
const RCODES = ['NOERROR', 'FORMERR', 'SERVFAIL', 'NXDOMAIN', 'NOTIMP', 'REFUSED']

/** The DNS metrics by name. A name that ends in `_total` is a counter, and any other is a gauge. */
const METRICS: Readonly<Record<string, ScrapedMetric<DnsServerStatus>>> = {
  navstar_dns_queries_total: {
    help: 'Queries answered, by transport.',
    labels: ['transport'],
    valuesOf: ({ counts }) =>
      ['udp', 'tcp'].map((transport, index) => [[transport], counts.queries[index] ?? 0]),
  },
  navstar_dns_responses_total: {
    help: 'Responses by response code: NOERROR, NXDOMAIN, SERVFAIL, …',
    labels: ['rcode'],
    valuesOf: ({ counts }) =>
      [...counts.rcodes.entries()]
        .filter(([, count]) => count > 0)
        .map(([rcode, count]) => [[RCODES[rcode] ?? String(rcode)], count]),
  },
  navstar_dns_ignored_total: {
    help: 'Packets that were ignored because they are not DNS queries.',
    valuesOf: ({ counts }) => [[[], counts.ignored]],
  },
  navstar_dns_zone_queries_total: {
    help: 'Queries for names in a local zone.',
    labels: ['zone'],
    valuesOf: ({ zones }) => Object.entries(zones).map(([zone, { queries }]) => [[zone], queries]),
  },
  navstar_dns_zone_names: {
    help: 'Names with records in a zone.',
    labels: ['zone'],
    valuesOf: ({ zones }) => Object.entries(zones).map(([zone, { names }]) => [[zone], names]),
  },
  navstar_dns_addresses: {
    help: 'DNS listen addresses by state: starting, listening, absent (not configured on the host), failed.',
    labels: ['state'],
    valuesOf: ({ listeners }) => listeners.map(({ state }) => [[state], 1]),
  },
  navstar_dns_forwarded_total: {
    help: 'Queries for names outside the local zones, by result: fresh or stale (cache hit), missed (sent upstream), refused.',
    labels: ['result'],
    valuesOf: ({ forwarder }) =>
      (['fresh', 'stale', 'missed', 'refused'] as const).map((each) => [[each], forwarder[each]]),
  },
  navstar_dns_cache_bytes: {
    help: 'Memory used by cached responses.',
    valuesOf: ({ forwarder }) => [[[], forwarder.cachedBytes]],
  },
  navstar_dns_upstream_queries_total: {
    help: 'Queries sent to an upstream, by outcome: answered, failed, timeout, loop.',
    labels: ['upstream', 'outcome'],
    valuesOf: ({ forwarder }) =>
      forwarder.servers.flatMap(({ address, outcomes }) =>
        Object.entries(outcomes).map(
          ([outcome, count]) => [[address, formatOutcome(outcome)], count] as const,
        ),
      ),
  },
  navstar_dns_upstream_duration_seconds: {
    help: 'Recent response time of an upstream. A failure counts as one second.',
    labels: ['upstream'],
    valuesOf: ({ forwarder }) =>
      forwarder.servers.map(({ address, tookMs }) => [[address], tookMs / 1000]),
  },
}

/**
 * Registers the DNS metrics.
 *
 * @param readStatus returns undefined while no server is running
 */
export function dnsMetrics(
  registry: Registry,
  readStatus: () => Promise<DnsServerStatus | undefined> = async () => undefined,
): void {
  defineScraped(registry, METRICS, readStatus)
}
