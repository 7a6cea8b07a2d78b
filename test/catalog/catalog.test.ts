/** Tests the catalog from the labels of tasks on several nodes to the responses of its listener. */
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { describe, expect, test } from 'vitest'
import { catalogRoutes } from '../../src/api/routes/catalog.ts'
import { serveCatalog } from '../../src/api/server.ts'
import { Table } from '../../src/base/table.ts'
import { Catalog, type CatalogInputs, publishEntries } from '../../src/catalog/catalog.ts'
import type { Member, MemberState } from '../../src/model/node.ts'
import { type LocalRecord, localIdOf, toRecordId } from '../../src/model/record.ts'
import type { ReportedPort, ReportedTask, Task, TaskKey } from '../../src/model/task.ts'
import { serviceKeyOf } from '../../src/model/vip.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { fetchUrl } from '../api/api-fixture.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, port, RULES, task } from '../l4lb/records.ts'

const TOKEN = 'the-token-of-the-catalog'
const RULE = 'traefik.http.routers.web.rule'
const PORT = 'traefik.http.services.web.loadbalancer.server.port'
const SCRAPE = { 'prometheus.io/scrape': 'true' }

function tcp(number: number, ...vips: string[]): ReportedPort {
  return { protocol: 'tcp', port: port(number), vips }
}

function labelled(labels: Record<string, string>, fields: Partial<ReportedTask> = {}): Task {
  return task({ labels, addresses: [ip('9.0.1.5')], ports: [tcp(8080, '/web:80')], ...fields })
}

/** Node 1 has the listener. The VIPs `web` and `shop` exist. */
async function openCluster({ isComplete = true } = {}) {
  const clock = new VirtualClock()
  const gossip: CatalogInputs['gossip'] = {
    self: nodeId(1),
    members: new Table(),
    records: new Table(),
  }
  const l4lb: CatalogInputs['l4lb'] = { names: new Table(), services: new Table() }
  const setState = (number: number, state: MemberState) => {
    const member = { id: nodeId(number), state, endpoint: { address: `10.0.0.${number}` } }
    gossip.members.update([[member.id, member as Member]])
  }
  const receive = (number: number, record: LocalRecord | undefined) => {
    const [node, id] = [nodeId(number), localIdOf({ kind: 15, key: '' })]
    gossip.records.update([[toRecordId(node, id), record && { ...record, node, version: 1 }]])
  }
  const addNode = (number: number) => {
    const [ctx, tasks] = [testContext(clock), new Table<TaskKey, Task>()]
    const records = publishEntries(ctx, { tasks, addressPolicy: RULES })
    records.onChange(({ snapshot }) => receive(number, [...snapshot.rows.values()][0]))
    setState(number, 'alive')
    const run = (...all: Task[]) => tasks.replace(new Map(all.map((each) => [each.key, each])))
    const problems = async () => (await ctx.health.list()).map(({ message }) => message)
    return { ctx, tasks, records, run, problems }
  }
  const nodes = [addNode(1), addNode(2), addNode(3)] as const
  const [{ ctx, tasks, records: ownRecords }] = nodes
  for (const [at, name] of ['web.marathon', 'shop.marathon'].entries())
    l4lb.names.update([[name, { name, addresses: [ip('fd01:c::1'), ip(`11.0.0.${at + 1}`)] }]])
  const inputs = [tasks, gossip.members, gossip.records, l4lb.names, l4lb.services]
  for (const table of inputs) table.update([], isComplete)

  const catalog = new Catalog(ctx, { gossip, l4lb, ownRecords })
  const routes = catalogRoutes(catalog, (node) => `host${Number(node)}`)
  const server = serveCatalog(ctx, { address: '127.0.0.1:0', token: TOKEN }, routes)
  await once(server, 'listening')
  const request = (path: string, headers: Record<string, string> = { 'x-nomad-token': TOKEN }) =>
    fetchUrl(`http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`, { headers })
  const get = async (path: string) => JSON.parse((await request(path)).text)
  /** Returns the instances that Traefik loads, each as `ADDRESS:PORT TAG…`. */
  const load = async () => {
    const instances = []
    for (const { ServiceName } of (await get('/v1/services'))[0].Services)
      instances.push(...(await get(`/v1/service/${ServiceName}`)))
    return instances.map(({ Address, Port, Tags }) => [`${Address}:${Port}`, ...Tags].join(' '))
  }
  return { clock, l4lb, nodes, inputs, setState, receive, request, get, load }
}

