import { beforeEach, expect, test } from 'vitest'
import { NameSeniority } from '../../../src/cluster/name-seniority.ts'
import { toSearchEntry } from '../../../src/dns/zones/short-names.ts'
import { type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, port, task } from '../../l4lb/records.ts'
import { projectNetwork } from '../project-network.ts'
import { DnsTestCluster } from './named-cluster.ts'

const DOMAIN = 'navstar.internal'
const vip = (name: string) => `${name}.l4lb.thisdcos.directory`
const own = (name: string) => `${name}.containerip.dcos.thisdcos.directory`

let cluster: DnsTestCluster
let nowMs: number

beforeEach(() => {
  nowMs = 1000
  cluster = new DnsTestCluster(DOMAIN, new NameSeniority({ wallMs: () => nowMs }))
  cluster.complete()
  return () => cluster.close()
})

const targetsOf = (name: string) => cluster.answers(`${name}.${DOMAIN}`, 'CNAME')

function taskOf(namespace: string, name: string, ...vips: readonly string[]): Task {
  const ports = [{ protocol: 'tcp', port: port(80), vips } as const]
  return task({ key: taskKeyOf(namespace, name), namespace, name, ports })
}

/** Replaces the local tasks, a second later than the previous change. */
async function run(...tasks: readonly Task[]): Promise<void> {
  nowMs += 1000
  cluster.node.run(...tasks)
  await new Promise(setImmediate)
}

test('a short name is that of a VIP, or else that of a task', async () => {
  await run(
    taskOf('docker', 'db'),
    taskOf('docker', 'web', '/web:80'),
    taskOf('docker', 'one', '/api:80'),
  )
  expect(['db', 'web', 'one', 'api'].flatMap(targetsOf)).toEqual([
    own('db.docker'),
    vip('web.docker'),
    own('one.docker'),
    vip('api.docker'),
  ])
  await run()
  expect(cluster.entriesOf(DOMAIN).map(({ table }) => table)).toEqual(['zone', 'zone'])
})

test('a container of a project has its names in the project’s domain only', async () => {
  const compose = { names: ['events_db', 'tenant.search'], isIsolated: true }
  const addresses = [ip('10.56.0.2')]
  await run({ ...taskOf('my_app', 'my_app-events-1', '/events-db:80'), compose, addresses })
  const addressesOf = (name: string) => cluster.answers(`${name}.my_app.${DOMAIN}`, 'A')
  expect(targetsOf('events_db.my_app')).toEqual([vip('events-db.my-app')])
  expect(['events_db', 'tasks.events_db', 'tenant.search'].map(addressesOf)).toEqual([
    [],
    addresses,
    addresses,
  ])
  expect(['events-db', 'my-app-events-1'].flatMap(targetsOf)).toEqual([])
})

test('the framework that had a name first keeps it while its tasks are replaced', async () => {
  const [first, second] = [taskOf('nomad', 'first', '/db:80'), taskOf('nomad', 'second', '/db:80')]
  const rival = taskOf('docker', 'db', '/db:80')
  for (const tasks of [[first], [first, rival], [first, second, rival], [second, rival]]) {
    await run(...tasks)
    expect(targetsOf('db')).toEqual([vip('db.nomad')])
  }
  await run(rival)
  expect(targetsOf('db')).toEqual([vip('db.docker')])
  expect(cluster.zones.problems()).toEqual([])
})

test('a VIP without tasks has a short name, and the services file takes one from any task', async () => {
  const serve = (...names: readonly string[]) =>
    cluster.vips.replace(
      new Map(names.map((name) => [name, { name, addresses: [ip('11.0.0.1')] }])),
    )
  serve('db.docker')
  expect([...targetsOf('db'), ...targetsOf('db.docker')]).toEqual([
    vip('db.docker'),
    vip('db.docker'),
  ])
  await run(taskOf('nomad', 'db', '/db:80'))
  expect(targetsOf('db')).toEqual([vip('db.nomad')])
  serve('db.docker', 'db.services')
  expect(targetsOf('db')).toEqual([vip('db.services')])
})

test('the VIP of a project has no cluster-wide name, whether it or the project’s network came first', () => {
  const serve = (name: string) =>
    cluster.vips.update([[name, { name, addresses: [ip('11.0.0.1')] }]])
  const network = projectNetwork('shop', '10.56.0.0')
  serve('db.shop')
  cluster.networks.update([[network.name, network]])
  serve('web.shop')
  expect(['db', 'web', 'db.shop'].flatMap(targetsOf)).toEqual([vip('db.shop')])
  cluster.networks.replace(new Map())
  expect(['db', 'web'].flatMap(targetsOf)).toEqual([vip('db.shop'), vip('web.shop')])
})

test('a tenant cannot pose as the services file with a dot in its VIP’s name', () => {
  const name = 'db.services.docker'
  cluster.vips.update([[name, { name, addresses: [ip('11.0.0.1')] }]])
  expect([targetsOf('db'), targetsOf(name)]).toEqual([[], [vip(name)]])
})

test.for([
  ['db.a', 'db.b'],
  ['db.b', 'db.a'],
] as const)('%s yields its short name to %s while it is idle', ([idle, live]) => {
  cluster.vips.update(
    [idle, live].map((name) => [
      name,
      { name, addresses: [ip('11.0.0.1')], ...(name === idle && { isIdle: true as const }) },
    ]),
  )
  expect(targetsOf('db')).toEqual([vip(live)])
})

test('a literal or invalid VIP label adds no name to a project', async () => {
  const compose = { names: ['db'], isIsolated: true }
  await run({ ...taskOf('shop', 'shop-db-1', '10.1.2.3:80', '/portless', '/a/b:80'), compose })
  expect(
    cluster
      .entriesOf(`.shop.${DOMAIN}`)
      .map(({ key }) => key)
      .sort(),
  ).toEqual([`db.shop.${DOMAIN} A`, `tasks.db.shop.${DOMAIN} A`])
})

test('short names yield to the valid search domains of the host', () => {
  const { value } = toSearchEntry(DOMAIN, [
    'corp.example',
    DOMAIN,
    'not valid',
    `${'a.'.repeat(95)}a`,
  ])
  expect(value).toBe(`${DOMAIN} search.${DOMAIN} corp.example`)
})
