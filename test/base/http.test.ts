import { expect, test } from 'vitest'
import { ResponseTooLargeError, readStatus, sendRequest } from '../../src/base/http.ts'
import { selfSigned, serveHttp } from '../discovery/mesos/servers.ts'

test('returns any HTTP status, including errors', async () => {
  const { url, close } = await serveHttp((_request, response) => void response.writeHead(401).end())
  expect(await readStatus(new URL(url), {})).toBe(401)
  await close()
  await expect(readStatus(new URL(url), {})).rejects.toThrow('ECONNREFUSED')
})

test('reaches a TLS server only if its certificate is trusted', async (ctx) => {
  const pem = selfSigned()
  if (pem === undefined) return ctx.skip('openssl is missing')
  const { url } = await serveHttp((_request, response) => void response.end(), { pem })
  expect(await readStatus(new URL(url), { ca: pem })).toBe(200)
  await expect(readStatus(new URL(url), {})).rejects.toThrow('self-signed')
})

test('ends a body that is too large, silent or aborted', async () => {
  const abort = new AbortController()
  const server = await serveHttp((request, response) => {
    response.write('12345', () => request.url === '/abort' && abort.abort(new Error('enough')))
  })
  const url = new URL(server.url)
  await expect(sendRequest(url, { maxBytes: 4 })).rejects.toThrow(ResponseTooLargeError)
  await expect(sendRequest(url, { timeout: 50 })).rejects.toThrow('within 50 ms')
  await expect(sendRequest(url, { path: '/abort', signal: abort.signal })).rejects.toThrow('enough')
})
