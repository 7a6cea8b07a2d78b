import { Readable } from 'node:stream'
import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { awaitDrained } from '../../src/cli/commands/drain.ts'
import type { PollResult } from '../../src/cli/watch.ts'
import type { DrainsView } from '../../src/model/cluster-view.ts'
import { SAMPLE_UNREACHABLE_NODES } from './cluster-views.ts'
import { navstar, serveRoutes } from './run-navstar.ts'

function open(
  openConnections?: number,
  missing: DrainsView['missing'] = [],
): { value: DrainsView } {
  return {
    value: { drains: [{ target: '10.0.0.8', kind: 'host', sinceMs: 0, openConnections }], missing },
  }
}

const lasting = (answer: PollResult<DrainsView>) => Array(5).fill(answer)

async function wait(answers: readonly PollResult<DrainsView>[]) {
  const lines: string[] = []
  const last = await awaitDrained('10.0.0.8', Readable.from(answers), (line) => lines.push(line))
  return { isDrained: last !== undefined, lines }
}

test('--wait ends only after all nodes repeatedly report zero connections', async () => {
  const error = new NavstarError('ADMIN_UNREACHABLE', { attempt: '', message: 'gone' })
  const later = [
    open(2, SAMPLE_UNREACHABLE_NODES),
    open(0, SAMPLE_UNREACHABLE_NODES),
    open(),
    { error },
    open(1),
    open(0),
  ]
  const missing = 'no statistics from 10.0.0.8 (it is dead)'
  const counts = [
    '0',
    `at least 2; ${missing}`,
    `-; ${missing}`,
    '-; not every node can count them',
    '-; gone',
    '1',
    '0',
  ]
  expect(await wait([open(0), ...later.flatMap(lasting)])).toEqual({
    isDrained: true,
    lines: counts.map((count) => `open connections: ${count}`),
  })
})

test('--wait fails if the drain is cancelled', async () => {
  const answers = [{ value: { drains: [], missing: [] } }, open(0)].flatMap(lasting)
  expect(await wait(answers)).toEqual({
    isDrained: false,
    lines: ['10.0.0.8 is no longer drained'],
  })
})

test('an incomplete drain fails and names the backend, and a needless undrain says so', async () => {
  const stillActive = [{ backend: '10.0.0.8:80', listedBy: '10.0.0.2' }]
  const value = {
    drains: [{ target: '10.0.0.8', kind: 'host', sinceMs: 0, stillActive }],
    missing: [],
  }
  const nodes = ['10.0.0.8', '10.0.0.9'].map((host) => ({ id: host, host, state: 'alive' }))
  const server = await serveRoutes({
    '/v1/navstar/cluster/nodes': () => ({ nodes }),
    '/v1/navstar/cluster/drains': () => value,
    'POST /v1/navstar/cluster/drains': () => value,
  })
  expect(await navstar('nodes', 'drain', '10.0.0.8', server)).toMatchObject({
    status: 1,
    stdout: expect.stringContaining('10.0.0.8:80 still gets new connections'),
  })
  expect((await navstar('nodes', 'undrain', '10.0.0.9', server)).stdout).toMatch(
    /was not drained; nothing/,
  )
})

test.for([
  ['cluster drains', undefined, / -\nno statistics from /, SAMPLE_UNREACHABLE_NODES],
  ['nodes drain h8 --yes', { isDrained: true, isForced: true }, /^10.0.0.8 is draining/, []],
  ['nodes drain 8888 --yes', { isDrained: true, isForced: true }, /nodes undrain 10.0.0.8/, []],
  ['nodes drain h8 --wait', { isDrained: true, isForced: false }, /no connection is open$/, []],
  ['nodes undrain h8', { isDrained: false }, /^ended the drain of 10.0.0.8/, []],
] as const)('%s orders %j', async ([words, order, text, missing]) => {
  const { value } = open(0, missing)
  let sent: unknown
  const server = await serveRoutes({
    '/v1/navstar/cluster/nodes': () => ({
      nodes: [
        { id: '77777777', host: '10.0.0.7', hostname: 'h8', state: 'dead' },
        { id: '88888888', host: '10.0.0.8', hostname: 'h8', state: 'alive' },
      ],
    }),
    '/v1/navstar/cluster/drains': () => value,
    'POST /v1/navstar/cluster/drains': (_query, body) => {
      sent = body
      return value
    },
  })
  expect(await navstar(...words.split(' '), server)).toMatchObject({
    status: 0,
    stdout: expect.stringMatching(text),
  })
  expect(sent).toEqual(order && { target: '88888888', ...order })
})
