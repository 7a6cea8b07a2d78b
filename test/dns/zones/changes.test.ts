import fc from 'fast-check'
import { expect, test } from 'vitest'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import type { DnsZones } from '../../../src/dns/zones/zones.ts'
import { MEMBER_STATES } from '../../../src/model/node.ts'
import { type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, nodeId, port, task } from '../../l4lb/records.ts'
import { settled } from '../../l4lb/vips/cluster-nodes.ts'
import { DnsTestCluster } from './named-cluster.ts'

/**
 * Generates tasks from only a few names, addresses and ids, so that DNS name conflicts are common.
 */
const anyTask: fc.Arbitrary<Task> = fc
  .record({
    id: fc.constantFrom('a', 'b', 'c'),
    name: fc.constantFrom('web', 'we.b', 'we-b', '/'),
    phase: fc.constantFrom('running' as const, 'running' as const, 'killing' as const),
    health: fc.constantFrom('healthy' as const, 'unhealthy' as const),
    nodeIp: fc.constantFrom(ip('10.0.0.1'), ip('10.0.0.2')),
    addresses: fc.subarray([ip('10.0.0.1'), ip('172.17.0.2'), ip('fd01:b::2')]),
    vips: fc.subarray(['/web:80', 'web:80', 'web:81']),
    portName: fc.constantFrom('http', 'admin'),
  })
  .map(({ vips, portName, ...overrides }) =>
    task({
      ...overrides,
      key: taskKeyOf('f', overrides.id),
      ports: [{ protocol: 'tcp', port: port(80), name: portName, vips }],
    }),
  )

const anyTasks = fc.uniqueArray(anyTask, { maxLength: 3, selector: ({ id }) => id })
const anyNode = fc.integer({ min: 2, max: 3 })
const anyVip = fc.record({
  name: fc.constantFrom('web.marathon', 'api.marathon'),
  addresses: fc.subarray([ip('11.0.0.1'), ip('11.0.0.2'), ip('fd01:c::1')]),
})

type Change = (cluster: DnsTestCluster) => unknown

const anyChange: fc.Arbitrary<Change> = fc.oneof(
  anyTasks.map((tasks) => (cluster: DnsTestCluster) => cluster.node.run(...tasks)),
  fc.tuple(anyNode, anyTasks).map(([number, tasks]) => (cluster: DnsTestCluster) => {
    return cluster.receive(number, ...tasks)
  }),
  fc
    .tuple(anyNode, fc.constantFrom(...MEMBER_STATES, undefined))
    .map(([number, state]) => (cluster: DnsTestCluster) => {
      cluster.gossip.setState(nodeId(number), state)
    }),
  anyNode.map((number) => (cluster: DnsTestCluster) => {
    const backendVerdicts = new Map([['tcp/10.0.0.1:80', 'closed']] as const)
    cluster.gossip.setState(nodeId(number), 'unmanaged', { backendVerdicts })
  }),
  anyVip.map((vip) => (cluster: DnsTestCluster) => cluster.vips.update([[vip.name, vip]])),
)

function contentOf({ entries }: DnsZones): readonly Pick<CacheEntry, 'key' | 'value'>[] {
  const rows = [...entries.snapshot.rows.values()].map(({ table, key, value }) => ({
    key: `${table} ${key}`,
    value,
  }))
  return rows.sort((left, right) => (left.key < right.key ? -1 : 1))
}

test('incrementally updated zones equal zones that are built from scratch', async () => {
  await fc.assert(
    fc.asyncProperty(fc.array(anyChange, { maxLength: 12 }), async (changes) => {
      const cluster = new DnsTestCluster()
      for (const change of changes) await change(cluster)
      await settled()
      const fresh = cluster.build()
      expect(contentOf(cluster.zones)).toEqual(contentOf(fresh))
      expect(cluster.zones.problems().map(String)).toEqual(fresh.problems().map(String))
      await cluster.close()
    }),
  )
})

