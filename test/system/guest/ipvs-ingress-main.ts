/**
 * Tests published ports on two entry hosts with the `ipvs` dataplane. Host 1 holds the floating address.
 * Host 2 is the standby, and has one backend on the overlay and one on its own network.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../../../src/base/exec.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { collectOutput, spawnOnHost, testbedCommand } from '../../../testbed/host/host-process.ts'
import { addOutsideHost } from '../../../testbed/network/outside.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'

const FLOATING = '10.99.0.200'
const PORTS = { container: 80, host: 81 } as const
const BACKEND_PORT = 7000
const FLAGS = ['--publish-ports', '80-81', '--floating-addresses', FLOATING]

// The guest's files and namespaces end with it.
const { sandbox } = await createSandbox('ingress')
const cluster = await Cluster.open({ sandbox, hosts: 2, backendsPerHost: 0, dataplane: 'ipvs' })
const [holder, standby] = [cluster.host('h1'), cluster.host('h2')]
const outside = await addOutsideHost(sandbox)
const ip = ({ sandbox }: ClusterHost, words: string) =>
  execCommand('ip', ['-n', sandbox.namespace, ...words.split(' ')])

async function start(host: ClusterHost, state: string): Promise<void> {
  await cluster.startDaemon(host, { followsMasters: false, flags: FLAGS })
  await host.waitFor('/v1/navstar/cluster/ingress', (text) => text.includes(`"${state}"`), 120_000)
}

async function eventually(check: () => Promise<void>): Promise<void> {
  for (let attempt = 0; attempt < 10; attempt++) {
    if (
      await check().then(
        () => true,
        () => false,
      )
    )
      return
    await sleep(1000)
  }
  await check()
}

async function checkRequests(): Promise<void> {
  const urls = [holder.ip, FLOATING].flatMap((address) =>
    Object.values(PORTS).flatMap((port) =>
      ['http', 'udp'].map((scheme) => `${scheme}://${address}:${port}`),
    ),
  )
  const client = spawnOnHost(outside, testbedCommand('load/exchange-main.ts', '3000', ...urls))
  const seen: Record<string, string> = JSON.parse(await collectOutput(client))
  const own = await execCommand('ip', ['-n', outside.namespace, '-o', '-4', 'address'])
  const others = urls.filter((url) => !own.includes(` ${seen[url]}/`))
  assert.deepEqual(others, [], `the backends must see the client: ${JSON.stringify(seen)}`)
}

async function checkArp(): Promise<void> {
  const arping = `netns exec ${sandbox.fabric} busybox arping -b -c 2 -I br0 ${FLOATING}`
  const replies = (await execCommand('ip', arping.split(' '))).match(/(?<=\[)[\da-f:]+(?=\])/g)
  const [{ address }] = JSON.parse(await ip(holder, '-json link show eth0'))
  assert.deepEqual([...new Set(replies)], [address])
  assert.equal(await ip(holder, `route show table local protocol 118 ${FLOATING}`), '')
}

let changes = ''
const monitor = spawnOnHost(standby.sandbox, ['ip', 'monitor', 'route'])
monitor.stdout?.on('data', (chunk) => (changes += chunk))
await start(holder, 'held')
await start(standby, 'standby')
const container = await standby.overlay.attachEmpty('dcos', 'echo')
for (const network of ['container', 'host'] as const) {
  const { namespace, address } =
    network === 'host' ? { ...standby.sandbox, address: standby.ip } : container
  spawnOnHost(standby.sandbox, testbedCommand('load/echo-main.ts', `${BACKEND_PORT}`), {
    namespace,
  })
  const labels = { VIP_0_PUBLISH: `${PORTS[network]}` }
  const ports = (['tcp', 'udp'] as const).map((protocol) => {
    return { protocol, port: BACKEND_PORT, vips: [`/${network}:80`], labels }
  })
  await standby.launch({ name: network, network, addresses: [address], ports })
}
await eventually(checkRequests)
await checkArp()
console.log('published')

for (const host of cluster.hosts) await host.killDaemon()
await checkRequests()
await start(holder, 'held')
await start(standby, 'standby')
await sleep(3000)
await checkRequests()
await checkArp()
assert.match(changes, /^local .* proto 118/m, 'the monitor must see the routes of other VIPs')
assert.ok(!changes.includes(FLOATING), `the standby had a route:\n${changes}`)
process.exit(0)
