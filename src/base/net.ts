/**
 * Socket functions that several components share: name lookups, TCP reachability probes and private
 * Unix sockets.
 */

import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import { chmod, mkdir, rm } from 'node:fs/promises'
import { connect, type Server } from 'node:net'
import { networkInterfaces } from 'node:os'
import { dirname } from 'node:path'
import { type Ip, parseIp } from '../model/ip.ts'
import { raceWithAbort } from './clock.ts'

const LOOKUP_TIMEOUT_MS = 2000

/** Resolves a name with the host's resolver. The result is empty if that fails or takes two seconds. */
export async function lookUpAddresses(host: string): Promise<readonly Ip[]> {
  const timeout = AbortSignal.timeout(LOOKUP_TIMEOUT_MS)
  // A name that does not resolve, for any reason, has no address.
  const found = await raceWithAbort(lookup(host, { all: true }), timeout).catch(() => [])
  return found.flatMap(({ address }) => parseIp(address) ?? [])
}

/** Returns the addresses of this host's running links, loopback included. */
export function readOwnAddresses(): ReadonlySet<Ip> {
  const all = Object.values(networkInterfaces()).flatMap((link) => link ?? [])
  return new Set(all.flatMap(({ address }) => parseIp(address) ?? []))
}

/** A probe waits this long before it counts as failed: a round trip of a second, after one lost SYN. */
export const LATE_ANSWER_MS = 2200

export interface TcpProbeTarget {
  readonly address: string
  readonly port: number
}

/**
 * Opens and closes a TCP connection. Returns `connected`, `timeout`, or a code like `ECONNREFUSED`.
 */
export function probeTcpPort(
  { address: host, port }: TcpProbeTarget,
  timeoutMs: number,
): Promise<string> {
  const { promise, resolve } = Promise.withResolvers<string>()
  const socket = connect({ host, port, timeout: timeoutMs })
  const end = (result: string) => {
    socket.destroy()
    resolve(result)
  }
  socket.once('connect', () => end('connected'))
  // If this process was paused, the timeout can fire although the connection attempt has already
  // finished. Let the event loop check the socket once more before reporting a timeout.
  socket.once('timeout', () => setImmediate(end, 'timeout'))
  socket.once('error', (error: NodeJS.ErrnoException) => end(error.code ?? error.message))
  return promise
}

/**
 * The outcomes of a TCP connection attempt which mean that the target host itself did not respond.
 * They include errors that a router or the local kernel generates.
 */
const NO_RESPONSE: ReadonlySet<string> = new Set([
  'timeout',
  'ETIMEDOUT',
  'EHOSTUNREACH',
  'EHOSTDOWN',
])

/**
 * The port of tcpmux, which is obsolete and therefore closed on any host.
 *
 * **Source:** RFC 7805 §2
 */
export const UNUSED_TCP_PORT = 1

/**
 * Returns true if a host answers a TCP SYN, even with a reset. Both the target port and a port that
 * is normally closed are probed, in case a firewall drops one of them.
 */
export async function isHostReachable(target: TcpProbeTarget, timeoutMs: number): Promise<boolean> {
  const ports = [target.port, UNUSED_TCP_PORT]
  const answers = await Promise.all(
    ports.map((port) => probeTcpPort({ ...target, port }, timeoutMs)),
  )
  return !answers.every((answer) => NO_RESPONSE.has(answer))
}

/**
 * Listens on a Unix socket that only this user and root can open. A stale socket file is replaced.
 *
 * @throws Error if another process is listening on the path, or binding fails
 */
export async function listenPrivate(
  server: Server,
  options: { readonly path: string; readonly backlog?: number },
): Promise<void> {
  const { path } = options
  await mkdir(dirname(path), { recursive: true })
  if (await isSocketInUse(path)) throw new Error('another daemon listens there')
  await rm(path, { force: true })
  await once(server.listen(options), 'listening')
  await chmod(path, 0o600).catch((error) => {
    server.close()
    throw error
  })
}

async function isSocketInUse(path: string): Promise<boolean> {
  const probe = connect(path)
  try {
    await once(probe, 'connect')
    return true
  } catch {
    return false
  } finally {
    probe.destroy()
  }
}

/**
 * The `node:http` module. A regular `import` would also load its WebSocket client, which the daemon
 * does not use and which costs 13 MiB.
 */
export const http: typeof import('node:http') = process.getBuiltinModule('node:http')
