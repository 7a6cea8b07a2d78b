import { beforeEach, describe, expect, test } from 'vitest'
import type { Ip } from '../../../src/model/ip.ts'
import { type ReportedTask, type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, nodeId, port, task } from '../../l4lb/records.ts'
import { DnsTestCluster } from './named-cluster.ts'

const DCOS = 'dcos.thisdcos.directory'
const L4LB = 'l4lb.thisdcos.directory'

let cluster: DnsTestCluster

beforeEach(() => {
  cluster = new DnsTestCluster()
  return () => cluster.close()
})

/** Returns a task of the service `web` on the given node, with the container address 9.0.NODE.5. */
function instance(node: number, overrides: Partial<ReportedTask> = {}): Task {
  const id = `${overrides.name ?? 'web'}.${node}`
  return task({
    id,
    key: taskKeyOf('f', id),
    mesos: { agentId: `0c8a-S${node}` },
    nodeIp: ip(`10.0.0.${node}`),
    addresses: [ip(`9.0.${node}.5`)],
    ...overrides,
  })
}

describe('a task', () => {
  test('gets its names even if large tasks of its node exceed their quota', async () => {
    const vips = Array.from({ length: 255 }, (_, at) => `10.1.2.3:${at + 1}`)
    const ports = [{ protocol: 'tcp' as const, port: port(80), vips }]
    const large = Array.from({ length: 300 }, (_, at) => instance(2, { name: `large${at}`, ports }))
    cluster.complete()
    await cluster.receive(2, ...large, instance(2))
    expect(cluster.answers('large299.marathon.mesos')).toEqual([])
    expect(cluster.answers('web.marathon.mesos')).toEqual(['10.0.0.2'])
    expect(cluster.zones.problems()[0]?.code).toBe('QUOTA_EXCEEDED')
  })

  test('is removed while being killed, and its name disappears with the last instance', async () => {
    cluster.node.run(instance(1))
    await cluster.receive(2, instance(2))
    expect(cluster.answers(`web.marathon.containerip.${DCOS}`)).toEqual(['9.0.1.5', '9.0.2.5'])
    cluster.node.run(instance(1, { phase: 'killing' }))
    expect(cluster.answers(`web.marathon.containerip.${DCOS}`)).toEqual(['9.0.2.5'])
    await cluster.receive(2)
    expect(cluster.entriesOf('web')).toEqual([])
  })

  test('is a last resort while unhealthy, unchecked or on a suspect node, unless all instances are', async () => {
    const name = `web.marathon.containerip.${DCOS}`
    cluster.node.run(instance(1, { health: 'unhealthy' }))
    expect(cluster.answers(name)).toEqual(['9.0.1.5'])
    await cluster.receive(2, instance(2))
    await cluster.receive(3, instance(3, { health: 'unchecked' }))
    await cluster.receive(4, instance(4))
    expect(cluster.answers(name)).toEqual(['9.0.2.5', '9.0.4.5', '|', '9.0.1.5', '9.0.3.5'])
    cluster.gossip.setState(nodeId(4), 'suspect')
    expect(cluster.answers(name)).toEqual(['9.0.2.5', '|', '9.0.1.5', '9.0.3.5', '9.0.4.5'])
    cluster.gossip.setState(nodeId(4), 'dead')
    expect(cluster.answers(name)).toEqual(['9.0.2.5', '|', '9.0.1.5', '9.0.3.5'])
    cluster.gossip.setState(nodeId(4), 'alive')
    expect(cluster.answers(name)).toEqual(['9.0.2.5', '9.0.4.5', '|', '9.0.1.5', '9.0.3.5'])
  })

  test('does not share a name with another service: the first wins and the collision is reported', async () => {
    const name = `app-group.marathon.agentip.${DCOS}`
    await cluster.receive(2, instance(2, { name: 'app-group' }), instance(2, { name: 'app_group' }))
    cluster.node.run(instance(1, { name: 'app.group' }))
    expect(cluster.answers(name)).toEqual(['10.0.0.2'])
    expect(cluster.zones.problems().map(String)).toEqual([
      expect.stringMatching(
        /name app\.group@marathon, app_group@marathon app-group\.marathon.*app-group@marathon has the name/,
      ),
    ])
    await cluster.receive(2)
    expect(cluster.answers(name)).toEqual(['10.0.0.1'])
    expect(cluster.zones.problems()).toEqual([])
  })

  test.each([
    ['', 'marathon'],
    ['///', 'marathon'],
    ['web', '///'],
  ])('gets no name that is invalid in DNS: %j of %j', (name, namespace) => {
    cluster.node.run(instance(1, { name, namespace }))
    expect(cluster.entriesOf('marathon')).toEqual([])
  })

  const LONG = 'a'.repeat(63)

  test.each([LONG, [LONG, LONG, LONG].join('.')])(
    'with names of maximum length gets only the records that fit into DNS: %s',
    (namespace) => {
      const vips = [`${LONG}:80`]
      const ports: ReportedTask['ports'] = [{ protocol: 'tcp', port: port(80), name: LONG, vips }]
      const overrides = { name: `${LONG}b`, mesos: { agentId: LONG }, namespace, ports }
      cluster.node.run(instance(1, { ...overrides, addresses: [ip('10.0.0.1')] }))
      const names = cluster.entriesOf('aaa').flatMap(({ key }) => {
        const [name = '', type] = key.split(' ')
        const answers = type === 'SRV' ? cluster.answers(name, type) : []
        return [name, ...answers.map((answer) => answer.split(' ')[1] ?? '')]
      })
      expect(names.length).toBeGreaterThan(0)
      for (const name of names) {
        expect(name.length).toBeLessThanOrEqual(253)
        expect(name).toMatch(/^[^.]{1,63}(\.[^.]{1,63})*$/)
      }
    },
  )
})

