/** Root cause analysis of simulated outages. `test/system/e2e/outages.test.ts` causes real ones. */
import { setImmediate as endOfTurn } from 'node:timers/promises'
import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { buildServices } from '../../src/l4lb/balancer/desired-state.ts'
import type { BackendRecord } from '../../src/model/backend.ts'
import { RECORD_KINDS } from '../../src/model/record.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import {
  buildOverview,
  describeService,
  listDrains,
  listServices,
  requestDrain,
} from '../../src/monitor/monitor.ts'
import { countLocalTraffic, TrafficMeter } from '../../src/monitor/traffic/meter.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { ip, nodeId, port } from '../l4lb/records.ts'
import { Scene } from './scene.ts'

const HOSTS = [1, 2, 3, 4, 5, 6, 7, 8, 9]

/** `web`, `api` and `db` run on each of nine hosts. */
function open() {
  const clock = new VirtualClock()
  const scene = new Scene(HOSTS.length, clock)
  const all = ['web', 'api', 'db'].flatMap((name) => scene.launch(name, HOSTS))
  scene.begin()
  clock.leap(3_600_000)
  const overview = () => buildOverview(scene.monitor)
  return {
    clock,
    scene,
    all,
    overview,
    titles: async () => (await overview()).causes.map(({ title }) => title),
    on: (host: number) => all.filter(({ nodeIp }) => nodeIp === `10.0.0.${host}`),
    sicken: (backends: readonly BackendRecord[]) => {
      for (const each of backends) scene.state({ ...each, weight: 0, drainReason: 'unhealthy' })
    },
  }
}

