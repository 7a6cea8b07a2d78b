/** Deploys an application with a real Singularity, which sets labels on tasks and sends no DiscoveryInfo. */
import { expect, onTestFinished, test } from 'vitest'
import { lookUp, MesosCluster, ZOOKEEPER_URL } from './mesos-cluster.ts'
import { startSingularity } from './singularity.ts'

const DEPLOYED = { timeout: 240_000, interval: 1000 }

/** Logs one line per connection: the response, or the step that failed. */
const CLIENT = `
import socket, time
for _ in range(30000):
    step = 'connect'
    try:
        with socket.create_connection(('shop.singularity.l4lb.thisdcos.directory', 80), 30) as connection:
            step = 'read'
            connection.sendall(b'GET / HTTP/1.0\\r\\n\\r\\n')
            print(connection.makefile().read().strip().split('\\n')[-1] or 'read failed: no data', flush=True)
    except OSError as error:
        print(step, 'failed:', error, flush=True)
    time.sleep(0.03)
`

const buildDeploy = (id: string) => ({
  deploy: {
    requestId: 'shop',
    id,
    command: `echo ${id} $TASK_HOST $PORT0 >index.html; exec busybox httpd -f -p $PORT0`,
    resources: { cpus: 0.1, memoryMb: 64, numPorts: 1, diskMb: 10 },
    mesosLabels: [
      { key: 'VIP_0', value: '/shop:80' },
      { key: 'VIP_0_RETRY', value: '15s' },
    ],
  },
})

test('no connect fails while an application is scaled and replaced, and the leading master fails', async (ctx) => {
  const cluster = await MesosCluster.boot(ctx)
  onTestFinished(() => cluster.close('mesos-singularity'))
  const { lan } = cluster
  const client = lan.host(2)
  await cluster.startMesos()
  await lan.createCluster(lan.hosts.slice(0, 2))
  await client.sh(
    `echo 'masters: ${ZOOKEEPER_URL}' >>/etc/navstar/config.yaml; systemctl reload navstar`,
  )
  const call = await startSingularity(cluster)
  const expectInstances = (version: string, count: number) =>
    expect
      .poll(async () => (await client.sh('tail -n 100 /root/log | sort -u')).split('\n'), DEPLOYED)
      .toEqual(Array(count).fill(expect.stringContaining(`${version} agent1.corp.example `)))

  // Without the client's own agent, every connection crosses to the other host.
  const agents: { id: string; host: string }[] = JSON.parse(await call('GET /agents'))
  await call(
    `POST /agents/agent/${agents.find(({ host }) => !host.startsWith('agent1'))?.id}/freeze`,
    {},
  )
  await call('POST /requests', { id: 'shop', requestType: 'SERVICE', instances: 1 })
  await call('POST /deploys', buildDeploy('v1'))
  await client.sh('navstar services wait shop --backends 1')
  await client.write('/root/client.py', CLIENT)
  await client.sh(
    'systemd-run --unit client -p StandardOutput=file:/root/log python3 /root/client.py',
  )
  await expectInstances('v1', 1)
  await expect.poll(() => call('GET /deploys/pending'), DEPLOYED).toBe('[]')

  await call('PUT /requests/request/shop/scale', { instances: 3 })
  await expectInstances('v1', 3)

  await lan.host(3).sh('systemctl kill --signal=KILL mesos-master; systemctl stop mesos-master')
  await expect.poll(() => lookUp(lan.host(1), 'leader.mesos'), DEPLOYED).toBe('10.99.0.2')
  await call('POST /deploys', buildDeploy('v2'))
  await expectInstances('v2', 3)

  await call('PUT /requests/request/shop/scale', { instances: 1 })
  await expectInstances('v2', 1)
  const lines = (await client.sh('systemctl stop client; cat /root/log')).split('\n')
  console.log(
    `${lines.length} connections, ${lines.filter((line) => line.includes('failed')).length} failed`,
  )
  expect(lines.filter((line) => line.startsWith('connect failed'))).toEqual([])
  expect(lines.length).toBeGreaterThan(300)
  expect(await lookUp(client, 'singularity.mesos')).toBe('10.99.0.254')
})
