import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { Counter, Registry } from 'prom-client'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { isLoopbackHost } from '../../src/api/auth.ts'
import { fetchApi } from '../../src/api/client.ts'
import { NavstarError } from '../../src/base/errors.ts'
import { type Log, silentLog } from '../../src/base/log.ts'
import { Scope } from '../../src/base/scope.ts'
import { testContext } from '../context.ts'
import { fetchUrl, startTestApi, type TestRequest } from './api-fixture.ts'

const token = 'a-token-of-the-test'
let scope: Scope
let address: string
let logged: unknown[]

beforeEach(async () => {
  scope = new Scope((error) => logged.push(error))
  logged = []
  const log: Log = { ...silentLog, error: (message, fields) => logged.push([message, fields]) }
  const registry = new Registry()
  new Counter({ name: 'navstar_test_total', help: 'A test.', registers: [registry] }).inc(3)
  const resources = {
    '/v1/vips': (query: URLSearchParams) => [{ name: query.get('name') }],
    '/v1/broken': () => Promise.reject(new Error('a bug')),
    '/v1/sick': () => {
      throw new NavstarError('MESOS_UNREACHABLE', { attempt: 'poll' })
    },
    '/v1/picky': () => {
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'read name', cause: 'none' })
    },
    '/v1/nothing': () => undefined,
    'POST /v1/drain': (query: URLSearchParams, body: unknown) => ({
      ...Object(body),
      q: `${query}`,
    }),
  }
  const ctx = { ...testContext(), registry, log, scope }
  address = (await startTestApi(resources, { token }, ctx)).address
})

afterEach(() => scope.close())

const ask = (path: string, testRequest?: TestRequest) =>
  fetchUrl(`http://${address}${path}`, testRequest)

describe('the API server', () => {
  test('responds to the liveness probe', async () => {
    expect(await fetchApi(address, '/healthz')).toEqual({ isAlive: true })
  })

  test('serves metrics in the Prometheus format', async () => {
    const { headers, text } = await ask('/metrics')
    expect(headers['content-type']).toMatch(/^text\/plain; version=/)
    expect(text).toContain('navstar_test_total 3')
  })

  test('passes the query to the route handler', async () => {
    expect(await fetchApi(address, '/v1/vips?name=web')).toEqual([{ name: 'web' }])
    expect(await fetchApi(address, '/v1/nothing')).toBeNull()
  })

  test('passes the body of a POST to the route handler', async () => {
    const options = { body: { backend: 'x' }, token }
    expect(await fetchApi(address, '/v1/drain?a=1', options)).toEqual({
      backend: 'x',
      q: 'a=1',
    })
  })

  test('responds to HEAD without a body', async () => {
    expect(await ask('/v1/vips', { method: 'HEAD' })).toMatchObject({ status: 200, text: '' })
  })

  const sent = (headers: Readonly<Record<string, string>>): TestRequest => ({ headers })
  const posted = (body = ''): TestRequest => {
    return {
      method: 'POST',
      headers: { 'content-type': 'application/json', authorization: `Bearer ${token}` },
      body,
    }
  }
  const invalidRequests: readonly (readonly [string, string, TestRequest, string])[] = [
    ['an unknown path', '/v2', {}, '404 ADMIN_NOT_FOUND'],
    ['a path that names a prototype property', '/constructor', {}, '404 ADMIN_NOT_FOUND'],
    ['a POST to a GET route', '/v1/vips', posted(), '405 ADMIN_METHOD_REFUSED'],
    ['a GET to a POST route', '/v1/drain', {}, '405 ADMIN_METHOD_REFUSED'],
    ['DELETE', '/v1/vips', { method: 'DELETE' }, '405 ADMIN_METHOD_REFUSED'],
    ['a foreign Host header', '/metrics', sent({ host: 'evil.example' }), '403 ADMIN_HOST_REFUSED'],
    ['an origin', '/healthz', sent({ origin: 'http://evil.example' }), '403 ADMIN_HOST_REFUSED'],
    ['an opaque origin', '/healthz', sent({ origin: 'null' }), '403 ADMIN_HOST_REFUSED'],
    ['a form', '/v1/drain', { method: 'POST', body: 'a=1' }, '400 ADMIN_REQUEST_INVALID'],
    ['bad JSON', '/v1/drain', posted('{'), '400 ADMIN_REQUEST_INVALID'],
    ['a huge body', '/v1/drain', posted(' '.repeat(70_000)), '400 ADMIN_REQUEST_INVALID'],
    ['a request that the handler finds invalid', '/v1/picky', {}, '400 ADMIN_REQUEST_INVALID'],
    ['a request whose handler fails', '/v1/sick', {}, '500 MESOS_UNREACHABLE'],
    ['a request whose handler crashes', '/v1/broken', {}, '500 UNEXPECTED'],
  ]
  test.for(invalidRequests)('rejects %s', async ([, path, testRequest, answer]) => {
    const { status, text } = await ask(path, testRequest)
    const error = JSON.parse(text)
    expect(`${status} ${error.code}`).toBe(answer)
    expect(error).toMatchObject({
      message: expect.any(String),
      hint: expect.any(String),
    })
    expect(logged).toHaveLength(error.code === 'UNEXPECTED' ? 1 : 0)
  })

  test('lists the allowed methods', async () => {
    expect((await ask('/v1/drain')).headers.allow).toBe('POST')
    expect((await ask('/v1/vips', { method: 'PUT' })).headers.allow).toBe('GET, HEAD')
  })

  test('refuses to start next to another daemon of this host', async () => {
    await expect(startTestApi({}, { listen: address })).rejects.toMatchObject({
      code: 'ADMIN_BIND_FAILED',
      message: expect.stringContaining('another navstar daemon'),
    })
  })

  test('shuts down while connections are open', async () => {
    const [host, port] = address.split(':')
    const socket = connect(Number(port), host)
    await once(socket, 'connect')
    const closed = once(socket.resume(), 'close')
    await scope.close()
    await closed
  })
})

