import { expect, test } from 'vitest'
import { listFindings, selectGossipedProblems } from '../../../src/api/routes/findings.ts'
import { evaluateNodeHealth } from '../../../src/api/routes/health.ts'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { formatNodeStatus, isNodeHealthy } from '../../../src/cli/commands/status.ts'

const VIEW: StatusView = {
  dataplane: { kind: 'ebpf', reason: 'it works' },
  l4lb: { isInSync: true },
  vips: { count: 3, problems: 0 },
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
      { source: 'agent', from: '10.0.0.1:5051', state: 'current' },
      { source: 'leader', from: 'zk://a:2181/mesos', state: 'current', leader: '10.0.0.9:5050' },
    ],
    skipped: [],
  },
  sources: [],
  missing: [],
  dns: {
    isInSync: true,
    addresses: [
      { address: '198.51.100.1:53', state: 'listening' },
      { address: '[fd01:d::c633:6401]:53', state: 'absent' },
    ],
    problems: [],
  },
  state: { directory: '/var/lib/navstar', problems: [] },
}
const PROBLEM = { code: 'MESOS_UNREACHABLE', message: 'it does not answer', hint: 'start it' }
type Source = StatusView['mesos']['sources'][number]

test('prints one line per component of a healthy node', () => {
  expect(formatNodeStatus(VIEW)).toBe(
    [
      'dataplane  current  ebpf: in sync',
      'vips       current  3 served',
      'gossip     current  cluster blue: 3 alive, 1 dead',
      'dns        current  listening on 198.51.100.1:53',
      'agent      current  10.0.0.1:5051',
      'leader     current  10.0.0.9:5050 (reported by zk://a:2181/mesos)',
    ].join('\n'),
  )
  expect(isNodeHealthy(VIEW)).toBe(true)
})

test('reports a rejected label, and where to find the reason', () => {
  expect(formatNodeStatus({ ...VIEW, vips: { count: 3, problems: 2 } })).toContain(
    'vips       degraded  3 served; 2 problems: see navstar services list',
  )
})

test('shows the reason why a node is waiting', () => {
  const gossip = { ...VIEW.gossip, reason: 'no seed answers: 10.0.0.2:62501' }
  expect(formatNodeStatus({ ...VIEW, gossip })).toContain('1 dead; no seed answers: 10.0.0.2:62501')
})

const mesosWith = (state: Source['state']) => ({
  mesos: { sources: [{ source: 'agent', from: 'none', state } as const], skipped: [] },
})

test.each<[string, boolean, Partial<StatusView>]>([
  ['a node without an agent', true, mesosWith('absent')],
  ['a stale source', false, mesosWith('stale')],
  ['a cluster without a leader', false, mesosWith('missing')],
  ['a cut', false, { gossip: { ...VIEW.gossip, isIsolated: true } }],
  ['a dataplane error', false, { l4lb: { isInSync: false, lastError: PROBLEM } }],
  ['a DNS port that is in use', false, { dns: { ...VIEW.dns, problems: ['port 53 is taken'] } }],
  ['a full disk', false, { state: { directory: '/var', problems: [PROBLEM] } }],
])('%s is healthy: %s', (_name, expected, given) => {
  expect(isNodeHealthy({ ...VIEW, ...given })).toBe(expected)
})

test('an unconfigured host is healthy, and lists the features that are not set up', () => {
  const { clusterId: _, ...gossip } = VIEW.gossip
  const view: StatusView = {
    ...VIEW,
    ...mesosWith('absent'),
    gossip,
    missing: ['overlay', 'resolver'],
    sources: [{ source: 'services', from: '/etc/services.yaml', state: 'absent', tasks: 0 }],
  }
  expect(formatNodeStatus(view).split('\n').slice(2)).toEqual([
    'gossip     absent   no cluster: run navstar init or navstar join, or set cluster-id and gossip-seed',
    'overlay    absent   no container networks: run navstar init, or set overlay-store',
    'dns        current  listening on 198.51.100.1:53; this host does not use it: run navstar setup',
    'tasks      absent   no source: start Docker, Nomad or a Mesos agent, or write /etc/services.yaml',
  ])
  expect(isNodeHealthy(view)).toBe(true)
})

test.for<[string, string, Partial<StatusView>]>([
  ['ok', '', { ...mesosWith('absent'), l4lb: { isInSync: false } }],
  ['warning', 'agent', mesosWith('stale')],
  [
    'warning',
    'config,state',
    { refusedConfig: PROBLEM, state: { directory: '/var', problems: [PROBLEM] } },
  ],
  ['warning', 'dns', { dns: { ...VIEW.dns, problems: ['an upstream is silent'] } }],
  ['critical', 'dns', { dns: { ...VIEW.dns, addresses: [{ address: 'a', state: 'failed' }] } }],
  ['critical', 'gossip', { gossip: { ...VIEW.gossip, isIsolated: true } }],
  [
    'critical',
    'dataplane,agent',
    { ...mesosWith('stale'), l4lb: { isInSync: false, lastError: PROBLEM } },
  ],
])('health is %s with problems in [%s]', ([worst, names, given]) => {
  const { state, parts } = evaluateNodeHealth({ ...VIEW, ...given })
  const degraded = parts.filter((part) => part.state !== 'ok').map(({ name }) => name)
  expect([state, degraded.join()]).toEqual([worst, names])
})

test('health lists the components of the node summary even if they have no problem', () => {
  const { parts } = evaluateNodeHealth({
    ...VIEW,
    reported: [{ part: 'drift', message: 'edited', sinceMs: 1 }],
  })
  const states = Object.fromEntries(parts.map(({ name, state }) => [name, state]))
  expect(states).toMatchObject({ backends: 'ok', clock: 'ok', drift: 'warning' })
})

const overlayWith = (code: string) => ({
  overlay: { networks: 1, nodes: 1, problems: [{ ...PROBLEM, code }] },
})

test.for<[string, string, string, Partial<StatusView>]>([
  ['a dataplane error', 'plane', 'dataplane', { l4lb: { isInSync: false, lastError: PROBLEM } }],
  ['a DNS error', 'names', 'zones', { dns: { ...VIEW.dns, lastError: PROBLEM } }],
  ['a silent upstream', 'upstream', '', { dns: { ...VIEW.dns, problems: ['silent'] } }],
  ['a bad label', 'labels', '', { labelProblem: 'bad' }],
  ['a refused VIP', 'vips', '', { vipProblem: 'refused' }],
  ['an unreachable store', 'overlay', '', overlayWith('STORE_UNREACHABLE')],
  ['a broken overlay', 'overlay', 'overlay', overlayWith('PEER_UNREACHABLE')],
  ['a start', '', 'tasks', { loading: ['tasks'] }],
])('%s is unhealthy, gossiped as [%s] and blocks [%s]', ([, key, blocked, given]) => {
  const findings = listFindings({ ...VIEW, ...given })
  expect(isNodeHealthy({ ...VIEW, ...given })).toBe(false)
  expect(Object.keys(selectGossipedProblems(findings)).join()).toBe(key)
  expect(findings.flatMap(({ blocks }) => blocks ?? []).join()).toBe(blocked)
})
