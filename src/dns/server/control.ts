/** What the daemon and `navstar-dns` say to each other: a JSON line, and one or more in answer. */
import { addAbortListener } from 'node:events'
import { createConnection } from 'node:net'
import { join } from 'node:path'
import type { Entry } from '../../base/entries.ts'

/** What can be asked. **Source:** `native/dns/src/control.rs` */
export type Request =
  | 'read'
  | 'status'
  | { readonly watch: number }
  | { readonly apply: readonly ServerChange[] }
  | { readonly query: NameQuestion }
  | { readonly flush: string }

/** What a client asks. */
export interface NameQuestion {
  readonly name: string
  /** E.g. `A`, `TYPE65`. */
  readonly type: string
}

/** An entry as it is to be; without a value it is to go. */
export type ServerChange = Omit<Entry, 'value'> & { readonly value?: string }

/** A line of an answer; which parts it has depends on the request. */
export interface Reply {
  readonly entries?: readonly Entry[]
  /** Grows with each change by anybody. */
  readonly revision?: number
  /** Why each change was refused. */
  readonly results?: readonly (string | null)[]
  readonly error?: string
}

/** How `navstar-dns` does. */
export interface ServerStatus {
  readonly pid: number
  readonly revision: number
  readonly listeners: readonly AddressStatus[]
  /** By name: how many names it has, and how many questions it had. */
  readonly zones: Readonly<Record<string, { readonly names: number; readonly queries: number }>>
  readonly counts: {
    /** By UDP and by TCP. */
    readonly queries: readonly [number, number]
    /** By response code. */
    readonly rcodes: readonly number[]
    readonly ignored: number
  }
  readonly forwarder: ForwarderStatus
}

/** Names of others. **Source:** `native/dns/src/forward/mod.rs` */
interface ForwarderStatus {
  readonly servers: readonly {
    readonly address: string
    /** What an answer took of late; a second for a failure. */
    readonly tookMs: number
    /** What came of the last question; null: there was none. */
    readonly last: string | null
    /** What came of how many questions: `answered`, `failed`, `silent` or `loop`. */
    readonly outcomes: Readonly<Record<string, number>>
  }[]
  /** Queries answered from the cache, with outdated answers, by a server, and refused. */
  readonly fresh: number
  readonly stale: number
  readonly missed: number
  readonly refused: number
  readonly cachedBytes: number
}

/** How a listen address does. */
export interface AddressStatus {
  /** Once bound where it really listens, e.g. `198.51.100.1:53`. */
  readonly address: string
  readonly state: 'starting' | 'listening' | 'absent' | 'failed'
  /** Why it does not listen. */
  readonly error?: string
}

/** As {@link converse}, for requests that get one line. */
export async function askServer<Answer = Reply>(
  directory: string,
  request: Request,
  signal?: AbortSignal,
): Promise<Answer> {
  for await (const reply of converse(directory, request, signal)) return reply as Answer
  throw new Error('navstar-dns broke off')
}

/**
 * Asks the server of that directory, line by line.
 *
 * @throws Error with the code of the socket's error, e.g. ENOENT or ECONNREFUSED: no server runs; the signal's reason
 */
export async function* converse(
  directory: string,
  request: Request,
  signal?: AbortSignal,
): AsyncGenerator<Reply> {
  const path = join(directory, 'dns.sock')
  const socket = createConnection(path).setEncoding('utf8')
  // Not the socket's own option `signal`: its listener stays after the socket has closed.
  using _ending = signal && addAbortListener(signal, () => socket.destroy(signal.reason))
  socket.end(`${JSON.stringify(request)}\n`)
  let rest = ''
  for await (const chunk of socket) {
    const lines = `${rest}${chunk}`.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) {
      const reply: Reply = JSON.parse(line)
      if (reply.error !== undefined) throw new Error(reply.error)
      yield reply
    }
  }
}
