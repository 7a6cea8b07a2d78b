/**
 * Keeps one API client from using up the connections of a listener or the daemon's memory.
 * A remote client is identified by its address, and a local one by its user.
 */
import { once } from 'node:events'
import type { ServerResponse } from 'node:http'
import type { Server, Socket } from 'node:net'
import { findTcpClients, isTrustedUser } from '../kernel/listeners.ts'
import { ipToBigint, isIpv4, parseIp } from '../model/ip.ts'

/** A browser uses up to six connections, and a team may share one address behind NAT. */
export const MAX_CONNECTIONS_PER_CLIENT = 64

/** HTTP pipelining may queue this many requests on one connection. */
const MAX_QUEUED_REQUESTS = 16
/** The most memory that the responses which clients have not read yet may take together. */
const MAX_UNREAD_BYTES = 128 * 2 ** 20

/**
 * Closes the oldest connection of a remote client that exceeds its quota. When the listener is
 * nearly full, the client with the most connections loses one. A new connection is never the one that
 * is closed, so idle connections cannot lock anyone out.
 */
export function limitConnectionsPerAddress(
  server: Server,
  onRefused: (client: string) => void,
): void {
  const byClient = new Map<string, Set<Socket>>()
  const forget = (client: string, socket: Socket): void => {
    const sockets = byClient.get(client)
    if (sockets?.delete(socket) && sockets.size === 0) byClient.delete(client)
  }
  const closeOldest = (client: string): void => {
    const [oldest] = byClient.get(client) ?? []
    if (oldest === undefined) return
    onRefused(`address ${oldest.remoteAddress}`)
    forget(client, oldest)
    oldest.destroy()
  }
  server.on('connection', (socket) => {
    const client = identifyRemoteClient(socket)
    const counts = [...byClient].map(([each, { size }]) => ({ client: each, size }))
    const total = counts.reduce((sum, { size }) => sum + size, 0)
    if ((byClient.get(client)?.size ?? 0) >= MAX_CONNECTIONS_PER_CLIENT) closeOldest(client)
    else if (total >= server.maxConnections - MAX_CONNECTIONS_PER_CLIENT)
      closeOldest(counts.reduce((most, each) => (each.size > most.size ? each : most)).client)
    byClient.set(client, (byClient.get(client) ?? new Set()).add(socket))
    socket.once('close', () => forget(client, socket))
  })
}

const queuedRequests = new WeakMap<Socket, number>()

/**
 * Waits until the earlier responses on a connection have been sent. Node.js would otherwise handle
 * all pipelined requests at once, and buffer their responses for a client that never reads.
 *
 * @returns false if the connection was closed because it has too many requests queued
 */
export async function waitForTurn(response: ServerResponse): Promise<boolean> {
  if (response.socket !== null) return true
  const { socket } = response.req
  const queued = (queuedRequests.get(socket) ?? 0) + 1
  if (queued > MAX_QUEUED_REQUESTS) socket.destroy()
  if (socket.destroyed) return false
  queuedRequests.set(socket, queued)
  await once(response, 'socket')
  queuedRequests.set(socket, (queuedRequests.get(socket) ?? 1) - 1)
  return true
}

/** The responses that are still being sent, oldest first, with their sizes. */
const unreadResponses = new Map<ServerResponse, number>()

/** Accounts for a response until it is sent. If memory runs short, the oldest ones are aborted. */
export function limitUnreadBytes(response: ServerResponse, sizeBytes: number): void {
  if (response.socket?.destroyed !== false) return
  let totalBytes = [...unreadResponses.values()].reduce((sum, each) => sum + each, sizeBytes)
  for (const [oldest, oldestBytes] of unreadResponses) {
    if (totalBytes <= MAX_UNREAD_BYTES) break
    totalBytes -= oldestBytes
    unreadResponses.delete(oldest)
    oldest.destroy()
  }
  unreadResponses.set(response, sizeBytes)
  response.once('close', () => unreadResponses.delete(response))
}

/** An IPv6 host can use any address of its /64, so that prefix counts as one client. */
function identifyRemoteClient({ remoteAddress = '' }: Socket): string {
  const address = parseIp(remoteAddress.split('%')[0] ?? '')
  if (address === undefined || isIpv4(address)) return address ?? ''
  return String(ipToBigint(address) >> 64n)
}

/**
 * Closes the connections by which a local user other than root exceeds the quota. Finding the users
 * means reading all TCP sockets of the host, so that is done only while the listener is busy.
 */
export function limitConnectionsPerUser(server: Server, onRefused: (client: string) => void): void {
  const connections = new Map<string, Socket>()
  const owners = new WeakMap<Socket, number>()
  let isReviewing = false
  let isReviewDue = false
  const identifyOwners = async (port: number): Promise<void> => {
    const unidentified = new Map([...connections].filter(([, socket]) => !owners.has(socket)))
    for (const { address, port: clientPort, uid } of await findTcpClients(port)) {
      const socket = unidentified.get(`${address} ${clientPort}`)
      if (socket !== undefined) owners.set(socket, uid)
    }
    // A client that has half-closed its connection is no longer listed as established.
    for (const socket of unidentified.values()) if (!owners.has(socket)) owners.set(socket, -1)
  }
  const review = async (port: number): Promise<void> => {
    await identifyOwners(port)
    for (const [uid, sockets] of Map.groupBy(connections.values(), (each) => owners.get(each))) {
      const excess = sockets.slice(MAX_CONNECTIONS_PER_CLIENT)
      if (uid === undefined || isTrustedUser(uid) || excess.length === 0) continue
      for (const socket of excess) socket.destroy()
      onRefused(`user ${uid}`)
    }
  }
  server.on('connection', async (socket) => {
    const { remoteAddress = '', remotePort, localPort = 0 } = socket
    const key = `${parseIp(remoteAddress)} ${remotePort}`
    connections.set(key, socket)
    socket.once('close', () => connections.get(key) === socket && connections.delete(key))
    isReviewDue ||= connections.size > MAX_CONNECTIONS_PER_CLIENT
    if (isReviewing) return
    isReviewing = true
    while (isReviewDue) {
      isReviewDue = false
      // Without the owners, the listener's overall limit still applies.
      await review(localPort).catch(() => undefined)
    }
    isReviewing = false
  })
}
