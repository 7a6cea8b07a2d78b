import { describe, expect, it } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { CallerCounters, ClientIdentity } from '../../src/model/caller.ts'
import { type Task, taskKeyOf } from '../../src/model/task.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { createAttribution } from '../../src/monitor/traffic/attribution.ts'
import { toServiceCalls, toServiceMap } from '../../src/monitor/traffic/call-graph.ts'
import { CallerTable } from '../../src/monitor/traffic/callers.ts'
import { ip, port } from '../l4lb/records.ts'

const MESOS_ID = '11111111-2222-3333-4444-555555555555'
const NOMAD_ID = 'aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee'
const [LABELLED, PLAIN, OF_MESOS] = ['a'.repeat(64), 'b'.repeat(64), 'c'.repeat(64)]

function task(name: string, namespace: string, fields: Partial<Task>): Task {
  return {
    ...{
      key: taskKeyOf(namespace, name),
      id: name,
      name,
      source: namespace === 'marathon' ? 'mesos' : namespace,
    },
    ...{ namespace, phase: 'running', health: 'healthy', runtime: 'mesos' },
    ...{ nodeIp: ip('10.0.0.1'), addresses: [], ports: [], ...fields },
  } as Task
}

const WORKLOADS = {
  tasks: [
    task('shop', 'marathon', { addresses: [ip('9.0.0.2'), ip('fd00::2')] }),
    task('ended', 'marathon', { addresses: [ip('9.0.0.2')], phase: 'other' }),
    task('scan', 'marathon', { addresses: [ip('9.0.0.3')] }),
    task('edge', 'marathon', { addresses: [ip('10.0.0.1')], sandbox: { id: MESOS_ID } }),
    task('job', 'nomad', { sandbox: { id: NOMAD_ID } }),
    task('api', 'docker', { id: LABELLED.slice(0, 12) }),
  ],
  containers: [
    { id: LABELLED, name: 'api', addresses: [ip('172.17.0.2')] },
    { id: PLAIN, name: 'backup', addresses: [ip('172.17.0.3')] },
    { id: OF_MESOS, name: `mesos-${MESOS_ID}`, addresses: [ip('172.17.0.4')] },
  ],
  hostAddresses: ['172.17.0.1'],
}

const at = (address: string): ClientIdentity => ({ addresses: [ip(address)] })
const within = (cgroup: string): ClientIdentity => ({ addresses: [], cgroup })

it.each([
  [at('9.0.0.2'), 'task shop.marathon'],
  [at('fd00::2'), 'task shop.marathon'],
  [at('172.17.0.2'), 'task api.docker'],
  [at('172.17.0.3'), 'container backup'],
  [at('172.17.0.4'), 'task edge.marathon'],
  [at('10.0.0.1'), 'host '],
  [at('172.17.0.1'), 'host '],
  [at('192.168.122.9'), 'address 192.168.122.9'],
  [within(`/mesos/${MESOS_ID}/leaf`), 'task edge.marathon'],
  [within(`/nomad.slice/share.slice/${NOMAD_ID}.main.scope`), 'task job.nomad'],
  [within(`/system.slice/docker-${LABELLED}.scope`), 'task api.docker'],
  [within(`/machine.slice/libpod-${PLAIN}.scope/container`), 'container backup'],
  [{ ...at('9.0.0.2'), cgroup: `/docker/${PLAIN}/${LABELLED}` }, 'container backup'],
  [within('/system.slice/cron.service'), 'host '],
])('attributes the client %j to %s', (client, wanted) => {
  const { kind, name } = createAttribution(WORKLOADS)(client)
  expect(`${kind} ${name}`).toBe(wanted)
})

