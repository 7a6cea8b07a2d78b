import { once } from 'node:events'
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { connect, Socket } from 'node:net'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { ensureApiToken } from '../../src/api/auth.ts'
import { MAX_CONNECTIONS_PER_CLIENT } from '../../src/api/connection-quota.ts'
import { serveCatalog } from '../../src/api/server.ts'
import { listSecrets } from '../../src/cli/commands/support-bundle.ts'
import { composeConfig } from '../../src/config/config.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { navstar } from '../cli/run-navstar.ts'
import { testContext, testDirectory } from '../context.ts'
import { selfSigned } from '../discovery/mesos/servers.ts'
import { LOOPBACK } from '../loopback.ts'
import { fetchUrl, openUrl, startTestApi } from './api-fixture.ts'

const [token, readToken] = ['the-token-for-writes', 'the-token-for-reads']
const pem = selfSigned()
const bearer = (text: string) => ({ authorization: `Bearer ${text}` })
const basic = (text: string) => ({ authorization: `Basic ${btoa(`any:${text}`)}` })
const moving = (location: string) => ({ 'POST /v1/navstar/store/move': () => ({ location }) })
const tokenIn = (path: string) => readFileSync(path, 'utf8').trim()
const configOf = (flags: Record<string, string>) => composeConfig({ environment: {}, flags })

afterEach(() => vi.unstubAllEnvs())

test.for([
  ['http', 'POST /a', {}, 401],
  ['http', 'POST /a', bearer('wrong'), 401],
  ['http', 'POST /a', bearer(readToken), 401],
  ['http', 'POST /a', { ...bearer(token), host: 'localhost:9', origin: 'http://localhost:9' }, 200],
  ['http', 'POST /a', { ...bearer(token), host: 'localhost:9', origin: 'http://localhost:8' }, 403],
  ['http', 'GET /a', { 'sec-fetch-site': 'cross-site', 'sec-fetch-dest': 'image' }, 403],
  ['http', 'GET /a', { 'sec-fetch-site': 'same-site', 'sec-fetch-dest': 'image' }, 403],
  ['http', 'GET /a', { 'sec-fetch-site': 'cross-site', 'sec-fetch-dest': 'document' }, 200],
  ['https', 'GET /', {}, 401],
  ['https', 'GET /v1/navstar/events', {}, 401],
  ['https', 'GET /metrics', basic(''), 401],
  ['https', 'GET /metrics', bearer(readToken), 200],
  ['https', 'GET /v1/navstar/access', basic(readToken), 200],
  ['http', 'GET /v1/navstar/access', {}, 200],
  ['https', 'POST /a', bearer(readToken), 401],
  ['https', 'POST /a', { ...basic(token), host: 'n1.example', origin: 'https://n1.example' }, 200],
  ['https', 'POST /a', { ...basic(token), host: 'n1.example', origin: 'http://n1.example' }, 403],
] as const)(
  '%s %s with %j gets %i, and never the token',
  async ([scheme, line, sent, status], ctx) => {
    if (pem === undefined) return ctx.skip('reason: openssl is not installed')
    const options = { token, readToken, tlsListen: '127.0.0.1:0', certificatePem: pem, keyPem: pem }
    const { address, tlsAddress } = await startTestApi(
      { '/a': () => 1, 'POST /a': () => 1 },
      options,
    )
    const [method, path] = line.split(' ')
    const url = `${scheme}://${scheme === 'http' ? address : tlsAddress}${path}`
    const headers = { 'content-type': 'application/json', ...sent }
    const answer = await fetchUrl(url, { method, headers, ca: pem, servername: '' })
    expect(answer.status).toBe(status)
    expect(answer.text).not.toContain(token)
  },
)

