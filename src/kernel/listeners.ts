/**
 * Reads which local users own the sockets of this network namespace. Any user can listen on a free
 * port above 1023, so a port number alone does not identify a local server.
 *
 * **Source:** `Documentation/networking/proc_net_tcp.rst`
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { connect, type Socket } from 'node:net'
import { type Ip, isIpv4, isLoopback, parseIp, readIp } from '../model/ip.ts'
import type { Protocol } from '../model/port.ts'

/** A socket of this network namespace. An IPv4-mapped address is given as IPv4. */
export interface LocalSocket {
  readonly address: Ip
  readonly port: number
  readonly remotePort: number
  /** The id of the user that created the socket. */
  readonly uid: number
  /** The number in the links `/proc/PID/fd/N` of the processes that have the socket. */
  readonly inode: number
  /** For a TCP listener, the connections that wait for `accept`. Otherwise the unread bytes. */
  readonly queueLength: number
}

/** The values of the state column. An unconnected UDP socket is in the state TCP_CLOSE. */
const STATES = { established: /^01$/, close: /^07$/, listen: /^0A$/, live: /^0[^6]$/ } as const

/** Lists the TCP listeners or the unconnected UDP sockets on a port, in both address families. */
export async function findListeners(protocol: Protocol, port: number): Promise<LocalSocket[]> {
  return (await listListeners(protocol)).filter((socket) => socket.port === port)
}

/** Like {@link findListeners}, but for all ports, and optionally in the namespace of another process. */
export function listListeners(protocol: Protocol, pid?: number): Promise<LocalSocket[]> {
  return readSockets(protocol, protocol === 'tcp' ? 'listen' : 'close', pid)
}

/** Returns the local addresses of all TCP and UDP sockets, except those in TIME_WAIT. */
export async function listSocketAddresses(): Promise<ReadonlySet<Ip>> {
  const sockets = [...(await readSockets('tcp', 'live')), ...(await readSockets('udp', 'live'))]
  return new Set(sockets.map(({ address }) => address))
}

/** Lists the client sockets of the established TCP connections to a port. */
export async function findTcpClients(serverPort: number): Promise<LocalSocket[]> {
  const sockets = await readSockets('tcp', 'established')
  return sockets.filter(({ remotePort }) => remotePort === serverPort)
}

/**
 * Returns true if a BPF program changes the destination port when this process connects a UDP socket
 * to the address. No packet is sent. Unlike `getpeername()`, procfs shows the real destination.
 */
export async function isUdpConnectRedirected(address: Ip, port: number): Promise<boolean> {
  await using socket = createSocket(isIpv4(address) ? 'udp4' : 'udp6')
  socket.connect(port, address)
  try {
    await once(socket, 'connect')
  } catch {
    return false // There is no route to the address, so it was not replaced with a local one.
  }
  const own = socket.address().port
  const sockets = (await readSockets('udp', 'established')).filter((each) => each.port === own)
  return sockets.length > 0 && sockets.every(({ remotePort }) => remotePort !== port)
}

async function readSockets(
  protocol: Protocol,
  state: keyof typeof STATES,
  pid: number | 'self' = 'self',
): Promise<LocalSocket[]> {
  const sockets: LocalSocket[] = []
  for (const table of [protocol, `${protocol}6`]) {
    const path = `/proc/${pid}/net/${table}`
    if (!existsSync(path)) continue // The IPv6 tables are missing on a host without IPv6.
    await using file = await open(path)
    for await (const line of file.readLines({ encoding: 'latin1' })) {
      const [slot, local = '', remote = '', lineState = '', queues = '', , , uid, , inode] = line
        .trim()
        .split(/\s+/)
      if (STATES[state].test(lineState)) {
        const remotePort = parseProcEndpoint(remote).port
        const queueLength = Number.parseInt(queues.slice(queues.indexOf(':') + 1), 16)
        sockets.push({
          ...parseProcEndpoint(local),
          remotePort,
          uid: Number(uid),
          inode: Number(inode),
          queueLength,
        })
      } else if (state === 'listen' && slot !== 'sl') {
        // The kernel lists the listeners first. A busy host has many thousands of other sockets.
        break
      }
    }
  }
  return sockets
}

