/**
 * Limits the number of API connections per client, so that one client cannot use up the connections
 * of a listener. A remote client is identified by its address, and a local one by its user.
 */
import type { Server, Socket } from 'node:net'
import { findTcpClients, isTrustedUser } from '../kernel/listeners.ts'
import { ipToBigint, isIpv4, parseIp } from '../model/ip.ts'

/** A browser uses up to six connections, and a team may share one address behind NAT. */
export const MAX_CONNECTIONS_PER_CLIENT = 64

/** Closes each new connection of a remote client that has reached its quota. */
export function limitConnectionsPerAddress(
  server: Server,
  onRefused: (client: string) => void,
): void {
  const counts = new Map<string, number>()
  server.on('connection', (socket) => {
    const client = identifyRemoteClient(socket)
    const count = counts.get(client) ?? 0
    if (count >= MAX_CONNECTIONS_PER_CLIENT) {
      socket.destroy()
      return onRefused(`address ${socket.remoteAddress}`)
    }
    counts.set(client, count + 1)
    socket.once('close', () => {
      const left = (counts.get(client) ?? 1) - 1
      if (left === 0) counts.delete(client)
      else counts.set(client, left)
    })
  })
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