test('removes the names of a node that left in slices, and restores them at once', async () => {
  const cluster = new DnsTestCluster()
  const names = Array.from({ length: 50 }, (_, at) => `app${at}`)
  const answered = () =>
    names.flatMap((name) => cluster.answers(`${name}.marathon.agentip.dcos.thisdcos.directory`))
      .length
  await cluster.receive(
    2,
    ...names.map((name) => task({ name, id: name, key: taskKeyOf('f', name) })),
  )
  cluster.gossip.setState(nodeId(2), 'left')
  expect(answered()).toBeGreaterThan(0)
  expect(answered()).toBeLessThan(50)
  cluster.gossip.setState(nodeId(2), 'alive')
  expect(answered()).toBe(50)
  await settled()
  expect(answered()).toBe(50)
  cluster.gossip.setState(nodeId(2), 'left')
  await settled()
  expect(answered()).toBe(0)
  await cluster.close()
})

test.each([
  ['dead', {}],
  ['unmanaged', { mayHaveRebooted: true }],
] as const)(
  'serves the tasks of a node that is %s %j only while their name has no other task',
  async (state, probed) => {
    const cluster = new DnsTestCluster()
    const answers = () => cluster.answers('web.marathon.agentip.dcos.thisdcos.directory')
    await cluster.receive(2, task({ name: 'web', nodeIp: ip('10.0.0.2') }))
    const ofDeadNode = answers()
    cluster.gossip.setState(nodeId(2), state, probed)
    await settled()
    expect(answers()).toEqual(ofDeadNode)
    await cluster.receive(3, task({ name: 'web', nodeIp: ip('10.0.0.3') }))
    expect(answers()).toEqual([expect.stringContaining('10.0.0.3')])
    expect(cluster.zones.problems()).toEqual([])
    expect(cluster.zones.listTaskNames(nodeId(2))).toEqual(['web.marathon'])
    await cluster.close()
  },
)

test('serves the tasks of an unmanaged node until their ports are closed', async () => {
  const cluster = new DnsTestCluster()
  const answers = () => cluster.answers('web.marathon.agentip.dcos.thisdcos.directory')
  const ports = [{ protocol: 'tcp', port: port(80), vips: ['/web:80'] }] as const
  await cluster.receive(2, task({ name: 'web', addresses: [ip('fd00::5')], ports }))
  cluster.gossip.setState(nodeId(2), 'unmanaged')
  await settled()
  expect(answers()).toHaveLength(1)
  cluster.gossip.setState(nodeId(2), 'unmanaged', {
    backendVerdicts: new Map([['tcp/[fd00::5]:80', 'closed']]),
  })
  await settled()
  expect(answers()).toEqual([])
  await cluster.close()
})

/** Delivers the records of 30 nodes with 20 tasks each, which is enough to count as a download. */
async function download(cluster: DnsTestCluster): Promise<void> {
  const names = Array.from({ length: 20 }, (_, at) => `app${at}`)
  for (let number = 2; number < 32; number++) {
    const nodeIp = ip(`10.0.0.${number}`)
    const tasks = names.map((name) => task({ name, id: name, key: taskKeyOf('f', name), nodeIp }))
    await cluster.receive(number, ...tasks)
  }
}

test('the zones become complete only after all downloaded records have been applied', async () => {
  const cluster = new DnsTestCluster()
  const { entries } = cluster.zones
  const count = () => cluster.answers('app19.marathon.mesos').length
  const countsWhenComplete: number[] = []
  entries.onChange(() => entries.snapshot.isComplete && countsWhenComplete.push(count()))
  await download(cluster)
  expect(count()).toBeLessThan(30)
  cluster.complete()
  await expect.poll(() => countsWhenComplete).toEqual([30])
  expect(contentOf(cluster.zones)).toEqual(contentOf(cluster.build()))
  await cluster.close()
})

test('applies the downloaded records if the download stalls', async () => {
  const cluster = new DnsTestCluster()
  await download(cluster)
  await cluster.node.clock.advance(2000)
  await expect.poll(() => cluster.answers('app19.marathon.mesos')).toHaveLength(30)
  expect(cluster.zones.entries.snapshot.isComplete).toBe(false)
  await cluster.close()
})
