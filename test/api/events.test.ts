import { createInterface } from 'node:readline'
import { expect, onTestFinished, test, vi } from 'vitest'
import { ChangePoller } from '../../src/api/events.ts'
import type { ApiRoutes } from '../../src/api/route.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { fetchUrl, openUrl, startTestApi } from './api-fixture.ts'

async function serve(resources: ApiRoutes) {
  const clock = new VirtualClock()
  const { address } = await startTestApi(resources, {}, testContext(clock))
  const open = async (...paths: string[]) => {
    const query = paths.map((path) => `path=${encodeURIComponent(path)}`).join('&')
    const response = await openUrl(`http://${address}/v1/navstar/events?${query}`)
    onTestFinished(() => void response.destroy())
    return response
  }
  return { clock, address, open }
}

/** Returns a function that reads the next server-sent event. */
function eventsOf(input: NodeJS.ReadableStream) {
  const lines = createInterface({ input })
    .on('error', () => undefined)
    [Symbol.asyncIterator]()
  return async () => {
    for (;;) {
      const { value } = await lines.next()
      if (value?.startsWith('data: ') !== false) return JSON.parse(value?.slice(6) ?? 'null')
    }
  }
}

test('a subscriber receives the current response, then only changes and heartbeats', async () => {
  let count = 1
  const { clock, open } = await serve({ '/a': (query) => [query.get('q'), count] })
  const next = eventsOf(await open('/a?q=x'))
  expect(await next()).toEqual({ nowMs: clock.wallMs() })
  expect(await next()).toEqual({ path: '/a?q=x', value: ['x', 1] })
  await clock.advance(5000)
  expect(await next()).toEqual({ nowMs: clock.wallMs() })
  count = 2
  await clock.advance(500)
  expect(await next()).toEqual({ path: '/a?q=x', value: ['x', 2] })
})

test.for([
  ['/broken', 'UNEXPECTED'],
  ['/write', 'ADMIN_NOT_FOUND'],
  ['POST /write', 'ADMIN_NOT_FOUND'],
  ['/v1/navstar/access', 'ADMIN_NOT_FOUND'],
  ['/metrics', 'ADMIN_REQUEST_INVALID'],
] as const)('watching %s gives %s', async ([path, code]) => {
  const { open } = await serve({ '/broken': () => 1n, 'POST /write': () => 1 })
  const next = eventsOf(await open(path))
  await next()
  expect(await next()).toMatchObject({ path, error: { code } })
})

test('256 subscribers share one poll and leave room for a scrape; polling stops when they leave', async () => {
  const answer = { toJSON: vi.fn(() => 1) }
  const look = vi.fn(() => answer)
  const { clock, address, open } = await serve({ '/a': look })
  const readers = await Promise.all(Array.from({ length: 256 }, () => open('/a')))
  await clock.advance(1000)
  expect(look).toHaveBeenCalledTimes(3)
  expect(answer.toJSON).toHaveBeenCalledTimes(1)
  expect((await open('/a')).statusCode).toBe(503)
  expect((await fetchUrl(`http://${address}/metrics`)).status).toBe(200)
  for (const reader of readers) reader.destroy()
  await expect.poll(() => clock.sleeperCount).toBe(0)
})

test('limits the number of paths per subscriber and in total', async () => {
  const { open } = await serve({ '/a': () => 1 })
  const paths = Array.from({ length: 256 }, (_, index) => `/a?${index}`)
  expect((await open(...paths.slice(0, 9))).statusCode).toBe(400)
  while (paths.length > 0) await open(...paths.splice(0, 8))
  expect((await open('/a?new')).statusCode).toBe(503)
  expect((await open('/a?0')).statusCode).toBe(200)
})

test('a slow subscriber skips to the newest response, and a stalled one is disconnected', async () => {
  let count = 0
  const large = 'x'.repeat(16_000_000) // Larger than the socket buffers.
  const { clock, open } = await serve({ '/large': () => large, '/a': () => count })
  const slow = await open('/large', '/a')
  await open('/large')
  while (count < 3) {
    count++
    await clock.advance(500)
  }
  const next = eventsOf(slow)
  await next()
  expect((await next()).path).toBe('/large')
  expect(await next()).toEqual({ path: '/a', value: 3 })
  slow.destroy()
  await clock.advance(70_000)
  await expect.poll(() => clock.sleeperCount).toBe(0)
})

test('expensive paths share 1 % of a core; neither they nor a hanging path delay a cheap one', async () => {
  const clock = new VirtualClock()
  let [cpuMs, cheapLooks] = [0, 0]
  const read = (path: string) => {
    if (path === 'hangs') return new Promise(() => undefined)
    if (path === 'cheap') cheapLooks++
    cpuMs += path === 'cheap' ? 1 : 80
    return cpuMs
  }
  const watches = new ChangePoller(testContext(clock), read, () => cpuMs)
  for (const path of ['hangs', 'large', 'larger', 'cheap']) watches.watch(path, () => undefined)
  await clock.advance(200_000)
  expect(cheapLooks).toBe(401)
  expect(cpuMs / 200_000).toBeGreaterThan(0.01)
  expect(cpuMs / 200_000).toBeLessThan(0.012)
})
