/** Two hosts with dual-stack overlay containers, and the process that sends traffic between them. */
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { expect } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { Cluster } from '../../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../../testbed/host/cluster-host.ts'
import { navstarCommand } from '../../../../testbed/host/host-process.ts'
import { createSandbox } from '../../../../testbed/sandbox/sandbox.ts'

export const POLL = { timeout: 30_000, interval: 100 } as const
export const MAPPED_PORT = { protocol: 'tcp', hostPort: 7100, containerPort: 7101 } as const

const NETWORKS = {
  wide: ['--subnet', '10.71.0.0/16/24,fd71::/64/80'],
  narrow: ['--subnet', '10.72.0.0/16/24,fd72::/64/80', '--mtu', '1300'],
  shut: ['--subnet', '10.73.0.0/16/24,fd73::/64/80', '--isolated', 'yes'],
} as const

const CONTAINERS = {
  near: ['h1', 'wide'],
  neighbour: ['h1', 'wide'],
  nearNarrow: ['h1', 'narrow'],
  far: ['h2', 'wide'],
  farNarrow: ['h2', 'narrow'],
  farShut: ['h2', 'shut'],
} as const

interface Container {
  readonly namespace: string
  readonly network: string
  readonly mac: string
  readonly gateway: string
  readonly addresses: { readonly 4: string; readonly 6: string }
  /** The index of the veth on the host. */
  readonly vethIndex: number
}

/** Keeps a container's own stack from answering the generated packets. */
const IGNORE_GENERATED = `table inet test { chain input { type filter hook prerouting priority -500;
  meta l4proto { tcp, udp } th dport 61000-61999 drop; }; }`

/** A host must send every ICMP error, so that two runs are comparable. */
const UNLIMITED_ICMP = ['net.ipv4.icmp_ratemask=0', 'net.ipv6.icmp.ratelimit=0']

export async function openFastPathCluster() {
  const { sandbox, close } = await createSandbox(`f${process.pid.toString(36)}`)
  const python = spawn('python3', [join(import.meta.dirname, 'traffic.py')], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  const lines = createInterface({ input: python.stdout })[Symbol.asyncIterator]()
  const opening = start(sandbox).then((started) => ({
    ...started,
    sandbox,
    /** Calls a function of `traffic.py`. */
    traffic: async <Result = void>(...call: readonly unknown[]): Promise<Result> => {
      python.stdin.write(`${JSON.stringify(call)}\n`)
      const { value, error } = JSON.parse(String((await lines.next()).value))
      if (error !== undefined) throw new Error(error)
      return value
    },
  }))
  return {
    opening,
    close: () => {
      python.kill()
      return close()
    },
  }
}

async function start(sandbox: Parameters<typeof Cluster.open>[0]['sandbox']) {
  // With this dataplane, connections to VIPs are translated by NAT.
  const dataplane = 'nftables'
  const cluster = await Cluster.open({ sandbox, hosts: 2, backendsPerHost: 1, dataplane })
  await cluster.startDaemons({ flags: ['--overlay-fast-path', 'on'] })
  const [h1, h2] = [cluster.host('h1'), cluster.host('h2')]
  const navstar = (...args: string[]) =>
    h1.run(['env', `NAVSTAR_STATE_DIRECTORY=${h1.statePath}`, ...navstarCommand(...args)])
  await h1.waitFor('/v1/navstar/networks', (text) => text.includes('"isComplete":true'))
  for (const [name, flags] of Object.entries(NETWORKS))
    await navstar('networks', 'add', name, ...flags)
  for (const host of [h1, h2]) {
    await host.waitFor('/v1/navstar/networks', (text) => text.includes('"shut"'))
    await host.run(['sysctl', '-qw', ...UNLIMITED_ICMP])
  }
  const attached = new Map<string, Container>()
  for (const [name, [host, network]] of Object.entries(CONTAINERS)) {
    const container = await attach(cluster.host(host), network, name)
    attached.set(name, container)
    const peer = host === 'h1' ? h2 : h1
    for (const address of Object.values(container.addresses))
      await expect
        .poll(() => peer.run(['ip', 'route', 'get', address]).catch(String), POLL)
        .toContain('vtep1024')
  }
  for (const host of [h1, h2]) await waitForContainers(host, 3)
  const containers = Object.fromEntries(attached) as Record<keyof typeof CONTAINERS, Container>
  return { cluster, h1, h2, containers, navstar }
}

async function attach(host: ClusterHost, network: string, name: string): Promise<Container> {
  const mappings = name === 'far' ? [MAPPED_PORT] : []
  const { namespace, address } = await host.overlay.attachEmpty(network, name, mappings)
  await execCommand('ip', ['netns', 'exec', namespace, 'nft', IGNORE_GENERATED])
  const show = ['-n', namespace, '-j', 'address', 'show', 'eth0']
  const [link] = JSON.parse(await execCommand('ip', show))
  const ipv6 = link.addr_info.find(({ local }: { local: string }) => local.startsWith('fd7')).local
  const gateway = (await host.run(['cat', `/sys/class/net/m-${network}/address`])).trim()
  const addresses = { 4: address, 6: ipv6 }
  return { namespace, network, mac: link.address, gateway, addresses, vethIndex: link.link_index }
}

/** Waits until the fast path's maps hold this number of the host's containers. */
export async function waitForContainers(host: ClusterHost, count: number): Promise<void> {
  await host.waitFor('/v1/navstar/status', (text) => {
    const { state, containers } = JSON.parse(text).overlay.fastPath
    return state === 'on' && containers === count
  })
}

/** Returns the host's counters of accelerated packets by path. */
export async function countAccelerated(host: ClusterHost): Promise<Record<string, number>> {
  const pattern = /^navstar_overlay_fast_path_packets_total\{path="(\w+)"\} (\d+)/gm
  const rows = [...(await host.waitFor('/metrics')).matchAll(pattern)]
  return Object.fromEntries(rows.map(([, path, count]) => [path, Number(count)]))
}
