/**
 * Diagnostic requests to `navstar-dns`: resolving a name with a trace, and flushing the cache.
 */
import { type Answer, decode } from 'dns-packet'
import { NavstarError } from '../base/errors.ts'
import { parseIp } from '../model/ip.ts'
import { type DnsQuestion, formatOutcome, sendControl } from './server/client.ts'
import { toReverseName } from './zones/records.ts'

/** The answer to a DNS query, and how the server found it. */
export interface NameExplanation {
  /** The response code, e.g. `NOERROR`. */
  readonly rcode: string
  /**
   * The answer section in zone file format: `web.marathon.l4lb.thisdcos.directory 5 A 11.0.0.1`.
   */
  readonly answers: readonly string[]
  /**
   * The local zone, domain alias or forwarding rule that handled the query. Null if none matched.
   */
  readonly matchedRule: MatchedRule | null
  /** The result of the DNS cache lookup. Null unless the query is forwarded to upstream servers. */
  readonly cache: 'fresh' | 'stale' | 'miss' | null
  /** The upstreams that were queried for this request. */
  readonly upstreams: readonly UpstreamQuery[] | null
}

/**
 * The local zone, domain alias or forwarding rule that handles a DNS query. It is chosen by the
 * longest suffix match on the queried name.
 */
interface MatchedRule {
  readonly kind: 'zone' | 'alias' | 'rule'
  readonly suffix: string
}

/** One query to an upstream, and its outcome. */
interface UpstreamQuery {
  readonly server: string
  readonly durationMs: number
  /** The outcome of the query. Null if a different upstream server responded first. */
  readonly outcome: string | null
}

/** The reply of `navstar-dns` to a traced query. **Source:** `native/dns/src/resolver.rs` */
interface ServerTrace extends Pick<NameExplanation, 'cache'> {
  /** The DNS response in Base64. */
  readonly answer: string
  readonly decider: MatchedRule | null
  readonly asked: readonly (Omit<UpstreamQuery, 'durationMs'> & { tookMs: number })[] | null
}

/**
 * Resolves a DNS name through `navstar-dns`, and reports how the answer was found. For an IP
 * address, it performs a reverse lookup.
 *
 * @param question an empty type means A for a name and PTR for an address
 * @throws NavstarError `DNS_QUERY_FAILED`
 */
export async function traceDnsQuery(
  directory: string,
  question: DnsQuestion,
): Promise<NameExplanation> {
  const address = parseIp(question.name)
  const name = address === undefined ? question.name : toReverseName(address)
  const type = question.type || (address === undefined ? 'A' : 'PTR')
  try {
    const reply = await sendControl<ServerTrace>(directory, { query: { name, type } })
    const { answer, decider, cache, asked } = reply
    const upstreams =
      asked?.map(({ server, tookMs, outcome }) => ({
        server,
        durationMs: tookMs,
        outcome: outcome && formatOutcome(outcome),
      })) ?? null
    const message = decode(Buffer.from(answer, 'base64'))
    const { rcode = '' } = message as { readonly rcode?: string }
    return {
      rcode,
      answers: (message.answers ?? []).map(formatRecord),
      matchedRule: decider,
      cache,
      upstreams,
    }
  } catch (cause) {
    throw new NavstarError('DNS_QUERY_FAILED', { attempt: `resolve ${name} ${type}`, cause })
  }
}

function formatRecord(record: Answer): string {
  if (!('data' in record)) return record.type
  const { name, type, data } = record
  const ttl = 'ttl' in record ? record.ttl : undefined
  return [name, ttl, type, formatRdata(data)].join(' ')
}

function formatRdata(data: unknown): string {
  if (Buffer.isBuffer(data)) return data.toString('base64')
  if (Array.isArray(data)) return data.map((part) => JSON.stringify(String(part))).join(' ')
  if (typeof data !== 'object' || data === null) return String(data)
  return Object.values(data).join(' ')
}

/**
 * Removes the cached responses for a name and all of its subdomains.
 *
 * @returns the number of responses that were removed
 * @throws NavstarError `DNS_QUERY_FAILED`
 */
export async function flushDnsName(directory: string, name: string): Promise<number> {
  try {
    return (await sendControl<{ readonly flushed: number }>(directory, { flush: name })).flushed
  } catch (cause) {
    throw new NavstarError('DNS_QUERY_FAILED', { attempt: `forget ${name}`, cause })
  }
}
