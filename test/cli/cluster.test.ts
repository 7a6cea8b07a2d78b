import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { FAKE_CLUSTER_API_ROUTES } from './cluster-views.ts'
import { navstar, serveRoutes } from './run-navstar.ts'

const MISSING = 'no statistics from 10.0.0.8 (it is dead)'
const CAUSE = 'host 10.0.0.8 is unreachable (since Jan 31 14:02:00)'

const run = async (words: string) =>
  navstar(...words.split(' '), await serveRoutes(FAKE_CLUSTER_API_ROUTES))

test.each([
  [
    'status --cluster',
    [
      CAUSE,
      '- nobody hears it',
      'web:80 degraded Jan 31 14:02:00 1 is inactive',
      'and 1 more: see navstar services list',
      'Jan 31 14:02:00 ! web:80: a backend is inactive',
    ],
  ],
  [
    'services list we',
    [MISSING, 'health-we - degraded 1/2 120 - 0.004 0 - - 1 is inactive (since Jan 31 14:02:00)'],
  ],
  [
    'services show web',
    [
      MISSING,
      CAUSE,
      '9.0.0.2:80 web.1 10.0.0.8 - inactive - - - - - - unreachable',
      '10.0.0.1 a 120 - 0.004 0 - -',
      'att/s ·▁▂█ peak 100',
      'fail/s ▁ peak 0',
      'p99 ms · peak -',
    ],
  ],
  [
    'nodes list',
    [expect.stringMatching(/10.0.0.8 h8 - - - 2 - dead \(since Jan 31 14:02:00\), drained$/)],
  ],
])('%s shows an outage', async (words, expected) => {
  const { status, stdout } = await run(words)
  const lines = stdout.split('\n').map((line) => line.trim().replace(/ +/g, ' '))
  expect(lines).toEqual(expect.arrayContaining(expected))
  expect(status).toBe(1)
})

test.each([
  ['nodes --cluster', 'nodes list'],
  ['services', 'services list'],
])('%s is the same as %s', async (old, current) => {
  expect(await run(old)).toEqual(await run(current))
})

test('top prints once without a terminal', async () => {
  expect((await run('top we --sort p99')).stdout.match(/^p99-we/gm)).toHaveLength(20)
})

test('escapes control characters from peers, without changing the meaning of JSON', async () => {
  const escaped = 'a\\u001b[2J\\u009b\\u202e'
  expect((await run('nodes --cluster')).stdout).toContain(`${escaped} b`)
  expect((await run('nodes --cluster --json')).stdout).toContain(`"${escaped}\\nb"`)
})

test.each([
  ['status', 'status'],
  ['host plan', 'plan'],
  ['dns show a', 'dns/query'],
])('%s --node queries that node, and never falls back to local data', async (words, path) => {
  const server = await serveRoutes({
    [`/v1/navstar/${path}`]: (query) => {
      throw new NavstarError('ADMIN_UNREACHABLE', { attempt: `${query.get('node')}\x1b` })
    },
  })
  const { stderr } = await navstar(...words.split(' '), '--node=10.0.0.8', server)
  expect(stderr).toContain('(10.0.0.8\\u001b)')
})

test.each([
  'dns flush a --node h8',
  'status --cluster --node h8',
  'drain --wait',
  'networks remove a --watch',
  'vips web',
  'top --sort size',
])('%s is a usage error', async (words) => {
  expect((await run(words)).status).toBe(64)
})
