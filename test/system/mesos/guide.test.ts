/** Follows the guide to Mesos, installs Mesos after navstar, and reboots its agents. */
import { expect, onTestFinished, test } from 'vitest'
import { USE_RESOLVED } from '../../../testbed/lan/lan.ts'
import { follow } from '../../docs/manual.ts'
import { EVENTUALLY, expectVip, lookUp, MesosCluster, ZOOKEEPER_URL } from './mesos-cluster.ts'

const replace = { MARATHON: '10.99.0.254', 'zk://a:2181,b:2181,c:2181/mesos': ZOOKEEPER_URL }

test('the guide works on a cluster with default settings', async (ctx) => {
  const cluster = await MesosCluster.boot(ctx)
  onTestFinished(() => cluster.close('mesos-guide'))
  const { lan } = cluster
  await cluster.startMesos()
  await cluster.startMarathon()
  await lan.install()
  await follow(lan, 'guides/mesos.md', {
    replace,
    before: async ({ host, command }) => {
      const readStatus = () => lan.host(host).try('navstar status')
      if (command === 'systemctl restart mesos-agent')
        expect(await readStatus()).toEqual({
          exitCode: 1,
          output: expect.stringContaining('without CNI directories'),
        })
      if (!command.startsWith('navstar status')) return
      for (const number of [1, 2]) await cluster.awaitAgent(number)
      await expect.poll(readStatus, EVENTUALLY).toMatchObject({ exitCode: 0 })
    },
  })
  await follow(lan, 'guides/cni.md#mesos')
})

test('Mesos that is installed after navstar gets its networks', async (ctx) => {
  const cluster = await MesosCluster.boot(ctx)
  onTestFinished(() => cluster.close('mesos-later'))
  const { lan } = cluster
  const [agent, client] = [lan.host(1), lan.host(3)]
  await lan.createCluster()
  await cluster.startMesos()
  await cluster.startMarathon()
  await expect
    .poll(async () => (await agent.try('navstar status')).output, EVENTUALLY)
    .toContain('systemctl restart mesos-agent')
  await cluster.restartAgent(1)

  // Only the master knows a framework without tasks.
  await client.sh(
    `echo 'masters: ${ZOOKEEPER_URL}' >>/etc/navstar/config.yaml; systemctl reload navstar`,
  )
  await expect.poll(() => lookUp(agent, 'marathon.mesos'), EVENTUALLY).toBe('10.99.0.254')

  await cluster.launch(1, {
    name: 'api',
    network: 'container',
    ports: [{ port: 80, vips: ['/api:80'] }],
  })
  await expectVip(client, 'api')

  await client.sh('navstar networks add db --subnet 10.7.0.0/16/24')
  await agent.sh('rm /etc/navstar/cni/dcos.conf; navstar networks remove db --yes')
  await expect
    .poll(() => agent.sh('ls /etc/navstar/cni | xargs'), EVENTUALLY)
    .toBe('dcos.conf mesos-bridge.conf navstar.conf')
})

test('an agent starts with working names after a reboot, also with systemd-resolved', async (ctx) => {
  const cluster = await MesosCluster.boot(ctx)
  onTestFinished(() => cluster.close('mesos-reboot'))
  const { lan } = cluster
  const agents = lan.hosts.slice(0, 2)
  await lan.host(2).sh(USE_RESOLVED)
  await cluster.startMesos()
  await lan.createCluster(agents)
  const lookups = 'getent ahostsv4 ready.spartan. && getent hosts agent1.corp.example'
  const dropIn = `[Service]\nExecStartPre=sh -c '${lookups}; echo $$? >>/run/lookups'\n`
  for (const [at, agent] of agents.entries()) {
    await agent.write('/etc/systemd/system/mesos-agent.service.d/lookups.conf', dropIn)
    await agent.reboot()
    await cluster.awaitAgent(at + 1)
    expect(await agent.sh('cat /run/lookups'), `host${at + 1}`).toBe('0')
  }
})
