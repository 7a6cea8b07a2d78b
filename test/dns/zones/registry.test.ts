import { beforeEach, expect, onTestFinished, test } from 'vitest'
import type { ReportedTask } from '../../../src/model/task.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { ip, nodeId, port, reportedTask, task } from '../../l4lb/records.ts'
import { settled } from '../../l4lb/vips/cluster-nodes.ts'
import { DnsTestCluster } from './named-cluster.ts'

let cluster: DnsTestCluster

beforeEach(() => {
  cluster = new DnsTestCluster()
  return () => cluster.close()
})

const answers = () => cluster.answers('web.marathon.agentip.dcos.thisdcos.directory')
const REMOTE = task({
  nodeIp: ip('10.0.0.2'),
  addresses: [],
  ports: [80, 81, 82].map((each) => ({
    protocol: 'tcp',
    port: port(each),
    vips: each < 82 ? [`/web:${each}`] : [],
  })),
})

test.for(['tasks', 'records', 'vips'] as const)(
  'the zones are incomplete while the %s are',
  (missing) => {
    const inputs = {
      tasks: cluster.node.tasks,
      records: cluster.gossip.records,
      vips: cluster.vips,
    }
    for (const [name, table] of Object.entries(inputs)) table.update([], name !== missing)
    expect(cluster.zones.entries.snapshot.isComplete).toBe(false)
    cluster.complete()
    expect(cluster.zones.entries.snapshot.isComplete).toBe(true)
  },
)

test('a restarted daemon serves the saved records of its peers, and not its own', async () => {
  await cluster.receive(1, task())
  await cluster.receive(2, REMOTE)
  cluster.complete()
  expect(answers()).toEqual(['10.0.0.2'])
  const { rows, isComplete } = cluster.build().entries.snapshot
  expect(new Set(rows.values())).toEqual(new Set(cluster.entriesOf('')))
  expect(isComplete).toBe(true)
})

test.for([
  { verdicts: ['closed', 'answering'], alone: ['10.0.0.2'], together: ['10.0.0.1', '10.0.0.2'] },
  { verdicts: ['dead', 'dead'], alone: ['10.0.0.2'], together: ['10.0.0.1'] },
  { verdicts: ['closed', 'dead'], alone: [], together: ['10.0.0.1'] },
] as const)(
  'a task whose VIP ports are $verdicts leaves $together next to a healthy one',
  async ({ verdicts, alone, together }) => {
    await cluster.receive(2, REMOTE)
    const backendVerdicts = new Map(verdicts.map((each, at) => [`tcp/10.0.0.2:${80 + at}`, each]))
    cluster.gossip.setState(nodeId(2), 'unmanaged', { backendVerdicts })
    await settled()
    expect(answers()).toEqual(alone)
    cluster.node.run(task())
    expect(answers()).toEqual(together)
  },
)

test('a withdrawn task does not return when the state of its node changes', async () => {
  await cluster.receive(2, REMOTE)
  await cluster.receive(2)
  cluster.gossip.setState(nodeId(2), 'suspect')
  await settled()
  expect(answers()).toEqual([])
})

test('a node serves its own tasks whatever its membership', async () => {
  cluster.node.run(task())
  cluster.gossip.setState(nodeId(1), 'left')
  await settled()
  expect(answers()).toEqual(['10.0.0.1'])
})

test.for<[string, Partial<ReportedTask>]>([
  ['from the services file', { source: 'services' }],
  [
    'whose port is unreachable',
    {
      addresses: [],
      ports: [{ protocol: 'tcp', port: port(80), vips: [], whyUnreachable: 'no network' }],
    },
  ],
  [
    'whose port only its host reaches',
    {
      addresses: [],
      ports: [{ protocol: 'tcp', port: port(80), vips: [], localAddresses: [ip('172.17.0.2')] }],
    },
  ],
])('a task %s gets no records', ([, fields]) => {
  cluster.node.run(task(fields))
  expect(answers()).toEqual([])
})

test('a task has names in a shared namespace only while it serves a VIP there', () => {
  const vipOptions = [{ vip: '/api:80', option: 'FRAMEWORK', value: 'nomad' }]
  const ports = [
    { protocol: 'tcp', port: port(80), vips: ['/api:80', '/admin:80'], vipOptions },
  ] as const
  const shared = new DnsTestCluster('internal')
  onTestFinished(() => shared.close())
  shared.node.run(parseTask(reportedTask({ ports }), ip('10.0.0.1'), ['nomad']))
  expect(['api', 'admin'].flatMap((name) => shared.answers(`${name}.internal`, 'CNAME'))).toEqual([
    'api.nomad.l4lb.thisdcos.directory',
    'admin.marathon.l4lb.thisdcos.directory',
  ])
  shared.node.run(task({ ports }))
  expect(shared.entriesOf('nomad')).toEqual([])
})

test('only the zones that a site may have are shared with it, each with its canary', () => {
  const { rows } = cluster.zones.entries.snapshot
  const shared = [...rows.values()]
    .filter(({ value }) => value.endsWith(' shared'))
    .map(({ key }) => key)
  expect(shared.sort()).toEqual(['localhost', 'mesos', 'zk'])
  expect(shared.filter((zone) => rows.has(`record _navstar.${zone} TXT`))).toEqual(shared)
})

test('a task that ends returns its share of the node’s quota', () => {
  const vips = Array.from({ length: 255 }, (_, at) => `10.1.2.3:${at + 1}`)
  const large = task({ ports: [{ protocol: 'tcp', port: port(80), vips }] })
  for (let round = 0; round < 130; round++) cluster.node.run({ ...large, name: `old${round}` })
  cluster.node.run(large)
  expect(answers()).toEqual(['10.0.0.1'])
})