describe('the listener', () => {
  test.for([
    ['/v1/services', {}, 401],
    ['/v1/services', { 'x-nomad-token': 'wrong' }, 401],
    ['/v1/prometheus/tasks', { authorization: 'Bearer wrong' }, 401],
    ['/v1/prometheus/tasks', { authorization: `Bearer ${TOKEN}` }, 200],
    ['/v1/navstar/access', undefined, 404],
    ['/v1/event/stream?topic=Service:*', undefined, 400],
    ['/v1/services?index=1', undefined, 400],
  ] as const)('answers %s with %j by %i', async ([path, headers, status]) => {
    const { request } = await openCluster()
    expect((await request(path, headers)).status).toBe(status)
  })

  test('answers 503 while any table is incomplete', async () => {
    const paths = [
      'services',
      'service/web.marathon',
      'prometheus/tasks',
      'prometheus/nodes?port=1',
    ]
    for (let missing = 0; missing < 5; missing++) {
      const { inputs, request } = await openCluster({ isComplete: false })
      for (const [at, table] of inputs.entries()) table.update([], at !== missing)
      for (const path of paths) expect((await request(`/v1/${path}`)).status, path).toBe(503)
      inputs[missing]?.update([], true)
      for (const path of paths) expect((await request(`/v1/${path}`)).status, path).toBe(200)
    }
  })
})

