import { describe, expect, test } from 'vitest'
import { HostWatch, type ProbedBackend } from '../../../src/gossip/host-probes/host-watch.ts'
import type { BackendProbeResult } from '../../../src/gossip/host-probes/probe.ts'
import { formatTransportEndpoint } from '../../../src/model/endpoint.ts'
import type { Member } from '../../../src/model/node.ts'
import type { TaskKey } from '../../../src/model/task.ts'
import { ip, nodeId, port } from '../../l4lb/records.ts'
import { memberOf } from '../engine/nodes.ts'

const HOST = memberOf(nodeId(1), { state: 'dead' })
const WEB: ProbedBackend = {
  protocol: 'tcp',
  address: ip('9.0.1.2'),
  port: port(80),
  nodeIp: ip('10.0.0.1'),
  taskKey: 'f/web' as TaskKey,
}
const UDP: ProbedBackend = { ...WEB, protocol: 'udp' }
const BACKENDS = {
  container: WEB,
  udp: UDP,
  host: { ...WEB, address: WEB.nodeIp },
  external: { ...WEB, taskKey: 'services/db' as TaskKey },
}
const SILENCE = ['unanswered', 'unanswered', 'unanswered'] as const

/** Returns an assigned watch whose host has missed this many probes and then answered. */
function watchAfter(misses = 0): HostWatch {
  const watch = new HostWatch(HOST, 0)
  watch.isAssigned = true
  for (let count = 0; count <= misses; count++) watch.recordHostProbe(count === misses, 0)
  return watch
}

function record(
  watch: HostWatch,
  ...results: readonly [ProbedBackend, BackendProbeResult][]
): void {
  watch.recordBackendProbes(new Map(results), () => true)
}

function verdictOn(watch: HostWatch, backend: ProbedBackend): string {
  const [key, report] = [formatTransportEndpoint(backend), watch.toReport()]
  return report?.failing.includes(key) ? 'failing' : (new Map(report?.gone).get(key) ?? 'used')
}

test.each<[keyof typeof BACKENDS, readonly BackendProbeResult[], string, string]>([
  ['container', ['refused'], 'failing', 'failing'],
  ['container', ['refused', 'refused'], 'failing', 'closed'],
  ['container', ['accepted', 'refused'], 'closed', 'closed'],
  ['container', ['accepted', 'unanswered', 'unanswered'], 'failing', 'failing'],
  ['container', ['accepted', ...SILENCE], 'failing', 'dead'],
  ['container', ['accepted', 'unknown', 'unknown', 'unknown'], 'used', 'used'],
  ['container', SILENCE, 'failing', 'failing'],
  ['host', ['accepted', ...SILENCE], 'failing', 'failing'],
  ['external', ['accepted', 'refused'], 'failing', 'failing'],
  ['udp', SILENCE, 'used', 'used'],
  ['udp', ['accepted', ...SILENCE], 'failing', 'dead'],
])(
  'a %s backend with the results %j is %s, and %s if the other prober agrees',
  (name, results, ...expected) => {
    const verdicts = [false, true].map((failsElsewhere) => {
      const watch = watchAfter()
      for (const result of results)
        watch.recordBackendProbes(new Map([[BACKENDS[name], result]]), () => failsElsewhere)
      return verdictOn(watch, BACKENDS[name])
    })
    expect(verdicts).toEqual(expected)
  },
)

