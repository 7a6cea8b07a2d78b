/**
 * The client for the control socket of `navstar-dns`. Each connection carries one request as a line
 * of JSON, and one or more JSON lines in reply. The property names in this file are the wire
 * format, and a daemon may be connected to a server of an older version.
 */
import { addAbortListener } from 'node:events'
import { createConnection } from 'node:net'
import { join } from 'node:path'
import type { CacheEntry } from '../../base/entry-cache.ts'

/** A request on the control socket. **Source:** `native/dns/src/control.rs` */
export type ControlRequest =
  | 'read'
  | 'status'
  | { readonly watch: number }
  | { readonly watchFailures: readonly string[] }
  | { readonly apply: readonly DnsUpdate[] }
  | { readonly query: DnsQuestion }
  | { readonly flush: string }

/** The question section of a DNS query. */
export interface DnsQuestion {
  readonly name: string
  /** The record type, e.g. `A` or `TYPE65`. */
  readonly type: string
}

/**
 * Sets one configuration item of `navstar-dns`, such as an RRset or a forwarding rule. If `value`
 * is absent, the item is removed.
 */
export type DnsUpdate = Omit<CacheEntry, 'value'> & { readonly value?: string }

/**
 * One JSON line of a reply on the control socket. The request determines which fields are present.
 */
export interface ControlReply {
  readonly entries?: readonly CacheEntry[]
  /** The revision number of the `navstar-dns` configuration. It increases with every change. */
  readonly revision?: number
  /**
   * One result per configuration change in an `apply` request: an error message, or null on
   * success.
   */
  readonly results?: readonly (string | null)[]
  /** The number of failed lookups per name, in reply to `watchFailures`. */
  readonly failures?: Readonly<Record<string, number>>
  readonly error?: string
}

/** The reply of `navstar-dns` to a `status` request. */
export interface DnsServerStatus {
  readonly pid: number
  readonly revision: number
  readonly listeners: readonly DnsListenerStatus[]
  /** The number of names and of queries for each zone, keyed by the zone's name. */
  readonly zones: Readonly<Record<string, { readonly names: number; readonly queries: number }>>
  readonly counts: {
    /** The number of queries over UDP and over TCP. */
    readonly queries: readonly [number, number]
    /** The number of responses, indexed by RCODE. */
    readonly rcodes: readonly number[]
    readonly ignored: number
  }
  readonly forwarder: ForwarderStatus
}

/**
 * Statistics of the DNS queries that `navstar-dns` forwards to upstream servers.
 *
 * **Source:** `native/dns/src/forward/mod.rs`
 */
interface ForwarderStatus {
  readonly servers: readonly {
    readonly address: string
    /** The upstream server's recent response time. A failed query counts as one second. */
    readonly tookMs: number
    /** The outcome of the last query, or null if the upstream has not been queried. */
    readonly last: string | null
    /** The number of queries by outcome: `answered`, `failed`, `silent` (timeout) or `loop`. */
    readonly outcomes: Readonly<Record<string, number>>
  }[]
  /**
   * The number of queries for external names that were answered from an unexpired cache entry.
   * `stale` counts answers from expired entries, `missed` counts queries that were sent upstream,
   * and `refused` counts rejected queries.
   */
  readonly fresh: number
  readonly stale: number
  readonly missed: number
  readonly refused: number
  readonly cachedBytes: number
}

/** The state of one address on which `navstar-dns` is configured to listen. */
export interface DnsListenerStatus {
  /**
   * The listen address, e.g. `198.51.100.1:53`. Once the socket is bound, it has the actual port.
   */
  readonly address: string
  readonly state: 'starting' | 'listening' | 'absent' | 'failed'
  /** The reason why the server is not listening on the address. */
  readonly error?: string
}

/**
 * Sends a control request to `navstar-dns` and returns its one-line reply. Throws the same errors
 * as {@link streamControl}.
 */
export async function sendControl<Answer = ControlReply>(
  directory: string,
  request: ControlRequest,
  signal?: AbortSignal,
): Promise<Answer> {
  for await (const reply of streamControl(directory, request, signal)) return reply as Answer
  throw new Error('navstar-dns closed the connection without a reply')
}

/**
 * Sends a control request to the `navstar-dns` whose socket is in `directory`, and yields each line
 * of the reply.
 *
 * @throws Error the socket's error (ENOENT and ECONNREFUSED mean that no server is running), the
 * server's error message, or the signal's reason
 */
export async function* streamControl(
  directory: string,
  request: ControlRequest,
  signal?: AbortSignal,
): AsyncGenerator<ControlReply> {
  const path = join(directory, 'dns.sock')
  const socket = createConnection(path).setEncoding('utf8')
  // Handle the abort here instead of passing `signal` to `createConnection`. Node.js would leave
  // its abort listener on the signal after the socket has closed, which leaks memory.
  using _abortListener = signal && addAbortListener(signal, () => socket.destroy(signal.reason))
  socket.end(`${JSON.stringify(request)}\n`)
  let rest = ''
  for await (const chunk of socket) {
    const lines = `${rest}${chunk}`.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) {
      const reply: ControlReply = JSON.parse(line)
      if (reply.error !== undefined) throw new Error(reply.error)
      yield reply
    }
  }
}

/**
 * Formats the outcome of a query to an upstream DNS server for display. `navstar-dns` reports a
 * timeout as `silent`, which is shown as `timeout`.
 */
export function formatOutcome(outcome: string): string {
  return outcome === 'silent' ? 'timeout' : outcome
}

/** Returns undefined unless the server answers. Each caller treats that as a server that is down. */
export function tryReadStatus(
  directory: string,
  signal?: AbortSignal,
): Promise<DnsServerStatus | undefined> {
  // The cause makes no difference here, and the reconciler of the server reports it.
  return sendControl<DnsServerStatus>(directory, 'status', signal).catch(() => undefined)
}
