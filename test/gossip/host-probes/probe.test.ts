import { once } from 'node:events'
import { type AddressInfo, createServer, Socket } from 'node:net'
import { expect, test, vi } from 'vitest'
import { tcpProbes } from '../../../src/gossip/host-probes/probe.ts'
import { port } from '../../l4lb/records.ts'
import { LOOPBACK } from '../../loopback.ts'

/** Loopback answers every probe, so this never expires. */
const TIMEOUT_MS = 100_000

test('a refused connection counts against a TCP backend, but shows that its host is up', async () => {
  const server = createServer((socket) => socket.destroy())
  await once(server.listen(0, LOOPBACK), 'listening')
  const endpoint = { address: LOOPBACK, port: port((server.address() as AddressInfo).port) }
  const probe = (protocol: 'tcp' | 'udp') =>
    tcpProbes.probeBackend({ ...endpoint, protocol }, TIMEOUT_MS)
  const whileOpen = await probe('tcp')
  await once(server.close(), 'close')
  expect([whileOpen, await probe('tcp'), await probe('udp')]).toEqual([
    'accepted',
    'refused',
    'accepted',
  ])
  expect(await tcpProbes.probeHost(endpoint, [], TIMEOUT_MS)).toBe(true)
})

test.each([
  ['ECONNRESET', 'accepted', true],
  ['ETIMEDOUT', 'unanswered', false],
  ['EHOSTUNREACH', 'unanswered', false],
  ['EMFILE', 'unknown', undefined],
  ['ENETUNREACH', 'unknown', undefined],
])('after %s, a backend’s probe is %s, and its host is up: %s', async (code, result, isUp) => {
  const backend = { protocol: 'udp', address: LOOPBACK, port: port(9) } as const
  function fail(this: Socket): Socket {
    return this.destroy(Object.assign(new Error(code), { code }))
  }
  const connect = vi.spyOn(Socket.prototype, 'connect').mockImplementation(fail)
  expect(await tcpProbes.probeBackend(backend, TIMEOUT_MS)).toBe(result)
  expect(await tcpProbes.probeHost(backend, [backend], TIMEOUT_MS)).toBe(isUp)
  // The host is up if its two ports fail, but a backend answers.
  connect.mockReset().mockImplementationOnce(fail).mockImplementationOnce(fail)
  expect(await tcpProbes.probeHost(backend, [backend], TIMEOUT_MS)).toBe(true)
  connect.mockRestore()
})