describe('Mesos-DNS names', () => {
  /** **Source:** Mesos-DNS `records/generator_test.go` (hashString of `test` is `iffe9`) */
  const overrides = { name: 'liquor-store', id: 'test', mesos: { agentId: 'ABC-S1' } }
  const ports: ReportedTask['ports'] = [
    { protocol: 'tcp', port: port(80), hostPort: port(31_080), name: 'http', vips: [] },
    { protocol: 'udp', port: port(53), vips: [] },
  ]

  test.each([
    ['liquor-store.marathon.mesos A', ['10.0.0.1']],
    ['liquor-store.marathon.slave.mesos A', ['10.0.0.1']],
    ['liquor-store-iffe9-s1.marathon.mesos A', ['10.0.0.1']],
    ['liquor-store-iffe9-s1.marathon.slave.mesos A', ['10.0.0.1']],
    ['_liquor-store._tcp.marathon.mesos SRV', ['31080 liquor-store-iffe9-s1.marathon.mesos']],
    ['_http._liquor-store._tcp.marathon.mesos SRV', ['31080 liquor-store-iffe9-s1.marathon.mesos']],
    [
      '_liquor-store._tcp.marathon.slave.mesos SRV',
      ['31080 liquor-store-iffe9-s1.marathon.slave.mesos'],
    ],
    // This port is not exposed on the Mesos agent's address, so the SRV target is the container.
    ['_liquor-store._udp.marathon.mesos SRV', [`53 liquor-store.marathon.containerip.${DCOS}`]],
    ['_liquor-store._udp.marathon.slave.mesos SRV', []],
    ['marathon.mesos A', ['10.0.0.9']],
    ['slave.mesos A', ['10.0.0.1', '10.0.0.2']],
    ['_slave._tcp.mesos SRV', ['5051 slave.mesos']],
  ] as const)('%s answers %j', async (key, answers) => {
    cluster.node.run(
      instance(1, {
        ...overrides,
        ports,
        mesos: { agentId: '0c8a-S1', schedulerHost: '10.0.0.9' },
      }),
    )
    await cluster.receive(2)
    const [name = '', type] = key.split(' ')
    expect(cluster.answers(name, type)).toEqual(answers)
  })

  test('of masters and agents cannot be taken by a framework', () => {
    for (const namespace of ['slave', 'Leader', 'master', 'master0', '/']) {
      cluster.node.run(
        instance(1, { namespace, mesos: { agentId: '0c8a-S1', schedulerHost: '10.0.0.9' } }),
      )
      expect(cluster.entriesOf('.mesos').filter(({ value }) => value.includes('CgAACQ'))).toEqual(
        [],
      )
    }
  })

  test('of a task in a group also resolve with dots', () => {
    cluster.node.run(instance(1, { name: 'app.group' }))
    for (const name of ['app-group', 'app.group']) {
      expect(cluster.answers(`${name}.marathon.mesos`)).toEqual(['10.0.0.1'])
    }
  })
})