describe('a route', () => {
  test.for<[string, Record<string, string>, ReportedPort[], string]>([
    ['a port label', { [PORT]: '8080' }, [tcp(8080, '/web:80')], `11.0.0.1:80 ${PORT}=80`],
    ['the VIP’s own port', { [PORT]: '80' }, [tcp(31_000, '/web:80')], `11.0.0.1:80 ${PORT}=80`],
    [
      'several ports',
      { [RULE]: 'r' },
      [tcp(443, '/web:443'), tcp(80, '/web:80')],
      `11.0.0.1:80 ${RULE}=r`,
    ],
    [
      'several VIPs',
      { [PORT]: '90' },
      [tcp(80, '/web:80'), tcp(90, '/shop:80')],
      `11.0.0.2:80 ${PORT}=80`,
    ],
    [
      'references to Docker',
      { 'traefik.http.routers.web.middlewares': 'a@docker, b@file,c@swarm', [RULE]: 'x@docker' },
      [tcp(80, '/web:80')],
      `11.0.0.1:80 traefik.http.routers.web.middlewares=a, b@file,c ${RULE}=x@docker`,
    ],
  ])('leads to the VIP, with %s', async ([, labels, ports, instance]) => {
    const { nodes, load } = await openCluster()
    nodes[1].run(labelled({ ...labels, ...SCRAPE }, { ports }))
    expect(await load()).toEqual([instance])
  })

  test('does not exist without labels for Traefik, or if they disable it', async () => {
    const { nodes, load } = await openCluster()
    nodes[0].run(labelled(SCRAPE), labelled({ 'traefik.enable': 'false' }, { id: 'b', ports: [] }))
    expect([await load(), await nodes[0].problems()]).toEqual([[], []])
  })

  test('leads to the listening backends if it has sticky sessions', async () => {
    const { nodes, l4lb, load } = await openCluster()
    const sticky = 'traefik.http.services.web.loadbalancer.sticky.cookie'
    nodes[0].run(labelled({ [PORT]: '8080', [sticky]: 'true' }))
    expect(await load()).toEqual([`11.0.0.1:80 ${PORT}=80 ${sticky}=true`])
    const backends = [1, 0].map((weight) => ({
      address: ip(`10.0.0.${weight + 1}`),
      port: port(31_000),
      weight,
    }))
    const service = { address: ip('11.0.0.1'), port: port(80), protocol: 'tcp', backends } as const
    l4lb.services.update([[serviceKeyOf(service), service]])
    expect(await load()).toEqual([`10.0.0.2:31000 ${PORT}=31000 ${sticky}=true`])
  })

  test('outlives its last task by a minute', async () => {
    const { clock, nodes, load } = await openCluster()
    nodes[1].run(labelled({ [RULE]: 'r' }))
    nodes[1].run()
    await clock.advance(59_000)
    expect(await load()).toHaveLength(1)
    await clock.advance(1000)
    expect([await load(), nodes[1].records.snapshot.rows.size]).toEqual([[], 0])
  })

  test('has the labels of most healthy replicas', async () => {
    const { nodes, load } = await openCluster()
    const replica = (rule: string, id: string, fields = {}) =>
      labelled({ [RULE]: rule }, { id, ...fields })
    nodes[0].run(replica('old', 'a'))
    nodes[1].run(replica('new', 'b'), replica('new', 'c', { health: 'unchecked' }))
    nodes[2].run(replica('old', 'd'))
    expect(await load()).toEqual([`11.0.0.1:80 ${RULE}=old`])
    nodes[2].run(replica('new', 'e'))
    expect(await load()).toEqual([`11.0.0.1:80 ${RULE}=new`])
  })

  test.for(['has ended', 'is on a dead host'])(
    'whose task %s yields its router to another VIP',
    async (event) => {
      const { nodes, setState, load } = await openCluster()
      nodes[1].run(labelled({ [RULE]: 'r' }))
      if (event === 'has ended') nodes[1].run()
      else setState(2, 'dead')
      expect(await load()).toEqual([`11.0.0.1:80 ${RULE}=r`])
      nodes[2].run(labelled({ [RULE]: 'r' }, { ports: [tcp(80, '/shop:80')] }))
      expect(await load()).toEqual([`11.0.0.2:80 ${RULE}=r`])
    },
  )

  test('is not withdrawn by a daemon that has not read all its tasks', async () => {
    const { nodes } = await openCluster()
    const { tasks, records } = nodes[1]
    const first = labelled({ [RULE]: 'r' })
    tasks.update([[first.key, first]])
    expect([records.snapshot.isComplete, records.snapshot.rows.size]).toEqual([false, 0])
    tasks.update([], true)
    expect([records.snapshot.isComplete, records.snapshot.rows.size]).toEqual([true, 1])
  })
})

describe('Prometheus', () => {
  test('gets each task’s own endpoint, path and labels', async () => {
    const { nodes, get } = await openCluster()
    const extra = { 'prometheus.io/port': '9100', 'prometheus.io/path': '/m', [RULE]: 'secret' }
    nodes[1].run(labelled({ ...SCRAPE, ...extra }))
    nodes[2].run(labelled(SCRAPE, { ports: [{ ...tcp(8080), hostPort: port(31_000) }] }))
    const [own, mapped] = await get('/v1/prometheus/tasks')
    expect(own).toEqual({
      targets: ['9.0.1.5:9100'],
      labels: {
        __meta_navstar_task: 'web',
        __meta_navstar_namespace: 'marathon',
        __meta_navstar_node: 'host2',
        __meta_navstar_label_prometheus_io_scrape: 'true',
        __meta_navstar_label_prometheus_io_port: '9100',
        __meta_navstar_label_prometheus_io_path: '/m',
        __metrics_path__: '/m',
      },
    })
    expect(mapped.targets).toEqual(['10.0.0.1:31000'])
  })

  test('gets dead nodes and their tasks, but not those that have left', async () => {
    const { nodes, setState, get } = await openCluster()
    for (const [at, node] of nodes.entries())
      node.run(labelled(SCRAPE, { addresses: [ip(`9.0.${at}.5`)] }))
    setState(2, 'dead')
    setState(3, 'left')
    const list = async (path: string) =>
      (await get(`/v1/prometheus/${path}`)).flatMap(({ targets }: { targets: string[] }) => targets)
    expect(await list('nodes?port=9100')).toEqual(['10.0.0.1:9100', '10.0.0.2:9100'])
    expect(await list('tasks')).toEqual(['9.0.0.5:8080', '9.0.1.5:8080'])
  })
})