describe('a UDP port', () => {
  test.each<[readonly BackendProbeResult[], string]>([
    [['accepted', 'refused'], 'closed'],
    [['accepted', 'unanswered'], 'used'],
    [['refused'], 'failing'],
    [['refused', 'accepted'], 'used'],
  ])('whose task’s TCP port has the results %j is %s', (results, verdict) => {
    const watch = watchAfter()
    for (const result of results) record(watch, [WEB, result], [UDP, 'accepted'])
    expect(verdictOn(watch, UDP)).toBe(verdict)
  })

  test('is used while any TCP port of its task accepts', () => {
    const watch = watchAfter()
    record(watch, [WEB, 'refused'], [BACKENDS.host, 'accepted'], [UDP, 'accepted'])
    expect(verdictOn(watch, UDP)).toBe('used')
  })

  test.each([
    [2, 'used', undefined],
    [3, 'failing', true],
  ])(
    'on a host that missed %i probes is %s, unless it is external',
    (misses, verdict, mayHaveRebooted) => {
      const watch = watchAfter(misses)
      const external = { ...BACKENDS.external, protocol: 'udp', port: port(53) } as const
      record(watch, [UDP, 'accepted'], [external, 'accepted'])
      expect([verdictOn(watch, UDP), verdictOn(watch, external)]).toEqual([verdict, 'used'])
      expect(watch.toReport()?.mayHaveRebooted).toBe(mayHaveRebooted)
    },
  )
})

test.each<[string, Member['state'], Partial<HostWatch>, number]>([
  ['whose daemon is dead', 'dead', {}, 1],
  ['whose daemon has just missed a ping', 'alive', { reportUntilMs: 100 }, 1],
  ['whose daemon responds', 'alive', {}, 2],
  ['that has answered before', 'dead', { isReachable: true }, 2],
])('counts the misses until a host %s is unreachable', (_, state, fields, misses) => {
  const watch = Object.assign(new HostWatch({ ...HOST, state }, 0), fields)
  for (const nowMs of [1, 2, 3]) watch.recordHostProbe(false, nowMs)
  expect(watch).toMatchObject({ isReachable: false, unreachableSinceMs: misses })
})

describe('the results', () => {
  test.each<[string, Partial<Member>, boolean, string]>([
    ['late records of a stopped daemon', { replicatedVersion: 2 }, false, 'closed'],
    ['a restart without new records', { incarnation: 3 }, false, 'closed'],
    ['new records of a running daemon', { replicatedVersion: 2 }, true, 'used'],
    [
      'new records of a daemon that ran briefly',
      { incarnation: 3, replicatedVersion: 2 },
      false,
      'used',
    ],
  ])('of a closed port after %s', (_, change, hasDaemon, verdict) => {
    const watch = watchAfter()
    for (const result of ['accepted', 'refused'] as const) record(watch, [WEB, result])
    watch.follow({ ...HOST, ...change }, hasDaemon)
    expect(verdictOn(watch, WEB)).toBe(verdict)
  })

  test('of earlier tasks do not count against new ones', () => {
    const watch = watchAfter(3)
    record(watch, [WEB, 'accepted'])
    watch.follow({ ...HOST, replicatedVersion: 2 }, true)
    record(watch, [WEB, 'refused'])
    expect(watch.toReport()).toMatchObject({ version: 2, gone: [] })
    expect(watch.toReport()?.mayHaveRebooted).toBeUndefined()
  })

  test('of a host are discarded if its daemon has run and failed again since', () => {
    const watch = watchAfter()
    watch.follow({ ...HOST, incarnation: 3 }, true)
    expect(watch.toReport()?.isReachable).toBe(true)
    watch.follow({ ...HOST, incarnation: 5 }, false)
    expect(watch.toReport()).toBeUndefined()
  })

  test('of other probers never reopen a closed port, or mark the host as down', () => {
    const watch = new HostWatch(HOST, 0)
    watch.adoptGone([
      ['web', 'closed'],
      ['web', 'dead'],
    ])
    expect(watch.toReport()).toMatchObject({ isReachable: true, gone: [['web', 'closed']] })
  })

  test('list an external backend as answering only while the host is down and assigned', () => {
    const watch = watchAfter()
    record(watch, [BACKENDS.external, 'accepted'])
    expect(watch.toReport()?.answering).toEqual([])
    for (const nowMs of [1, 2]) watch.recordHostProbe(false, nowMs)
    expect(watch.toReport()?.answering).toEqual(['tcp/9.0.1.2:80'])
    watch.isAssigned = false
    expect(watch.toReport()?.answering).toEqual([])
  })
})
