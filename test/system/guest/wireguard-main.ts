/**
 * Tests the kernel's WireGuard between host 1, which uses IPVS, and host 2, which uses nftables. Each has one
 * backend on the overlay and one on its own network. Only host 1 has the option `encrypt`.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { text } from 'node:stream/consumers'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { collectOutput, navstarCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'

const WAIT_MS = 180_000
const NETWORKS = ['container', 'host'] as const

// The guest's files and namespaces end with it.
const { sandbox } = await createSandbox('wg')
const cluster = await Cluster.open({ sandbox, hosts: 2, backendsPerHost: 0, dataplane: 'ipvs' })
const [one, other] = [cluster.host('h1'), cluster.host('h2')]
const sh = (host: ClusterHost, script: string, namespace = host.sandbox.namespace) =>
  collectOutput(spawnOnHost(host.sandbox, ['sh', '-ec', script], { namespace }))
const vipOf = ({ name }: ClusterHost, network: string) =>
  `11.200.${name.slice(1)}.${network === 'host' ? 1 : 2}:80`

async function start(): Promise<void> {
  await cluster.startDaemon(one, { followsMasters: false, flags: ['--encrypt', 'on'] })
  await cluster.startDaemon(other, { followsMasters: false, flags: ['--dataplane', 'nftables'] })
  for (const host of cluster.hosts)
    await host.waitFor(
      '/v1/navstar/status',
      (status) => /"on",\s*"implementation":\s*"the kernel/.test(status),
      WAIT_MS,
    )
}

/** Returns the packets between the hosts other than gossip, while `work` runs. */
async function capture(work: () => Promise<unknown>): Promise<string> {
  const filter = `host ${one.ip} and host ${other.ip} and not port 62501`
  const command = ['tcpdump', '-Alni', 'h1', '-s', '200', '--immediate-mode', filter]
  const tcpdump = spawn('ip', ['netns', 'exec', sandbox.fabric, ...command])
  const output = text(tcpdump.stdout)
  for (let said = ''; !said.includes('listening on'); ) said += await once(tcpdump.stderr, 'data')
  await work()
  tcpdump.kill()
  return output
}

await start()
const clients: { host: ClusterHost; namespace: string }[] = []
for (const host of cluster.hosts) {
  await sh(
    host,
    'head -c 300000 /dev/zero | tr "\\0" x >/tmp/swordfish; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter',
  )
  const container = await host.overlay.attachEmpty('dcos', 'web')
  for (const network of NETWORKS) {
    const { namespace, address } =
      network === 'host' ? { ...host.sandbox, address: host.ip } : container
    spawnOnHost(host.sandbox, ['busybox', 'httpd', '-f', '-p', '7000', '-h', '/tmp'], { namespace })
    const ports = [{ protocol: 'tcp', port: 7000, vips: [vipOf(host, network)] } as const]
    await host.launch({ name: network, network, addresses: [address], ports })
    clients.push({ host, namespace })
  }
}

async function askAll(): Promise<void> {
  for (const { host, namespace } of clients)
    for (const network of NETWORKS) {
      const url = `${vipOf(host === one ? other : one, network)}/swordfish`
      const script = `curl -sSfm20 --retry 10 --retry-all-errors --retry-delay 1 ${url} | wc -c`
      assert.equal((await sh(host, script, namespace)).trim(), '300000', `${url} from ${namespace}`)
    }
}

async function checkEncrypted(): Promise<void> {
  const seen = await capture(askAll)
  assert.match(seen, /\.64001 > /)
  assert.doesNotMatch(seen, /swordfish|x{20}|\.(64000|7000): /)
}

await checkEncrypted()
for (const host of cluster.hosts) await host.killDaemon()
await checkEncrypted()
console.log('encrypted')

await sh(one, 'ip link delete navstar-wg')
const attempts = NETWORKS.map((network) => `curl -sm2 ${vipOf(other, network)}/swordfish || true`)
const seen = await capture(async () => {
  for (const { namespace } of clients.slice(0, 2))
    assert.equal(await sh(one, attempts.join('; '), namespace), '')
})
assert.doesNotMatch(seen, /\.(64000|7000): /)
await start()
await checkEncrypted()

await one.killDaemon()
const own = ['--state-directory', one.statePath, '--bpf-pin-directory', one.sandbox.pinDirectory]
await sh(one, 'ipvsadm -A -t 192.0.2.1:80')
await one.run(navstarCommand('host', 'reset', '--yes', '--config=/dev/null', ...own))
const left =
  'ipvsadm -Sn; ip link show type wireguard; ip rule show table 43; ip route show table all protocol 119'
assert.equal((await sh(one, left)).trim(), '-A -t 192.0.2.1:80 -s wlc')
process.exit(0)