describe('bad input', () => {
  test.for<[string, Record<string, string>, Partial<ReportedTask>]>([
    ['exceed 16 KiB', { [RULE]: 'r'.repeat(16_384) }, {}],
    ['no named VIP', { [RULE]: 'r' }, { ports: [tcp(80, '10.1.2.3:80')] }],
    ['does not lead to the port', { [PORT]: '81' }, {}],
    ['needs a port number', { ...SCRAPE, 'prometheus.io/port': 'http' }, {}],
    ['cannot reach its port', SCRAPE, { addresses: [] }],
    ['may not scrape 169.254.169.254', SCRAPE, { addresses: [ip('169.254.169.254')] }],
  ])('in a label affects only its task: %s', async ([cause, labels, fields]) => {
    const { nodes, get, load } = await openCluster()
    const good = labelled({ [RULE]: 'good' }, { id: 'good', ports: [tcp(80, '/shop:80')] })
    nodes[1].run(labelled(labels, fields), good)
    expect(await load()).toEqual([`11.0.0.2:80 ${RULE}=good`])
    expect(await get('/v1/prometheus/tasks')).toEqual([])
    expect(await nodes[1].problems()).toEqual([expect.stringContaining(cause)])
  })

  test('of large tasks cannot use up the quota of a small one', async () => {
    const { nodes, load } = await openCluster()
    const large = Array.from({ length: 300 }, (_, at) =>
      labelled(
        { [RULE]: 'r'.repeat(3000 - at * 9) },
        { id: `${at}`, ports: [tcp(80, `/v${at}:80`)] },
      ),
    )
    nodes[1].run(...large, labelled({ [RULE]: 'small' }))
    expect(await load()).toEqual([`11.0.0.1:80 ${RULE}=small`])
    expect([...nodes[1].records.snapshot.rows.values()][0]?.value.length).toBeLessThan(257 * 1024)
    expect(await nodes[1].problems()).toEqual([expect.stringContaining('exceed 256 KiB')])
  })

  test.for([
    ['malformed', '{"routes":[{"name":"shop.marathon"}],"targets":[]}'],
    ['oversized', `{"routes":[],"targets":[]}${' '.repeat(2 ** 19)}`],
  ])('in a record affects only its node: %s', async ([, text = '']) => {
    const { nodes, receive, load } = await openCluster()
    nodes[1].run(labelled({ [RULE]: 'r' }))
    receive(3, { kind: 15, schema: 1, key: '', value: Buffer.from(text) })
    expect(await load()).toEqual([`11.0.0.1:80 ${RULE}=r`])
    expect(await nodes[0].problems()).toEqual([expect.stringContaining(nodeId(3))])
  })
})

test('a task that does not run is not listed', async () => {
  const {
    nodes: [node],
    load,
  } = await openCluster()
  node.run(labelled({ [RULE]: 'a' }, { phase: 'other' }))
  expect(await load()).toEqual([])
  node.run(labelled({ [RULE]: 'a' }))
  expect(await load()).toHaveLength(1)
})

test('the routes of a node end as soon as it leaves', async () => {
  const {
    nodes: [, peer],
    load,
    setState,
  } = await openCluster()
  peer.run(labelled({ [RULE]: 'a' }))
  expect(await load()).toHaveLength(1)
  setState(2, 'left')
  expect(await load()).toEqual([])
})
