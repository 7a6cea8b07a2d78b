/**
 * Takes a running Mesos cluster with Mesos-DNS to navstar, one host at a time, and one agent back.
 * Host 2 uses systemd-resolved. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test } from 'vitest'
import { USE_RESOLVED } from '../../../testbed/lan/lan.ts'
import {
  EVENTUALLY,
  expectVip,
  lookUp,
  MesosCluster,
  SITE_NAMES,
  ZOOKEEPER_URL,
} from './mesos-cluster.ts'

/** The site's DNS also knows instances on an agent that never joins. */
const MESOS_DNS = {
  'leader.mesos': '10.99.0.3',
  'old.marathon.mesos': '10.99.0.1 10.99.0.9',
  'db.marathon.mesos': '10.99.0.9',
  'zk-1.zk': '10.99.0.254',
}

let cluster: MesosCluster
const host = (number: number) => cluster.lan.host(number)
const portsOf = (name: string, port = 8080) => [{ port, vips: [`/${name}:80`] }]
const readReverseNames = (number: number) => host(number).sh('dig +short -x 10.99.0.1 -x 10.99.0.2')
let reverseNames: readonly string[]

beforeEach(async (ctx) => {
  if (cluster !== undefined) return
  cluster = await MesosCluster.boot(ctx)
  await cluster.startMesos()
  await Promise.all([cluster.startMarathon(), cluster.lan.install(), host(2).sh(USE_RESOLVED)])
  const lines = Object.entries(MESOS_DNS).flatMap(([name, all]) =>
    all.split(' ').map((address) => `${address} ${name}`),
  )
  await cluster.lan.setNames([...SITE_NAMES, ...lines])
  await cluster.launch(1, { name: 'old', ports: portsOf('old', 31_000) })
  reverseNames = await Promise.all([1, 2].map(readReverseNames))
  expect(reverseNames[0]).toBe('agent1.corp.example.')
})
afterAll(() => cluster?.close('mesos-cluster'))

test('init refuses a loopback address from the configuration, and changes nothing', async () => {
  const { output } = await host(3).try('NAVSTAR_IP=127.0.1.1 navstar init')
  expect(output).toContain('its range is for loopback')
  expect(await host(3).sh('ls /etc/navstar')).not.toContain('keys.json')
})

test('agents join a cluster that a master created, and keep their tasks through the restart', async () => {
  await host(3).sh(`echo 'masters: ${ZOOKEEPER_URL}' >>/etc/navstar/config.yaml`)
  const [join] = /navstar join \S+/.exec(await host(3).sh('navstar init')) ?? []
  const outputs = await Promise.all([1, 2].map((number) => host(number).sh(`${join}`)))
  expect(outputs[0]).toContain('as 10.99.0.1:')
  expect((await host(1).try('navstar status')).output).toContain('systemctl restart mesos-agent')
  await cluster.restartAgent(1)
  await expectVip(host(2), 'old')
  expect(await cluster.stateOf('old')).toBe('TASK_RUNNING')
  await expect.poll(() => host(1).try('navstar status'), EVENTUALLY).toMatchObject({ exitCode: 0 })
})

test.for([1, 2])('host %i gets the same answers from the site as before', async (number) => {
  for (const [name, addresses] of Object.entries(MESOS_DNS))
    expect(await lookUp(host(number), name), name).toBe(addresses)
  expect(await readReverseNames(number)).toBe(reverseNames[number - 1])
})

test('the name of a framework leads to the host name of its scheduler', async () => {
  await expect.poll(() => lookUp(host(2), 'marathon.mesos'), EVENTUALLY).toBe('10.99.0.254')
})

test('a task in bridge mode serves its VIP and its host port', async () => {
  const ports = [{ port: 8080, hostPort: 31_001, vips: ['/bridged:80'] }]
  await cluster.launch(1, { name: 'bridged', network: 'bridge', ports })
  await expectVip(host(2), 'bridged')
  expect(await cluster.lan.router.sh('curl -sSm 5 10.99.0.1:31001')).toBe('bridged')
})

test('a task on dcos6 has an AAAA record, and serves its VIP over IPv6', async () => {
  await cluster.launch(1, {
    name: 'six',
    network: 'container',
    networkName: 'dcos6',
    ports: portsOf('six'),
  })
  await expectVip(host(2), 'six', '-6')
  expect(
    await host(2).sh('curl -6 -sSm 5 six.marathon.containerip.dcos.thisdcos.directory:8080'),
  ).toBe('six')
})

test('a task with only task labels uses a network as soon as that is added', async () => {
  expect(await host(3).sh('navstar networks add db --subnet 10.7.0.0/16/24')).toContain(
    'Ready: host1',
  )
  const labels = { VIP_0: '/shop:80', VIP_0_PORT: '8080', VIP_1: '/x:1', VIP_1_PROTOCOL: 'sctp' }
  const task = {
    name: 'shop',
    network: 'container',
    networkName: 'db',
    labels,
    ports: [{ port: 8080 }],
  } as const
  await cluster.launch(1, task, { discovery: undefined })
  await expectVip(host(2), 'shop')
  expect(await host(2).sh('navstar tasks show shop')).toContain('VIP_1 has the protocol "sctp"')
})

test('navstar’s own records take over when Mesos-DNS is shut down', async () => {
  await cluster.lan.setNames(SITE_NAMES)
  await expect.poll(() => lookUp(host(2), 'old.marathon.mesos'), EVENTUALLY).toBe('10.99.0.1')
  expect(await lookUp(host(2), 'leader.mesos')).toBe('10.99.0.3')
})

test('leave lists the tasks on overlay networks, and the others survive it', async () => {
  const output = await host(1).sh('navstar leave --yes --timeout 0')
  expect(output.match(/\S+(?= of marathon)/g)).toEqual(['bridged', 'shop', 'six'])
  await cluster.restartAgent(1)
  expect(await cluster.stateOf('old')).toBe('TASK_RUNNING')
  expect(await host(2).sh('curl -sSm 5 10.99.0.1:31000')).toBe('old')
  expect(await host(1).sh('ls /etc/navstar')).not.toContain('cni')
})