/** The prefix of an IPv4-mapped address (::ffff:0:0/96) as `/proc/net/tcp6` prints it. */
const MAPPED_PREFIX = '0000000000000000FFFF0000'

/** Parses an endpoint of `/proc/net/tcp`, such as `0100007F:1F90`. */
function parseProcEndpoint(text: string): { address: Ip; port: number } {
  const [address = '', port = ''] = text.split(':')
  const isMapped = address.length === 32 && address.startsWith(MAPPED_PREFIX)
  const bytes = Buffer.from(
    isMapped ? address.slice(MAPPED_PREFIX.length) : address,
    'hex',
  ).swap32()
  return {
    address: readIp(bytes, 0, bytes.length as 4 | 16),
    port: parseInt(port, 16),
  }
}

/** Returns true for root, for the user of this process and for the users in `trustedUids`. */
export function isTrustedUser(uid: number, trustedUids: readonly number[] = []): boolean {
  return uid === 0 || uid === process.geteuid?.() || trustedUids.includes(uid)
}

/** A local port is served by a process that may not be the expected server. */
export class UntrustedListenerError extends Error {}

/**
 * Opens a TCP connection. If the server is on this host, its listener must belong to a trusted user
 * ({@link isTrustedUser}). Nothing is sent before that has been verified.
 *
 * @throws UntrustedListenerError, or the socket's error
 */
export async function connectTrusted(
  server: { readonly host: string; readonly port: number; readonly connectTimeoutMs: number },
  trustedUids: readonly number[] = [],
): Promise<Socket> {
  const { host, port, connectTimeoutMs } = server
  // The listeners are read twice, because an impostor could close its listener after accepting the
  // connection, or open it just before.
  const before = await findListeners('tcp', port)
  const socket = connect({ host, port })
  try {
    await once(socket, 'connect', { signal: AbortSignal.timeout(connectTimeoutMs) })
    socket.on('error', () => undefined) // An error destroys the socket, which is checked below.
    const address = parseIp(socket.remoteAddress ?? '')
    const isLocal = !address || isLoopback(address) || socket.remoteAddress === socket.localAddress
    if (!isLocal) return socket
    const after = selectListeners(await findListeners('tcp', port), address)
    if (after.length === 0)
      throw new UntrustedListenerError(`port ${port} is redirected, or its listener has closed`)
    const listeners = [...selectListeners(before, address), ...after]
    const untrusted = listeners.find(({ uid }) => !isTrustedUser(uid, trustedUids))
    if (untrusted !== undefined)
      throw new UntrustedListenerError(
        `the listener on port ${port} belongs to user ${untrusted.uid}`,
      )
    // An HTTP request on a socket that has already closed would never end, even if it is aborted.
    if (socket.destroyed) throw socket.errored ?? new Error('the server closed the connection')
    return socket
  } catch (error) {
    socket.destroy()
    throw error
  }
}

/**
 * Returns the listeners among which the kernel chooses for a connection to `address`: those bound to
 * that address, or else to its family's wildcard. An IPv6 wildcard takes IPv4 connections last.
 *
 * **Source:** Linux `net/ipv4/inet_hashtables.c` (__inet_lookup_listener, compute_score)
 */
function selectListeners(
  listeners: readonly LocalSocket[],
  address: Ip | undefined,
): LocalSocket[] {
  for (const bound of [address, address && isIpv4(address) ? '0.0.0.0' : '::', '::']) {
    const matching = listeners.filter((each) => each.address === bound)
    if (matching.length > 0) return matching
  }
  return []
}