describe('the API token', () => {
  test('is private, survives a restart, and is redacted from support bundles', async () => {
    const config = configOf({ 'state-directory': testDirectory(), 'admin-listen': '127.0.0.1:0' })
    const { tokenPath, socketPath } = await startTestApi({}, config.api)
    for (const path of [tokenPath, socketPath]) expect(statSync(path).mode & 0o777).toBe(0o600)
    const first = tokenIn(tokenPath)
    const { address } = await startTestApi({}, { tokenPath })
    const { stdout } = await navstar('ui', '--admin-listen', address)
    expect(stdout).toBe(`http://${address}/#token=${first}`)
    const sources = { environment: {}, flags: {} }
    expect(await listSecrets({ config, sources, problems: [] })).toContain(first)
  })

  test('is replaced with a warning if its file is corrupt', async () => {
    const [tokenPath, warnings] = [join(testDirectory(), 'admin-token'), [] as string[]]
    const { state, log } = testContext()
    const open = () =>
      ensureApiToken(tokenPath, state, { ...log, warn: (text) => warnings.push(text) })
    await open()
    expect(warnings).toEqual([])
    writeFileSync(tokenPath, 'short')
    expect(await open()).toBe(tokenIn(tokenPath))
    expect(warnings).toEqual([expect.stringContaining('generating a new one')])
  })

  test('is available to root while its file cannot be written, and is saved later', async () => {
    const [clock, directory] = [new VirtualClock(), join(testDirectory(), 'later')]
    const tokenPath = join(directory, 'admin-token')
    const { address } = await startTestApi({}, { tokenPath }, testContext(clock))
    const [, printed] = (await navstar('ui', '--admin-listen', address)).stdout.split('#token=')
    mkdirSync(directory)
    await clock.advance(10_000)
    await expect.poll(() => tokenIn(tokenPath)).toBe(printed)
  })
})

test('a command uses the socket only if it belongs to the addressed daemon, and otherwise the token', async () => {
  const near = await startTestApi(moving('near'))
  const far = await startTestApi(moving('far'), { socketPath: near.socketPath, token })
  const move = (address: string) =>
    navstar('cluster', 'store', 'move', 'host2', '--admin-listen', address)
  expect((await move(near.address)).stdout).toContain('near')
  expect((await move(far.address)).stderr).toContain('ADMIN_TOKEN_NEEDED')
  expect((await navstar('ui', '--admin-listen', far.address)).stdout).toBe(`http://${far.address}/`)
  vi.stubEnv('NAVSTAR_ADMIN_TOKEN', token)
  expect((await move(far.address)).stdout).toContain('far')
})

test('the TLS listener requires a certificate and its matching key', (ctx) => {
  if (pem === undefined) return ctx.skip('reason: openssl is not installed')
  expect(() => configOf({ 'admin-listen': '0.0.0.0:62080' })).toThrow('set admin-tls-listen')
  const listen = { 'admin-tls-listen': '0.0.0.0:62443' }
  expect(() => configOf(listen)).toThrow('needs admin-tls-key')
  const fileOf = (text = '') => {
    const path = join(testDirectory(), 'pem')
    writeFileSync(path, text, { mode: 0o600 })
    return path
  }
  const withKey = (key?: string) =>
    configOf({ ...listen, 'admin-tls-certificate': fileOf(pem), 'admin-tls-key': fileOf(key) })
  expect(withKey(pem).api.tlsListen).toBe('0.0.0.0:62443')
  expect(() => withKey(selfSigned())).toThrow('it is not the key')
  expect(() => withKey('junk')).toThrow('expected unencrypted PEM')
})

test('a remote client cannot use up the connections of the TLS listener', async (ctx) => {
  if (pem === undefined) return ctx.skip('reason: openssl is not installed')
  const options = { token, tlsListen: '127.0.0.1:0', certificatePem: pem, keyPem: pem }
  const { tlsAddress = '' } = await startTestApi({ '/a': () => 1 }, options)
  const server = { host: '127.0.0.1', port: Number(tlsAddress.split(':')[1]) }
  const sockets = Array.from({ length: MAX_CONNECTIONS_PER_CLIENT }, () =>
    connect({ ...server, localAddress: '127.0.0.2' }),
  )
  ctx.onTestFinished(() => {
    for (const socket of sockets) socket.destroy()
  })
  await Promise.all(sockets.map((socket) => once(socket, 'connect')))
  const from = (localAddress: string) =>
    fetchUrl(`https://${tlsAddress}/a`, {
      localAddress,
      headers: bearer(token),
      ca: pem,
      servername: '',
    })
  expect((await from('127.0.0.3')).status).toBe(200)
  expect(sockets.filter(({ closed }) => closed)).toEqual([])
  const firstClosed = Promise.any(sockets.map((socket) => once(socket.resume(), 'close')))
  expect((await from('127.0.0.2')).status).toBe(200)
  await firstClosed
  expect(sockets.filter(({ closed }) => closed)).toHaveLength(1)
})

