import { beforeEach, describe, expect, test } from 'vitest'
import { parseCidr } from '../../../src/model/cidr.ts'
import { type ReportedTask, type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, port, task } from '../../l4lb/records.ts'
import { DnsTestCluster } from './named-cluster.ts'

const DCOS = 'dcos.thisdcos.directory'

let cluster: DnsTestCluster

beforeEach(() => {
  cluster = new DnsTestCluster()
  return () => cluster.close()
})

/** Returns a task on the given node. Its instance name is `<name>-iffe9-s<node>`. */
function taskOn(node: number, overrides: Partial<ReportedTask>): Task {
  return task({
    id: 'test',
    key: taskKeyOf('f', 'test'),
    mesos: { agentId: `0c8a-S${node}` },
    nodeIp: ip(`10.0.0.${node}`),
    addresses: [],
    ports: [{ protocol: 'tcp', port: port(80), name: 'http', vips: [] }],
    ...overrides,
  })
}

describe('a name in mesos', () => {
  const db = { name: 'db' }
  const dbOfProd = { name: 'db', namespace: 'prod.marathon' }
  const scheduler = (namespace: string) => ({
    namespace,
    mesos: { agentId: '0c8a-S1', schedulerHost: '10.0.0.9' },
  })

  test.each<[string, Partial<ReportedTask>, Partial<ReportedTask>]>([
    ['db-iffe9-s1.marathon.mesos A', db, { name: 'db-iffe9-s1' }],
    ['db-iffe9-s1.marathon.mesos A', { ...db, health: 'unhealthy' }, { name: 'DB_iffe9.s1' }],
    ['db-iffe9-s1.marathon.slave.mesos A', db, { name: 'db-iffe9-s1' }],
    ['db-iffe9-s1.prod.marathon.mesos A', dbOfProd, { name: 'db-iffe9-s1.prod' }],
    ['db.prod.marathon.mesos A', dbOfProd, { name: 'db.prod' }],
    ['a.db.prod.marathon.mesos A', { ...dbOfProd, name: 'a.db' }, { name: 'a.db.prod' }],
    ['db.marathon.slave.mesos A', db, { name: 'db', namespace: 'marathon.slave' }],
    ['db.marathon.slave.mesos A', db, { name: 'db.marathon', namespace: 'slave' }],
    ['_db._tcp.marathon.slave.mesos SRV', db, { name: 'db', namespace: 'marathon.slave' }],
    ['db.marathon.mesos A', db, scheduler('db.marathon')],
    ['db.prod.marathon.mesos A', { name: 'db.prod' }, scheduler('db.prod.marathon')],
  ])('has the records of one service only: %s', async (key, owner, rival) => {
    const [name = '', type] = key.split(' ')
    const answers = () => cluster.answers(name, type)
    cluster.node.run(taskOn(1, owner))
    const ofOwner = answers()
    expect(ofOwner).toHaveLength(1)
    await cluster.receive(2, taskOn(2, rival))
    expect(answers()).toEqual(ofOwner)
    cluster.node.run()
    expect(answers()).toHaveLength(1)
    expect(answers()).not.toEqual(ofOwner)
    cluster.node.run(taskOn(1, owner))
    expect(answers()).toEqual(ofOwner)
  })

  test('that only resembles the name of an instance resolves to all tasks of its service', async () => {
    const name = 'my-cache-s3'
    cluster.node.run(taskOn(1, { name, health: 'unhealthy' }))
    await cluster.receive(2, taskOn(2, { name }))
    await cluster.receive(3, taskOn(3, { name: 'my' }))
    expect(cluster.answers(`${name}.marathon.mesos`)).toEqual(['10.0.0.2', '|', '10.0.0.1'])
  })

  test('of an instance stays its own against a service with many tasks', async () => {
    cluster.node.run(taskOn(1, db))
    for (let node = 2; node < 70; node++)
      await cluster.receive(node, taskOn(node, { name: 'db-iffe9-s1' }))
    cluster.complete()
    await expect.poll(() => cluster.zones.entries.snapshot.isComplete).toBe(true)
    expect(cluster.answers('db-iffe9-s1.marathon.mesos')).toEqual(['10.0.0.1'])
  })

  test('of a port cannot be spelled by a task name', async () => {
    cluster.node.run(taskOn(1, db))
    await cluster.receive(2, taskOn(2, { name: 'http._db' }))
    await cluster.receive(3, taskOn(3, { name: 'http.db' }))
    expect(cluster.answers('_http._db._tcp.marathon.mesos', 'SRV')).toHaveLength(1)
  })
})

describe('an address that a task reports', () => {
  const name = `web.marathon.containerip.${DCOS}`
  const run = (...addresses: readonly string[]) =>
    cluster.node.run(taskOn(1, { name: 'web', addresses: addresses.map(ip) }))

  test.each(['169.254.169.254', '127.0.0.1', '::1', 'fe80::1'])(
    'gets no record if it is local to each host: %s',
    (address) => {
      run('9.0.1.5')
      const expected = cluster.entriesOf('')
      run(address, '9.0.1.5')
      expect(cluster.entriesOf('')).toEqual(expected)
    },
  )

  test('has a PTR record only if it is a container’s address in the overlay', () => {
    const addresses = ['10.0.0.1', '10.0.0.200', '172.17.0.2', '9.0.1.1', '9.0.1.5', '9.9.0.5']
    const hasPointer = (address: string) =>
      cluster.answers(`${address.split('.').reverse().join('.')}.in-addr.arpa`, 'PTR').length > 0
    run(...addresses)
    const cidr = parseCidr('9.9.0.0/24')
    cluster.node.reserved.update([['9.9.0.0/24', cidr && { name: 'eth1', use: 'uplink', cidr }]])
    expect(addresses.filter(hasPointer)).toEqual(['9.0.1.5'])
    expect(cluster.answers(name).toSorted()).toEqual(addresses)
  })
})
