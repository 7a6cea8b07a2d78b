/** Tests that a third node reports failing clients on `ebpf` (h1) and `nftables` (h2), and recovery. */
import { chmod } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import { navstarCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'

const CLUSTER = '/v1/navstar/cluster'
const NAME = 'db.marathon.l4lb.thisdcos.directory'

// The test takes over a minute, because each recovery outlasts a hold time of up to 20 s. Each wait has its own deadline.
it('reports refusals, wrong ports, lost services and bad labels, and nothing at rest', async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables'] as const) await requireFeature(ctx, feature)
  const { sandbox, close } = await createSandbox(`f${process.pid.toString(36)}`)
  ctx.onTestFinished(close)
  const cluster = await Cluster.open({ sandbox, hosts: 3, backendsPerHost: 0, dataplane: 'auto' })
  await cluster.host('h2').setDataplane('nftables')
  await cluster.startDaemons()
  const [first, second, third] = [cluster.host('h1'), cluster.host('h2'), cluster.host('h3')]
  const untilWell = () =>
    third.waitFor(CLUSTER, (text) => /"withProblems":0.*"causes":\[\],"degraded":\[\]/.test(text))
  const expectReport = async (command: string, report: RegExp, hosts = [first, second]) => {
    const script = `while :; do (${command}) 2>/dev/null; sleep 0.2; done`
    const clients = hosts.map((host) => spawnOnHost(host.sandbox, ['bash', '-c', script]))
    const startMs = performance.now()
    await third.waitFor(CLUSTER, (text) => report.test(text))
    console.log(`${report}: ${Math.round(performance.now() - startMs)} ms`)
    for (const client of clients) client.kill('SIGKILL')
  }

  const ports = [{ port: 9000, vips: ['/db:80'] }]
  // Its check passes although nothing listens, so only its clients can reveal the fault.
  const { taskId } = await third.launch({
    name: 'db',
    network: 'host',
    ports,
    hasHealthCheck: true,
  })
  await cluster.mesos.report(taskId, { state: 'TASK_RUNNING', isHealthy: true })
  await second.waitFor('/v1/navstar/vips', (text) => text.includes('"served"'))
  const { vips } = JSON.parse(
    await first.waitFor('/v1/navstar/vips', (text) => text.includes(NAME)),
  ) as VipsView
  const vip = vips[0]?.address.split(':')[0]
  await untilWell()
  await expectReport(
    `: </dev/tcp/${vip}/81`,
    /db.marathon:81, which is the wrong port.*Clients on \S+, \S+ keep/,
  )
  await expectReport(
    `python3 -Sc 'from socket import *; socket(type=SOCK_DGRAM).sendto(b"", ("${vip}", 82))'`,
    /:82\/udp, which is the wrong port[^}]*Clients on \S+, \S+ keep/,
  )
  const send = `s = socket(type=SOCK_DGRAM); s.connect(("${vip}", 83)); s.send(b"")`
  await expectReport(
    `python3 -Sc 'from socket import *; ${send}'`,
    /:83\/udp, which is the wrong port[^}]*Clients on \S+, \S+ keep/,
  )
  await expectReport(`: </dev/tcp/${vip}/80`, /"id":"db.marathon:80"[^\]]*"health":"down"/)

  // So many backends fail at once that the client's node suspects its own network.
  const mute = [9010, 9011, 9012].map((port) => ({ port, vips: [`11.9.0.1:${port}`] }))
  const drop = 'chain input { type filter hook input priority 0; tcp dport 9010-9012 drop; }'
  await third.run(['nft', `table inet mute { ${drop}; }`])
  const muted = await third.launch({ name: 'mute', network: 'host', ports: mute })
  await second.waitFor('/v1/navstar/vips', (text) => text.includes('11.9.0.1:9012'))
  const callAll = mute.map(({ port }) => `timeout 0.3 bash -c ': </dev/tcp/11.9.0.1/${port}' &`)
  const areDown = /("id":"11\.9\.0\.1:901\d"[^\]]*"health":"down".*){3}/
  await expectReport(`${callAll.join(' ')} wait`, areDown, [second])
  await cluster.mesos.kill(muted.taskId)

  await cluster.mesos.kill(taskId)
  await untilWell()
  const scan = `[socket(type=SOCK_STREAM | SOCK_NONBLOCK).connect_ex(("${vip}", 100 + n)) for n in range(5000)]`
  await second.run(['python3', '-Sc', `from socket import *; ${scan}`])
  const isLost =
    /has lost its last task[^}]*Clients on \S+, \S+ keep.*"lastTasks":\["db.*"refusedConnections":[1-9]/
  await expectReport(`: </dev/tcp/${vip}/80`, isLost)
  await untilWell()
  await third.navstar('status', '--cluster')
  const where = ['--config', '/dev/null', '--state-directory', third.statePath]
  const reload = () => third.run(navstarCommand('config', 'reload', ...where))
  const keyFile = join(sandbox.stateDirectory, 'cluster.key')
  await chmod(keyFile, 0o644)
  await expect(reload()).rejects.toThrow('ended with 64')
  await first.waitFor(CLUSTER, (text) => text.includes('The last good configuration is used'))
  await chmod(keyFile, 0o600)
  await reload()

  await first.launch({ name: 'typo', network: 'host', ports: [{ port: 9001, vips: ['/x:port'] }] })
  await third.waitFor(CLUSTER, (text) => text.includes("task 'typo': "))
  expect(await third.navstar('tasks', 'show', 'typo.marathon')).toContain(first.ip)

  // Only the second host's dataplane cannot combine these options.
  const labels = { VIP_0_ALGORITHM: 'rr', VIP_0_AFFINITY: '5m' }
  await second.launch({
    name: 'picky',
    network: 'host',
    ports: [{ port: 9002, vips: ['/picky:80'], labels }],
  })
  await third.waitFor(CLUSTER, (text) => /"10\.99\.0\.2: [^"]*picky\.marathon/.test(text))
  const read = (...args: string[]) => third.run(navstarCommand(...args)).catch(String)
  const hint = `services list --node ${second.ip}`
  expect(await read('nodes', 'show', second.ip)).toContain(`navstar ${hint}`)
  expect(await read(...hint.split(' '))).toContain('VIP_OPTION_UNSUPPORTED')
})