test('a client that pipelines requests and never reads gets one response at a time', async () => {
  let calls = 0
  const { address } = await startTestApi({ '/large': () => `${calls++}`.padEnd(2 ** 25) })
  const socket = connect(Number(address.split(':')[1]), '127.0.0.1').on('error', () => undefined)
  socket.write('GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n'.repeat(10))
  await once(socket, 'readable')
  expect((await fetchUrl(`http://${address}/healthz`)).status).toBe(200)
  expect(calls).toBe(1)
  socket.destroy()
})

test('unread responses take a bounded amount of memory', async () => {
  const { address } = await startTestApi({ '/large': () => ''.padEnd(50 * 2 ** 20) })
  const responses = []
  for (let count = 0; count < 3; count++) responses.push(await openUrl(`http://${address}/large`))
  const outcomes = await Promise.allSettled(responses.map((response) => buffer(response)))
  expect(outcomes.map(({ status }) => status)).toEqual(['rejected', 'fulfilled', 'fulfilled'])
})

test.each([
  [true, 'GET /v1/vips', 200],
  [false, 'GET /v1/vips', 403],
  [true, 'POST /v1/vips', 403],
  [true, 'GET /v1/config', 403],
  [true, 'GET /v1/vips/../config', 403],
])(
  'behind Admin Router (%s), %s for a foreign host gets %i',
  async (isBehindAdminRouter, line, status) => {
    const routes = { '/v1/vips': () => 1, 'POST /v1/vips': () => 1, '/v1/config': () => 1 }
    const { address } = await startTestApi(routes, {
      token,
      ...(isBehindAdminRouter && { isBehindAdminRouter }),
    })
    const [method, path] = line.split(' ')
    expect(
      (await fetchUrl(`http://${address}`, { method, path, headers: { host: 'master.example' } }))
        .status,
    ).toBe(status)
  },
)

test('the TLS listener needs the token behind Admin Router too, also without a read-only token', async (ctx) => {
  if (pem === undefined) return ctx.skip('reason: openssl is not installed')
  const options = {
    token,
    isBehindAdminRouter: true,
    tlsListen: '127.0.0.1:0',
    certificatePem: pem,
    keyPem: pem,
  }
  const { tlsAddress } = await startTestApi({ '/v1/vips': () => 1 }, options)
  const read = (sent: string) =>
    fetchUrl(`https://${tlsAddress}/v1/vips`, { headers: bearer(sent), ca: pem, servername: '' })
  expect(await read('undefined')).toMatchObject({
    status: 401,
    headers: { 'www-authenticate': 'Basic realm="navstar"' },
  })
  expect((await read(token)).status).toBe(200)
})

test('the catalog’s listener limits its connections, in total and per client', async () => {
  const server = serveCatalog(testContext(), { address: '127.0.0.1:0', token }, {})
  await once(server, 'listening')
  const sockets = Array.from({ length: 65 }, () => new Socket())
  for (const socket of sockets) server.emit('connection', socket)
  expect(sockets.filter(({ destroyed }) => destroyed)).toHaveLength(1)
  expect(server.maxConnections).toBe(1024)
})

test.each([
  ['another program', {}],
  ['a tunnel to another host’s daemon', { runId: 'far', namespace: 'far' }],
])('%s on the API’s port cannot keep the daemon from starting', async (_, answer) => {
  const clock = new VirtualClock()
  const squatter = createServer((_request, response) => response.end(JSON.stringify(answer)))
  await once(squatter.listen(0, LOOPBACK), 'listening')
  const listen = `${LOOPBACK}:${(squatter.address() as AddressInfo).port}`
  await startTestApi({}, { listen, token }, testContext(clock)).finally(() => squatter.close())
  await clock.advance(1000)
  expect((await fetchUrl(`http://${listen}/healthz`)).text).toContain('isAlive')
})