describe('the table of callers', () => {
  const vip = (number: number): Service => {
    return {
      name: 'db',
      address: ip('11.0.0.1'),
      port: port(number),
      protocol: 'tcp',
      backends: [],
    }
  }
  const row = (from: string, to: number, attempts: number, failures = 0): CallerCounters => {
    return { id: `${from} ${to}`, client: at(from), key: serviceKeyOf(vip(to)), attempts, failures }
  }

  async function open(ports = 1) {
    const services = new Table<ServiceKey, Service>()
    const all = Array.from({ length: ports }, (_, index) => vip(index + 1))
    services.replace(new Map(all.map((each) => [serviceKeyOf(each), each])))
    const state = { nowMs: 0, reads: 0, counters: [] as readonly CallerCounters[] }
    const callers = async () => {
      state.reads++
      return state.counters
    }
    const dataplane = {
      callers,
      statistics: async () => new Map(),
      openConnections: async () => [],
    }
    const lostIds = new Map<ServiceKey, string>()
    const table = new CallerTable({ services, dataplane }, () => WORKLOADS, lostIds)
    /** Adds an interval in which the backends of `db:1` counted `attempts`. */
    const step = async (counters: readonly CallerCounters[], attempts: number, ms = 10_000) => {
      Object.assign(state, { counters, nowMs: state.nowMs + ms })
      const counts = { requests: (1000 * attempts) / ms }
      await table.step(new Map(['', 'db:1'].map((id) => [id, counts])), state.nowMs)
      return table.calls().map(({ caller, counts }) => [caller.name, ...Object.values(counts)])
    }
    await step([], 0)
    return { step, state, services, lostIds }
  }

  it('reports rates, keeps an idle caller for an hour, and reads nothing while idle', async () => {
    const { step, state } = await open()
    expect(await step([row('9.0.0.2', 1, 20, 5)], 20)).toEqual([['shop.marathon', 2, 0.5, 20]])
    expect(await step([row('9.0.0.2', 1, 10)], 10)).toEqual([['shop.marathon', 1, 0, 30]])
    expect(await step([], 0)).toEqual([['shop.marathon', 0, 0, 30]])
    const { reads } = state
    expect(await step([], 0, 3_600_000)).toEqual([])
    expect(state.reads).toBe(reads)
  })

  it('charges the host for what no client explains, but not for a late reading', async () => {
    const { step } = await open()
    await step([row('9.0.0.2', 1, 3)], 2)
    expect(await step([row('9.0.0.2', 1, 3)], 1)).toHaveLength(1)
    expect((await step([row('9.0.0.2', 1, 3)], 7))[1]).toEqual(['', 0.7, undefined, 7])
  })

  it('lists a caller that starts after its service has lost its last task', async () => {
    const { step, services, lostIds } = await open()
    services.replace(new Map())
    lostIds.set(serviceKeyOf(vip(1)), 'db:1')
    expect(await step([row('9.0.0.2', 1, 10, 10)], 10)).toEqual([['shop.marathon', 1, 1, 10]])
  })

  it('keeps counting the failures of a service that was removed', async () => {
    const { step, services } = await open()
    await step([row('9.0.0.2', 1, 10)], 10)
    services.replace(new Map())
    expect(await step([row('9.0.0.2', 1, 20, 10)], 0)).toEqual([['shop.marathon', 1, 1, 20]])
  })

  it('counts a caller beyond its quota as the host, and leaves room for others', async () => {
    const { step } = await open(9_000)
    const scan = Array.from({ length: 9_000 }, (_, index) => row('9.0.0.3', index + 1, 1))
    const names = (await step([...scan, row('9.0.0.2', 1, 1)], 2)).map(([name]) => name)
    expect(names.filter((name) => name === 'scan.marathon')).toHaveLength(1_024)
    expect(names).toContain('shop.marathon')
    expect(names).toHaveLength(9_001)
  })
})

it('lists failing calls first, and ignores or cleans malformed keys of peers', () => {
  const backends = { active: 0, draining: 0, inactive: 0 }
  const db = { id: 'db:1', health: 'down', backends } as const
  const totals = new Map([
    ['["service","web:80","api:80"]', { requests: 9, total: 900 }],
    ['["task","job\\u001b","db:1"]', { requests: 1, total: 1 }],
    ...['{', '7', '["planet","x","db:1"]'].map((key) => [key, { requests: 1, total: 1 }] as const),
  ])
  expect(toServiceMap(totals, [db], 1)).toMatchObject({
    total: 2,
    failing: 1,
    edges: [{ from: 'task job ', to: 'service db:1', isFailing: true }],
  })
  expect(toServiceCalls(totals, db, [db])).toEqual({ callers: [], dependencies: [] })
})
