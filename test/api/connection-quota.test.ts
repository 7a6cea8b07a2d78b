import { once } from 'node:events'
import { IncomingMessage, ServerResponse } from 'node:http'
import { type AddressInfo, connect, Server, Socket } from 'node:net'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  limitConnectionsPerAddress,
  limitConnectionsPerUser,
  limitUnreadBytes,
  waitForTurn,
} from '../../src/api/connection-quota.ts'
import { LOOPBACK } from '../loopback.ts'

/** Passes unconnected sockets to the server. The kernel lists no user for them. */
function accept(server: Server, remoteAddress: string, count = 1): Socket[] {
  const localPort = (server.address() as AddressInfo | null)?.port
  return Array.from({ length: count }, (_, index) => {
    const socket = Object.defineProperties(new Socket(), {
      remoteAddress: { value: remoteAddress },
      remotePort: { value: index + 1 },
      localPort: { value: localPort },
    })
    server.emit('connection', socket)
    return socket
  })
}

const closedAmong = (all: readonly { destroyed: boolean }[]) =>
  all.flatMap(({ destroyed }, index) => (destroyed ? [index] : []))
const close = (sockets: readonly Socket[]) =>
  Promise.all(sockets.map((socket) => once(socket.destroy(), 'close')))

describe('a remote client', () => {
  function serverFor(maxConnections: number): Server {
    const server = Object.assign(new Server(), { maxConnections })
    limitConnectionsPerAddress(server, () => undefined)
    return server
  }

  test.each([
    ['10.0.0.1', '10.0.0.1', [0, 1]],
    ['10.0.0.1', '10.0.0.2', []],
    ['fd00::1', 'fd00::ffff:0:0:1', [0, 1]],
    ['fd00::1', 'fd00:0:0:1::1', []],
  ])(
    'with 64 connections from %s loses, for two from %s, the connections %j',
    (first, second, closed) => {
      const server = serverFor(1024)
      expect(closedAmong([...accept(server, first, 64), ...accept(server, second, 2)])).toEqual(
        closed,
      )
    },
  )

  test('can replace the connections that it has closed', async () => {
    const server = serverFor(1024)
    const kept = accept(server, '10.0.0.1', 63)
    await close(accept(server, '10.0.0.1'))
    expect(closedAmong([...kept, ...accept(server, '10.0.0.1', 2)])).toEqual([0])
  })

  test('with the most connections loses one when the listener is nearly full', () => {
    const server = serverFor(64 + 4)
    const sockets = [1, 2, 2, 3, 4].flatMap((host) => accept(server, `10.0.0.${host}`))
    expect(closedAmong(sockets)).toEqual([1])
  })
})

test('a local user keeps its first 64 connections, and the daemon’s own user keeps all', async () => {
  const server = new Server()
  const refused: string[] = []
  limitConnectionsPerUser(server, (client) => refused.push(client))
  await once(server.listen(0, LOOPBACK), 'listening')
  const own: Socket[] = []
  onTestFinished(() => {
    for (const socket of own) socket.destroy()
    server.close()
  })
  const exceedQuota = async (address: string) => {
    const sockets = accept(server, address, 65)
    await expect.poll(() => closedAmong(sockets)).toEqual([64])
    await close(sockets.slice(0, 64))
  }
  await exceedQuota('10.0.0.1')
  for (let count = 0; count < 70; count++) {
    own.push(connect((server.address() as AddressInfo).port, LOOPBACK))
    own.push(...(await once(server, 'connection')))
  }
  await exceedQuota('10.0.0.2')
  expect([closedAmong(own), refused.length]).toEqual([[], 2])
})

test('a connection is closed when more than 16 requests wait on it', async () => {
  const socket = new Socket()
  const respond = () => new ServerResponse(new IncomingMessage(socket))
  const first = respond()
  const turn = waitForTurn(first)
  first.assignSocket(socket)
  expect(await turn).toBe(true)
  for (let count = 0; count < 16; count++) void waitForTurn(respond())
  expect(socket.destroyed).toBe(false)
  const excess = waitForTurn(respond())
  expect(socket.destroyed).toBe(true)
  expect(await excess).toBe(false)
})

test('the oldest unread responses are aborted beyond 128 MiB, and closed ones do not count', () => {
  const send = (mebibytes: number, socket = new Socket()) => {
    const response = new ServerResponse(new IncomingMessage(socket))
    response.assignSocket(socket)
    onTestFinished(() => void response.emit('close'))
    limitUnreadBytes(response, mebibytes * 2 ** 20)
    return response
  }
  const oldest = send(64)
  send(64).emit('close')
  send(128, new Socket().destroy())
  const responses = [oldest, send(64)]
  expect(closedAmong(responses)).toEqual([])
  expect(closedAmong([...responses, send(1)])).toEqual([0])
})
