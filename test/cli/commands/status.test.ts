import { expect, test } from 'vitest'
import { evaluateNodeHealth } from '../../../src/api/routes/health.ts'
import { readyRoutes } from '../../../src/api/routes/ready.ts'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { PROBLEM_CODES, PROBLEMS } from '../../../src/base/problem-codes.ts'
import { formatStatus, isNodeHealthy } from '../../../src/cli/commands/status.ts'
import { testContext } from '../../context.ts'

const VIEW: StatusView = {
  problems: [],
  dataplane: { kind: 'ebpf', reason: 'it works' },
  l4lb: { isInSync: true },
  vips: { count: 3 },
  gossip: {
    self: 'a'.repeat(32),
    clusterId: 'blue',
    isIsolated: false,
    isComplete: true,
    members: { alive: 3, unmanaged: 0, suspect: 0, dead: 1, left: 0 },
    records: 4,
    missingVersions: 0,
  },
  mesos: {
    sources: [
      { source: 'leader', from: 'zk://a:2181/mesos', state: 'current', leader: '10.0.0.9:5050' },
    ],
    skipped: [],
  },
  sources: [{ source: 'mesos', from: '10.0.0.1:5051', state: 'current', tasks: 2 }],
  missing: [],
  dns: {
    isInSync: true,
    addresses: [
      { address: '198.51.100.1:53', state: 'listening' },
      { address: '[fd01:d::c633:6401]:53', state: 'absent' },
    ],
  },
  state: { directory: '/var/lib/navstar' },
}

test('prints one line per component of a healthy node', () => {
  expect(formatStatus(VIEW)).toBe(
    [
      'dataplane  current  ebpf: in sync',
      'vips       current  3 served',
      'gossip     current  cluster blue: 3 alive, 1 dead',
      'dns        current  listening on 198.51.100.1:53',
      'mesos      current  10.0.0.1:5051: 2 tasks',
      'leader     current  10.0.0.9:5050 (reported by zk://a:2181/mesos)',
    ].join('\n'),
  )
  expect(isNodeHealthy(VIEW)).toBe(true)
})

test('shows the reason why a node is waiting', () => {
  const gossip = { ...VIEW.gossip, reason: 'no seed answers: 10.0.0.2:62501' }
  expect(formatStatus({ ...VIEW, gossip })).toContain('1 dead; no seed answers: 10.0.0.2:62501')
})

test('an unconfigured host is healthy, and lists the features that are not set up', () => {
  const { clusterId: _, ...gossip } = VIEW.gossip
  const view: StatusView = {
    ...VIEW,
    mesos: { sources: [], skipped: [] },
    gossip,
    missing: ['overlay', 'resolver'],
    sources: [{ source: 'services', from: '/etc/services.yaml', state: 'absent', tasks: 0 }],
  }
  expect(formatStatus(view).split('\n').slice(2)).toEqual([
    'gossip     absent   no cluster: run navstar init or navstar join, or set cluster-id and gossip-seed',
    'overlay    absent   no container networks: run navstar init, or set overlay-store',
    'dns        current  listening on 198.51.100.1:53; this host does not use it: run navstar setup',
    'tasks      absent   no source: start Docker, Nomad or a Mesos agent, or write /etc/services.yaml',
  ])
  expect(isNodeHealthy(view)).toBe(true)
})

test.for(PROBLEM_CODES)('status, check and readiness agree on %s', async (code) => {
  const { part = 'agent', severity = 'warning', blocks, hint } = PROBLEMS[code]
  const { health } = testContext()
  health.watch(code, () => 'the cause', part)
  const view = { ...VIEW, problems: await health.list() }
  expect(isNodeHealthy(view)).toBe(false)
  const text = formatStatus(view).replaceAll(/ +/g, ' ')
  expect(text).toContain(
    `${part} ${severity === 'critical' ? 'failing' : 'degraded'} the cause\n hint: ${hint}`,
  )
  expect(text).not.toContain(`${part} current`)
  const { state, parts } = evaluateNodeHealth(view)
  expect(state).toBe(severity)
  expect(parts.filter((each) => each.state !== 'ok')).toEqual([
    { name: part, state, message: 'the cause' },
  ])
  const readyz = readyRoutes({ health, topology: undefined })['/readyz'] as () => Promise<unknown>
  expect(await readyz().catch(String)).toEqual(
    blocks ? expect.stringContaining(`${blocks}): the cause`) : { isReady: true },
  )
})

test('check knows the parts that have no problem', () => {
  const states = evaluateNodeHealth(VIEW).parts.map(({ name, state }) => [name, state])
  expect(Object.fromEntries(states)).toMatchObject({ backends: 'ok', clock: 'ok', firewall: 'ok' })
})