const hosts = [
  ['localhost:62080', true],
  ['LOCALHOST', true],
  ['127.0.0.1:62080', true],
  ['127.1.2.3', true],
  ['[::1]:62080', true],
  ['10.0.0.8:62080', false],
  ['localhost.evil.example', false],
  ['127.0.0.1.evil.example', false],
  ['evil.example:62080', false],
  ['', false],
  [undefined, false],
] as const
test.for(hosts)('the Host header %s is loopback: %s', ([host, isOwn]) => {
  expect(isLoopbackHost(host)).toBe(isOwn)
})

describe('the client', () => {
  test('rethrows an error response with the daemon’s code', async () => {
    await expect(fetchApi(address, '/v1/sick')).rejects.toMatchObject({
      code: 'MESOS_UNREACHABLE',
      message: expect.not.stringContaining(address),
      hint: expect.stringContaining('--mesos'),
    })
  })

  test('reports an unreachable daemon', async () => {
    await scope.close()
    await expect(fetchApi(address, '/healthz')).rejects.toMatchObject({
      code: 'ADMIN_UNREACHABLE',
      message: expect.stringContaining('ECONNREFUSED'),
    })
  })

  test('reports a daemon that closes the connection at once, as during a reload', async () => {
    const closing = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
    scope.defer(() => void closing.close())
    await once(closing, 'listening')
    const { port } = closing.address() as AddressInfo
    await expect(fetchApi(`127.0.0.1:${port}`, '/v1/vips')).rejects.toMatchObject({
      code: 'ADMIN_UNREACHABLE',
    })
  })

  test('reports a different server on the port', async () => {
    const stranger = createServer((socket) => {
      socket.end('HTTP/1.1 500 Oops\r\ncontent-length: 0\r\nconnection: close\r\n\r\n')
    })
    stranger.listen(0, '127.0.0.1')
    await once(stranger, 'listening')
    const bound = stranger.address()
    const port = typeof bound === 'object' ? bound?.port : 0
    await expect(fetchApi(`127.0.0.1:${port}`, '/v1/vips')).rejects.toMatchObject({
      code: 'ADMIN_UNREACHABLE',
    })
    stranger.close()
  })
})

test('a request body may have 1 MiB, and the error names that limit', async () => {
  const { socketPath } = await startTestApi({ 'POST /a': () => 1 })
  const post = (sizeBytes: number) =>
    fetchUrl('http://localhost/a', {
      socketPath,
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body: '{}'.padEnd(sizeBytes),
    })
  expect((await post(2 ** 20)).status).toBe(200)
  expect(await post(2 ** 20 + 1)).toMatchObject({
    status: 400,
    text: expect.stringContaining('exceeds 1 MiB'),
  })
})