describe('the likely cause', () => {
  it('is a dead host, dated from when it became suspect, despite an unrelated failure', async () => {
    const { scene, clock, overview, sicken, on } = open()
    const sinceMs = clock.wallMs()
    scene.turn(8, 'suspect')
    clock.leap(30_000)
    scene.turn(8, 'dead')
    sicken(on(2).slice(0, 1))
    const title = '3 of 4 failing backends are on host 10.0.0.8, which is unreachable'
    expect((await overview()).causes).toMatchObject([{ kind: 'host', title, sinceMs }])
    expect((await overview()).degraded[2]).toMatchObject({
      reason: '2 of 9 backends are inactive',
      sinceMs,
    })
  })

  it('is a silent daemon only after 2 s, because a busy one misses probes', async () => {
    const { scene, clock, overview } = open()
    scene.turn(8, 'unmanaged')
    expect(await overview()).toMatchObject({ verdict: { state: 'ok' }, causes: [] })
    clock.leap(2000)
    expect(await overview()).toMatchObject({
      verdict: { state: 'warning', headline: '1 node is in trouble' },
      causes: [{ title: 'The daemon does not respond on host 10.0.0.8' }],
    })
  })

  it('names the tasks of a dead host, even if they have no VIP', async () => {
    const scene = new Scene(3, new VirtualClock())
    scene.taskNames.set(nodeId(2), ['db.shop', 'queue.shop'])
    scene.begin()
    scene.turn(2, 'dead')
    const [cause] = (await buildOverview(scene.monitor)).causes
    expect(cause?.evidence.at(-1)).toMatch(/^Tasks that ran there: db\.shop.* queue\.shop\.$/)
  })

  it('stops being a dead host after a while, unless a service has no other backend', async () => {
    const { scene, clock, overview, titles } = open()
    scene.launch('single', [7])
    scene.turn(7, 'dead')
    scene.turn(2, 'dead')
    clock.leap(3_600_000)
    expect((await overview()).degraded).toMatchObject([
      { id: 'single.marathon:80', health: 'down' },
    ])
    expect(await titles()).toEqual([
      'The only failing backend is on host 10.0.0.7, which is unreachable',
    ])
  })

  it('is a partitioned zone, ranked before a single host', async () => {
    const { scene, titles } = open()
    for (const host of [2, 4, 5, 6]) scene.turn(host, 'suspect')
    expect(await titles()).toEqual([
      '9 of 12 failing backends are on all 3 hosts in zone b, which are unreachable',
      '3 of 12 failing backends are on host 10.0.0.2, which is unreachable',
    ])
  })

  it('is this node when all peers are unreachable', async () => {
    const { scene, titles } = open()
    scene.isIsolated = true
    for (const host of HOSTS.slice(1)) scene.turn(host, 'suspect')
    expect(await titles()).toEqual(['This node is partitioned from the cluster'])
  })

  it.each([
    ['b', [4, 5, 6]],
    ['a', [1, 2, 3]],
  ])('is the clients of zone %s when only they fail', async (zone, clients) => {
    const { scene, titles, on } = open()
    for (const backend of [...on(7), ...on(8)]) scene.reportFailure(backend, clients)
    expect(await titles()).toEqual([`Only clients on all 3 hosts in zone ${zone} fail`])
  })

  it('is a live host whose backends fail for all clients', async () => {
    const { scene, titles, on } = open()
    for (const backend of on(8)) scene.reportFailure(backend, [1, 5])
    expect(await titles()).toEqual(['All 3 failing backends are on host 10.0.0.8'])
  })

  it('is not a deployment whose tasks merely leave connects unanswered', async () => {
    const { scene, clock, overview } = open()
    const fresh = scene.launch('web', [2, 5, 8])
    clock.leap(20_000)
    for (const backend of fresh) scene.reportFailure(backend, [1])
    expect((await overview()).causes.map(({ kind }) => kind)).not.toContain('deployment')
  })

  it.each([1, 2])('is a blocked tunnel on host %i, not the deployment behind it', async (host) => {
    const { scene, clock, overview } = open()
    const fresh = scene.launch('new', [2])
    clock.leap(20_000)
    scene.publishSummary(host, {
      problems: [{ code: 'TUNNEL_BLOCKED', part: 'tunnel', message: 'reason', sinceMs: 5 }],
    })
    for (const backend of fresh) scene.reportFailure(backend, [1])
    expect((await overview()).causes).toMatchObject([
      {
        title: `Tunnels to other nodes are broken on host 10.0.0.${host}`,
        services: ['new.marathon:80'],
      },
    ])
  })

  it('is not a deployment that ran well for an hour', async () => {
    const { scene, clock, titles, sicken } = open()
    const fresh = scene.launch('web', [2, 5, 8])
    clock.leap(3_600_000)
    sicken(fresh)
    expect(await titles()).toEqual([])
  })

  it.each([
    ['DNS_UPSTREAMS_DOWN', HOSTS, 'The upstream DNS servers do not answer on all 9 hosts'],
    [
      'REPAIRS_RECURRING',
      [2, 5],
      'Another program keeps undoing the work of navstar on 2 of 9 hosts',
    ],
    ['CLOCK_SKEWED', [3], 'The clock is wrong on host 10.0.0.3'],
    [
      'BACKENDS_UNREACHABLE',
      [4, 5],
      'Most backends fail for the clients on 2 of 3 hosts in zone b',
    ],
    ['constructor', [3], 'There is a problem on host 10.0.0.3'],
  ])('is the problem that nodes report as %s', async (code, hosts, title) => {
    const { scene, overview } = open()
    for (const host of hosts)
      scene.publishSummary(host, {
        problems: [{ code, part: 'any', message: 'reason', sinceMs: 5 }],
      })
    expect((await overview()).causes).toMatchObject([
      { title, sinceMs: 5, evidence: [expect.stringContaining('reason')] },
    ])
  })

  it('is absent while tasks start, stop, drain and fail individually', async () => {
    const hosts = fc.shuffledSubarray(HOSTS, { minLength: 9 })
    const noise = fc.asyncProperty(
      hosts,
      fc.nat(2),
      async ([a = 1, b = 1, c = 1, d = 1, ...rest], at) => {
        const { scene, titles, sicken, on, overview } = open()
        for (const each of on(a)) scene.state({ ...each, weight: 0 })
        for (const each of on(b)) scene.state({ ...each, weight: 0, drainReason: 'killing' })
        for (const each of scene.launch('db', rest))
          scene.state({ ...each, weight: 0, drainReason: 'unchecked' })
        expect((await overview()).degraded).toEqual([])
        sicken(scene.launch('web', rest).slice(0, 1))
        sicken(on(c).slice(at, at + 1))
        for (const each of on(d).slice(at, at + 1)) scene.reportFailure(each, rest.slice(at))
        expect(await titles()).toEqual([])
      },
    )
    await fc.assert(noise, { numRuns: 50 })
  })

  it('is found even if a node publishes a malformed summary', async () => {
    const list = fc.array(
      fc.dictionary(fc.constantFrom('code', 'part', 'service', 'sinceMs'), fc.jsonValue()),
    )
    const shaped = fc.dictionary(
      fc.constantFrom('problems', 'failing', 'drains', 'zone', 'repair'),
      list,
    )
    const text = fc.oneof(
      fc.string(),
      fc.json(),
      shaped.map((each) => JSON.stringify(each)),
    )
    const { scene, overview } = open()
    scene.turn(8, 'dead')
    const survives = fc.asyncProperty(text, async (value) => {
      scene.publish(2, {
        kind: RECORD_KINDS.summary,
        schema: 1,
        key: '',
        value: Buffer.from(value),
      })
      expect((await overview()).causes[0]?.hosts).toEqual(['10.0.0.8'])
    })
    await fc.assert(survives)
  })
})

