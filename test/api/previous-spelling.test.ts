/**
 * Tests the translation of API field names between releases. The sample responses with the previous
 * field names were captured from commit d0d424b.
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { fetchApi } from '../../src/api/client.ts'
import { translateApiResponseForRelease } from '../../src/api/previous-spelling.ts'
import { serveApiRequestFromPeer } from '../../src/api/routes/cluster.ts'

const VIPS = {
  previous: {
    plane: 'ebpf',
    vips: [{ isFormer: true }],
    problems: [{ code: 'PLANE_UNAVAILABLE' }],
  },
  current: {
    dataplane: 'ebpf',
    vips: [{ isPrevious: true }],
    problems: [{ code: 'DATAPLANE_UNAVAILABLE' }],
  },
}

test.each([
  ['vips?node=10.0.0.2', VIPS.previous, VIPS.current],
  ['ready', { tasks: true, plane: false }, { tasks: true, dataplane: false }],
  [
    'status',
    { plane: { reason: 'a' }, gossip: { note: 'b', members: { alive: 1, doubted: 2 } } },
    { dataplane: { reason: 'a' }, gossip: { reason: 'b', members: { alive: 1, suspect: 2 } } },
  ],
  [
    'dns/query',
    { decider: null, asked: [{ tookMs: 3, outcome: 'silent' }] },
    { matchedRule: null, upstreams: [{ durationMs: 3, outcome: 'timeout' }] },
  ],
  [
    'cluster',
    { nodes: { silent: 1 }, hurt: [{ id: 'hurt', health: 'hurt', why: 'a', backends: { in: 1 } }] },
    {
      nodes: { unreachable: 1 },
      degraded: [{ id: 'hurt', health: 'degraded', reason: 'a', backends: { active: 1 } }],
    },
  ],
])('translates %s from either spelling to either spelling', (name, previous, current) => {
  const translate = (response: unknown, to: 'current' | 'previous') =>
    JSON.stringify(translateApiResponseForRelease(`/v1/navstar/${name}`, response, to))
  for (const response of [previous, current]) {
    expect(translate(response, 'current')).toBe(JSON.stringify(current))
    expect(translate(response, 'previous')).toBe(JSON.stringify(previous))
  }
})

test('responds to a peer in the previous spelling', async () => {
  const routes = { '/v1/navstar/vips': () => VIPS.current }
  expect(await serveApiRequestFromPeer(routes, '/v1/navstar/vips', '')).toEqual(VIPS.previous)
})

test('reads the paths, fields and error codes of an older daemon', async () => {
  const responses: Record<string, [number, unknown]> = {
    '/v1/navstar/plane': [200, { why: 'a', planes: [{ lacks: [] }] }],
    '/v1/navstar/status': [504, { code: 'NODE_UNANSWERED' }],
  }
  const server = createServer(({ url = '' }, response) => {
    const [status, body] = responses[url] ?? [404, { code: 'ADMIN_NOT_FOUND' }]
    response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`
  expect(await fetchApi(address, '/v1/navstar/dataplane')).toEqual({
    reason: 'a',
    dataplanes: [{ unsupported: [] }],
  })
  await expect(fetchApi(address, '/v1/navstar/status')).rejects.toMatchObject({
    code: 'NODE_TIMEOUT',
  })
})