describe('VIPs', () => {
  const addresses: readonly Ip[] = [ip('11.0.0.1'), ip('fd01:c::1')]

  test('resolve by name, address, port number and port name', () => {
    const ports: ReportedTask['ports'] = [
      { protocol: 'tcp', port: port(80), name: 'http', vips: ['/web:8080', '10.1.2.3:80'] },
      { protocol: 'udp', port: port(80), vips: ['/web:8080'] },
    ]
    cluster.node.run(instance(1, { ports }), instance(1, { name: 'other', ports }))
    cluster.vips.update([['web.marathon', { name: 'web.marathon', addresses }]])
    const vip = `web.marathon.${L4LB}`
    expect(cluster.answers(vip)).toEqual(['11.0.0.1'])
    expect(cluster.answers(vip, 'AAAA')).toEqual(['fd01:c::1'])
    expect(cluster.answers('1.0.0.11.in-addr.arpa', 'PTR')).toEqual([vip])
    for (const each of ['_8080._tcp', '_http._tcp', '_8080._udp']) {
      expect(cluster.answers(`${each}.${vip}`, 'SRV')).toEqual([`8080 ${vip}`])
    }
    cluster.vips.update([['web.marathon', undefined]])
    expect(cluster.answers(vip)).toEqual([])
    expect(cluster.answers('1.0.0.11.in-addr.arpa', 'PTR')).toEqual([])
  })

  test('with colliding names get the ports of the winning label', () => {
    const of = (name: string, label: string, number: number): Task =>
      instance(1, { name, ports: [{ protocol: 'tcp', port: port(number), vips: [label] }] })
    cluster.node.run(of('a', 'web:81', 81), of('b', '/web:80', 80))
    expect(cluster.answers(`_80._tcp.web.marathon.${L4LB}`, 'SRV')).toHaveLength(1)
    expect(cluster.answers(`_81._tcp.web.marathon.${L4LB}`, 'SRV')).toEqual([])
    expect(cluster.zones.problems()).toEqual([]) // The load balancer reports this collision.
  })
})

describe('addresses', () => {
  test('resolve in reverse to containers, but not to nodes', async () => {
    cluster.node.run(instance(1))
    await cluster.receive(2)
    const pointers = ['5.1.0.9', '1.0.0.10', '2.0.0.10'].map((each) =>
      cluster.answers(`${each}.in-addr.arpa`, 'PTR'),
    )
    expect(pointers.flat()).toEqual([`web.marathon.containerip.${DCOS}`])
    expect(cluster.answers(`worker2.node.${DCOS}`)).toEqual(['10.0.0.2'])
  })

  test('that containers report on several nodes resolve to the local container', async () => {
    const addresses = [ip('9.0.1.2')]
    await cluster.receive(2, instance(2, { name: 'there', addresses }))
    cluster.node.run(instance(1, { name: 'here', addresses }))
    const pointer = () => cluster.answers('2.1.0.9.in-addr.arpa', 'PTR')
    expect(pointer()).toEqual([`here.marathon.containerip.${DCOS}`])
    cluster.node.run()
    expect(pointer()).toEqual([`there.marathon.containerip.${DCOS}`])
  })
})

test('the masters come from the node that learned of the leader last', async () => {
  const addresses = [ip('10.0.0.8'), ip('10.0.0.7')]
  const masters = { kind: 'masters', leaderPort: port(5050) } as const
  await cluster.receive(2)
  cluster.node.masters = { ...masters, sinceMs: 5, addresses }
  await cluster.node.clock.advance(1000)
  await cluster.receive(2, { ...masters, sinceMs: 4, addresses: [ip('10.0.0.9')] })
  expect(cluster.answers('leader.mesos')).toEqual(['10.0.0.8'])
  for (const origin of ['mesos', DCOS]) {
    expect(cluster.answers(`leader.${origin}`)).toEqual(['10.0.0.8'])
    expect(cluster.answers(`master.${origin}`)).toEqual(['10.0.0.7', '10.0.0.8'])
  }
  expect(cluster.answers('_leader._tcp.mesos', 'SRV')).toEqual(['5050 leader.mesos'])
  expect(['master0', 'master1'].flatMap((each) => cluster.answers(`${each}.mesos`))).toEqual([
    '10.0.0.7',
    '10.0.0.8',
  ])
  const zookeepers = [1, 2, 3, 4, 5, 6].map((number) => cluster.answers(`zk-${number}.zk`).join())
  expect(zookeepers).toEqual(['10.0.0.7', '10.0.0.8', '10.0.0.7', '10.0.0.8', '10.0.0.7', ''])
})