describe('services', () => {
  it('are listed by page, the worst first, and found by a host', async () => {
    const { scene, sicken } = open()
    sicken(scene.launch('zoo', [4]))
    const ids = async (query: string) =>
      (await listServices(scene.monitor, new URLSearchParams(query))).services.map(
        ({ id }) => id.split('.')[0],
      )
    expect(await ids('limit=2')).toEqual(['zoo', 'api'])
    expect(await ids('sort=name&offset=2')).toEqual(['web', 'zoo'])
    expect(await ids('q=10.0.0.5')).toEqual(['api', 'db', 'web'])
    await expect(ids('limit=-1')).rejects.toMatchObject({ code: 'ADMIN_REQUEST_INVALID' })
  })

  it('have a timeline, and no traffic figures if no node has counted any', async () => {
    const { scene } = open()
    scene.launch('api', [2])
    scene.launch('web', [2])
    scene.turn(8, 'dead')
    const { traffic, missing, events } = await describeService(scene.monitor, 'web', 'zone')
    expect(traffic).toEqual({})
    expect(missing).toContainEqual({ host: '10.0.0.8', reason: 'it is dead' })
    expect(events.map(({ text }) => text)).toEqual([
      'host 10.0.0.8 is dead',
      'backend 10.0.0.2:1029 was added',
    ])
  })

  it.each([
    ['down', 5, false],
    ['degraded', 5, true],
    ['degraded', 1, false],
  ])(
    'are %s when all connections of host %i fail, and the probes of host 1 succeed: %s',
    async (health, host, isAccepted) => {
      const { scene, overview } = open()
      scene.publishSummary(host, {
        failing: [{ service: 'web.marathon:80', percent: 90, sinceMs: 7 }],
      })
      scene.isAccepted = isAccepted
      await scene.monitor.prober.probe()
      expect((await overview()).degraded).toMatchObject([
        { id: 'web.marathon:80', health, sinceMs: 7 },
      ])
    },
  )

  it('have one event for a recovered host, and none for its backends', async () => {
    const { scene, overview } = open()
    scene.turn(8, 'dead')
    scene.turn(8, 'alive')
    const { events } = await overview()
    expect(events.map(({ text }) => text)).toEqual([
      'host 10.0.0.8 is back',
      'host 10.0.0.8 is dead',
    ])
  })

  it('become degraded by a change after they were assessed as healthy', async () => {
    const { overview, sicken, on } = open()
    expect((await overview()).services.degraded).toBe(0)
    sicken(on(2))
    expect((await overview()).services.degraded).toBe(3)
  })

  it('are assessed once for concurrent callers, without blocking the event loop', async () => {
    const { scene } = open()
    for (let service = 0; service < 5000; service++) scene.launch(`s${service}`, [2, 3])
    scene.turn(2, 'dead')
    const asked = Promise.all([scene.monitor.assess(), scene.monitor.assess()])
    expect(await Promise.race([asked, endOfTurn('a turn')])).toBe('a turn')
    const [first, second] = await asked
    expect(first === second).toBe(true)
    expect(first.services.filter(({ health }) => health === 'degraded')).toHaveLength(5003)
  })

  it('show a drain as incomplete while another node lists the host as active', async () => {
    const { scene } = open()
    const taskKey = taskKeyOf('services', 'file')
    for (const each of scene.launch('file', [2]))
      scene.state({ ...each, address: ip('10.0.0.3'), taskKey })
    const drain = requestDrain(scene.monitor, { target: '10.0.0.3', isDrained: true })
    await expect(drain).rejects.toThrow(/without a working backend.*: file.marathon:80$/)
    scene.publishSummary(3, { drains: [{ target: 'host', sinceMs: 0 }] })
    const { drains } = await listDrains(scene.monitor)
    expect(drains).toMatchObject([{ stillActive: [{ listedBy: '10.0.0.2' }] }])
    expect(drains[0]?.openConnections).toBeUndefined()
  })

  it('count the connections of a listed backend once, for the host at its address', async () => {
    const { scene } = open()
    const listed = scene.launch('file', [2, 4]).flatMap((each) =>
      ['10.0.0.2', '10.0.0.3'].map((address) =>
        scene.state({
          ...each,
          key: `${each.key}/${address}` as BackendRecord['key'],
          address: ip(address),
          port: port(80),
          taskKey: taskKeyOf('services', address),
        }),
      ),
    )
    const { inventory, l4lb } = scene.monitor
    l4lb.services.update(buildServices(listed, () => ip('11.0.0.1'), { nodeIp: undefined }))
    l4lb.dataplane.openConnections = async (members) =>
      members.map(({ backend }) => (backend.address === '10.0.0.2' ? 8 : 10))
    const sources = { self: '', meter: new TrafficMeter(l4lb, new VirtualClock()), inventory, l4lb }
    const totals = await countLocalTraffic(sources, {
      topic: 'open',
      subject: '10.0.0.2 10.0.0.3 10.0.0.4',
    })
    expect([...totals.values()].map((each) => each.open)).toEqual([8, 10, 0])
  })

  it('reject a drain of their last working backend', async () => {
    const { scene } = open()
    scene.launch('pair', [2, 3])
    scene.turn(3, 'suspect')
    const order = requestDrain(scene.monitor, { target: '10.0.0.2', isDrained: true })
    await expect(order).rejects.toThrow(/without a working backend.*: pair.marathon:80$/)
  })
})

it('counts a dual-stack task once in a root cause and on its node', async () => {
  const { scene, on, titles } = open()
  for (const each of on(8))
    scene.state({ ...each, key: `${each.key}/6` as BackendRecord['key'], address: ip('fd00::8') })
  scene.turn(8, 'dead')
  expect(await titles()).toEqual([
    'All 3 failing backends are on host 10.0.0.8, which is unreachable',
  ])
  expect((await scene.monitor.assess()).nodes[0]).toMatchObject({ host: '10.0.0.8', backends: 3 })
})

it.each([
  ['alive', true],
  ['dead', false],
] as const)(
  'shows the end of a report about a backend on a host that is %s: %s',
  async (state, isShown) => {
    const { scene, on, overview } = open()
    const [backend = expect.fail()] = on(8)
    scene.reportFailure(backend, [2])
    scene.turn(8, state)
    scene.withdrawFailureReports()
    const { events } = await overview()
    expect(events.some(({ text }) => text.includes('no longer reported'))).toBe(isShown)
  },
)
