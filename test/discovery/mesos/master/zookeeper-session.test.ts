import { describe, expect, onTestFinished, test } from 'vitest'
import type { Clock } from '../../../../src/base/clock.ts'
import {
  openZnodeReader,
  type ZnodeReader,
} from '../../../../src/discovery/mesos/master/zookeeper.ts'
import type { HostPort } from '../../../../src/model/endpoint.ts'
import { ZooKeeperConnection } from '../../../../src/zookeeper/client.ts'
import type { SessionOptions } from '../../../../src/zookeeper/session.ts'
import { port } from '../../../l4lb/records.ts'
import { LOOPBACK } from '../../../loopback.ts'
import { tickClock } from '../../../tick-clock.ts'
import { serveBytes, type TestServer } from '../servers.ts'

function serverAt(url: string): HostPort {
  return { host: LOOPBACK, port: port(Number(new URL(url).port)) }
}

function openAt(url: string, options: Partial<SessionOptions> = {}): Promise<ZnodeReader> {
  const defaults = {
    server: serverAt(url),
    clock: tickClock,
    sessionTimeoutMs: 300,
    connectTimeoutMs: 300,
    signal: new AbortController().signal,
  }
  return openZnodeReader({ ...defaults, ...options }, () => undefined)
}

/** The most recent connection. */
let serving: TestServer | undefined

type Answer = (write: (bytes: Buffer) => void, request: number) => void

/** Starts a server that responds to its n-th request with the n-th script entry. */
async function serve(answer: Answer): Promise<string> {
  let request = 0
  const server = await serveBytes((socket) => {
    request++
    answer((bytes) => void socket.write(bytes), request)
  })
  serving = server
  return server.url
}

/** Builds a length-prefixed frame. */
function frame(...parts: readonly Buffer[]): Buffer {
  const body = Buffer.concat(parts)
  const length = Buffer.alloc(4)
  length.writeInt32BE(body.length)
  return Buffer.concat([length, body])
}

/** Builds a ConnectResponse: protocol version, timeout, session id and password. */
function welcome(timeoutMs = 300): Buffer {
  const body = Buffer.alloc(4 + 4 + 8 + 4 + 16)
  body.writeInt32BE(timeoutMs, 4)
  body.writeInt32BE(16, 16)
  return frame(body)
}

// This test runs first, so that the timers of other tests cannot interfere.
test('no timer outlives a session', async () => {
  const timers = () => process.getActiveResourcesInfo().filter((kind) => kind === 'Timeout').length
  const before = timers()
  const options = { sessionTimeoutMs: 3_600_000, connectTimeoutMs: 3_600_000 }
  await expect(openAt('http://127.0.0.1:1', options)).rejects.toThrow('ECONNREFUSED')
  const session = await openAt(await serve((write) => write(welcome(3_600_000))), options)
  await session.close()
  await expect.poll(timers).toBeLessThanOrEqual(before)
})

/** Matches an error whose message contains the given text. */
function unreachable(reason: string) {
  const message = expect.stringContaining(reason)
  return expect.objectContaining({ code: 'ZOOKEEPER_UNREACHABLE', message })
}

describe('a session is not opened with a server that', () => {
  test.each([
    ['says nothing', '', 'within 300 ms'],
    ['is a web server', 'HTTP/1.1 400 Bad Request\r\n\r\n', ''],
    ['says that the session has expired', welcome(0), 'expired'],
    ['answers a connect with a few bytes', frame(Buffer.alloc(3)), ''],
  ])('%s', async (_what, answer, reason) => {
    const url = await serve((write) => write(Buffer.from(answer)))
    await expect(openAt(url)).rejects.toEqual(unreachable(reason))
  })

  test('never stops', async () => {
    const url = await serve((write) => write(Buffer.alloc(9 * 1024 * 1024, 0x7f)))
    await expect(openAt(url, { connectTimeoutMs: 25_000 })).rejects.toThrow('in one response')
  })
})

describe('a session ends when the server', () => {
  test.each([
    ['falls silent', Buffer.of(), 'no data'],
    ['answers what was not asked', frame(Buffer.alloc(16, 1)), ''],
    ['sends a frame of negative length', Buffer.from('ffffffff00000000', 'hex'), ''],
    ['sends a watch of an unknown kind', frame(notification(77)), ''],
    ['sends half a watch', frame(notification(4).subarray(0, 22)), ''],
  ])('%s', async (_what, bytes, reason) => {
    const url = await serve((write, request) => write(request === 1 ? welcome() : bytes))
    const session = await openAt(url, { connectTimeoutMs: 25_000 })
    await expect(session.children('/mesos')).rejects.toEqual(unreachable(reason))
    expect(session.signal.aborted).toBe(true)
  })

  test('goes away', async () => {
    const url = await serve((write, request) => request === 1 && write(welcome()))
    const session = await openAt(url, { sessionTimeoutMs: 60_000 })
    const asked = expect(session.children('/mesos')).rejects.toEqual(unreachable(''))
    await serving?.close()
    await asked
  })
})

test('pending requests fail when the session is closed', async () => {
  const abort = new AbortController()
  const opening = openAt(await serve(() => undefined), {
    connectTimeoutMs: 60_000,
    signal: abort.signal,
  })
  abort.abort(new Error('no more'))
  await expect(opening).rejects.toThrow('no more')
  const session = await openAt(await serve((write) => write(welcome(60_000))))
  await session.close()
  await expect(session.children('/mesos')).rejects.toEqual(unreachable(''))
})

test('backs off from a server that ends every session immediately', async () => {
  const { url } = await serveBytes((socket) => void socket.end(welcome()))
  const waitsMs: number[] = []
  const clock: Clock = {
    ...tickClock,
    sleep: (durationMs, options) => {
      waitsMs.push(durationMs)
      return tickClock.sleep(durationMs, options)
    },
  }
  const connection = new ZooKeeperConnection({
    place: { servers: [serverAt(url)], path: '/mesos' },
    timing: { sessionTimeoutMs: 300, connectTimeoutMs: 5_000, backoff: { baseMs: 60, maxMs: 500 } },
    clock,
    random: { next: () => 1 },
    onSession: () => undefined,
  })
  onTestFinished(() => connection.close())
  // Each session checks its timeout every 50 ms.
  const isBetween = (waitMs: number) => waitMs !== 50
  await expect.poll(() => waitsMs.filter(isBetween).slice(0, 3)).toEqual([60, 120, 240])
})

/** Builds a watch notification: xid −1, zxid and error, then type, state and path. */
function notification(kind: number): Buffer {
  const header = Buffer.from('ffffffff000000000000000000000000', 'hex')
  const event = Buffer.alloc(8)
  event.writeInt32BE(kind, 0)
  event.writeInt32BE(3, 4)
  return Buffer.concat([header, event, frame(Buffer.from('/mesos'))])
}