test('a report of the masters from the future is served only while there is no other', async () => {
  const masters = { kind: 'masters', leaderPort: port(5050) } as const
  const sinceMs = cluster.node.clock.wallMs() + 3_600_000
  await cluster.receive(2, { ...masters, sinceMs, addresses: [ip('10.0.0.9')] })
  expect(cluster.answers('leader.mesos')).toEqual(['10.0.0.9'])
  await cluster.receive(3, { ...masters, sinceMs: 5, addresses: [ip('10.0.0.8')] })
  expect(cluster.answers('leader.mesos')).toEqual(['10.0.0.8'])
})

describe('the zones', () => {
  /** Returns the DNS zones that are still being loaded. */
  function filling(): readonly string[] {
    const zones = [...cluster.zones.entries.snapshot.rows.values()]
    return zones.filter(({ value }) => value.includes(' filling')).map(({ key }) => key)
  }

  test('stay in state filling until all their sources are complete', () => {
    const ofTasks = [DCOS, 'mesos', 'thisnode.thisdcos.directory', 'zk']
    expect(filling()).toEqual([...ofTasks, L4LB])
    cluster.node.tasks.update([], true)
    expect(filling()).toEqual([...ofTasks, L4LB])
    cluster.gossip.records.update([], true)
    expect(filling()).toEqual([L4LB])
    expect(cluster.zones.entries.snapshot.isComplete).toBe(false)
    cluster.vips.update([], true)
    expect(filling()).toEqual([])
    expect(cluster.zones.entries.snapshot.isComplete).toBe(true)
  })

  test('contain the fixed records of DC/OS and the configured CNAMEs', () => {
    const name = 'registry.component.thisdcos.directory'
    const { entries } = cluster.build({ cnames: [{ name, target: 'master.mesos' }] })
    cluster = Object.assign(cluster, { zones: { ...cluster.zones, entries } })
    expect(cluster.answers(name, 'CNAME')).toEqual(['master.mesos'])
    expect(cluster.answers('localhost')).toEqual(['127.0.0.1'])
    expect(cluster.answers('ready.spartan')).toEqual(['127.0.0.1'])
    expect(cluster.answers('ns.spartan')).toEqual(['198.51.100.1'])
    expect(cluster.answers('thisnode.thisdcos.directory')).toEqual(['10.0.0.1'])
    expect(entries.snapshot.rows.get(`record ${L4LB} NS`)?.value).toMatch(/^3600 /)
    const soa = entries.snapshot.rows.get(`zone ${L4LB}`)?.value.split(' ')[1] ?? ''
    // The SOA fields are serial 1, refresh 60, retry 180, expire 86400 and minimum 1, as in
    // dcos-net (`soa_record` in `dcos_dns.erl`).
    expect(Buffer.from(soa, 'base64').subarray(-20).toString('hex')).toBe(
      '000000010000003c000000b40001518000000001',
    )
  })

  test('have the aliases of DC/OS and one for the cluster id', () => {
    const rows = [...cluster.build({ clusterId: 'My.Cluster' }).entries.snapshot.rows.values()]
    const aliases = rows.filter(({ table }) => table === 'alias')
    expect(Object.fromEntries(aliases.map(({ key, value }) => [key, value]))).toEqual({
      'thisdcos.global': 'thisdcos.directory',
      'my-cluster.dcos.directory': 'thisdcos.directory',
      'dclb.thisdcos.directory': L4LB,
      'mesos.thisdcos.directory': 'mesos',
      'dclb.thisdcos.global': L4LB,
      'mesos.thisdcos.global': 'mesos',
      'dclb.my-cluster.dcos.directory': L4LB,
      'mesos.my-cluster.dcos.directory': 'mesos',
    })
  })

  test('skip and report records that cannot be decoded', async () => {
    await cluster.receive(2, instance(2))
    const records = [...cluster.gossip.records.snapshot.rows]
    const [id, record] = records.find(([, { key }]) => key.startsWith('task/')) ?? []
    if (id !== undefined && record) cluster.gossip.records.update([[id, { ...record, schema: 2 }]])
    expect(cluster.entriesOf('web')).toEqual([])
    expect(cluster.zones.problems()).toMatchObject([{ code: 'RECORD_INVALID' }])
    await cluster.receive(2, instance(2))
    expect(cluster.zones.problems()).toEqual([])
  })
})
