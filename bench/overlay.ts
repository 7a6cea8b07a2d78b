/**
 * Benchmarks the overlay: the cost of programming peers compared with flannel, and the cost of
 * traffic (`tunnel.ts`).
 */
import { readFile } from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../src/base/exec.ts'
import type { OverlayPeer } from '../src/overlay/peers/peer.ts'
import { networkOf, peerOf } from '../test/overlay/cluster.ts'
import { type Fabric, openFabric } from '../test/system/kernel/tunnel/fabric.ts'
import { startNode, type TestNode } from '../test/system/kernel/tunnel/node.ts'
import { formatRatio, formatSpread, summarize, summarizeRatios } from './numbers.ts'
import type { BenchSandbox } from './places.ts'
import type { Settings } from './settings.ts'
import type { Row } from './table.ts'
import { measureTunnel } from './tunnel.ts'

const SIZES = [100, 1000, 5000] as const
/** Has room for more subnets than the networks in the tests. */
const NETWORK = networkOf('dcos', ['9.0.0.0/8 24', 'fd0b::/64 80'])

interface Cost {
  readonly ms: number
  /** The CPU time of all threads of this process. */
  readonly cpuMs: number
  /** The retained kernel memory per node. */
  readonly kib: number
}

/** Measures how fast peers are added and removed, and the traffic between two nodes. */
export async function measureOverlay(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  const rows: Row[] = []
  for (const size of SIZES) {
    settings.say(`${size} other nodes`)
    rows.push(...(await measurePeers(size, sandbox, settings.repeats)))
  }
  return [...(await measureTunnel(sandbox, settings)), ...rows]
}

async function measurePeers(size: number, sandbox: BenchSandbox, repeats: number): Promise<Row[]> {
  const peers = Array.from({ length: size }, (_, index) => peerOf(index + 2, [NETWORK]))
  const fabric = await openFabric(1500, sandbox.namespacePrefix)
  const cluster = { networks: [NETWORK], peers: [] }
  const node = await startNode(await fabric.addHost(1), peerOf(1, [NETWORK]), cluster)
  try {
    await fabric.addHost(2)
    await node.settled()
    const costs = { appear: [] as Cost[], disappear: [] as Cost[], flannel: [] as Cost[] }
    for (let repeat = 0; repeat < repeats; repeat++) {
      costs.appear.push(await program(node, (peer) => peer, peers))
      costs.disappear.push(await program(node, () => undefined, peers))
      costs.flannel.push(await programFlannel(fabric, peers))
    }
    await node.settled() // Throws if any change is still pending.
    return rowsOf(size, costs)
  } finally {
    await node.close()
    await fabric.close()
  }
}

function rowsOf(size: number, costs: Readonly<Record<string, readonly Cost[]>>): Row[] {
  const subject = `${size} nodes`
  const of = (name: string, unit: keyof Cost) => (costs[name] ?? []).map((cost) => cost[unit])
  const text = (name: string, unit: keyof Cost) => formatSpread(summarize(of(name, unit)))
  const comparison = (unit: keyof Cost) => ({
    value: text('appear', unit),
    baseline: `ip, bridge -batch: ${text('flannel', unit)}`,
    ratio: formatRatio(summarizeRatios(of('appear', unit), of('flannel', unit))),
  })
  const target = size === 1000 && { target: '≤ 200 ms' }
  return [
    { measure: 'nodes appear, ms', subject, ...comparison('ms'), ...target },
    { measure: 'CPU for that, ms', subject, value: text('appear', 'cpuMs') },
    { measure: 'kernel memory per node, KiB', subject, ...comparison('kib') },
    { measure: 'nodes disappear, ms', subject, value: text('disappear', 'ms') },
  ]
}

/** Measures the time from a change of the peer table until the kernel is programmed. */
async function program(
  { peers: table, tunnel }: TestNode,
  become: (peer: OverlayPeer) => OverlayPeer | undefined,
  peers: readonly OverlayPeer[],
): Promise<Cost> {
  return costOf(peers.length, async () => {
    table.update(peers.map((peer) => [peer.node, become(peer)]))
    while (!tunnel.status().isInSync) await sleep(1)
  })
}

/** Programs the same entries on another host, with a device configured as flannel does. */
async function programFlannel(fabric: Fabric, peers: readonly OverlayPeer[]): Promise<Cost> {
  const dev = 'dev flannel.1'
  const link = 'type vxlan id 1 dstport 8472 local 10.99.0.2 nolearning'
  const ip = peers.flatMap(({ address, address6, mac, leases: [block], nodeIp }) => {
    const [four, six] = block?.subnets ?? []
    return [
      `neigh replace ${address} lladdr ${mac} ${dev} nud permanent`,
      `neigh replace ${address6} lladdr ${mac} ${dev} nud permanent`,
      `route replace ${four?.base}/24 via ${address} ${dev} onlink`,
      `route replace ${six?.base}/80 via ${address6} ${dev} onlink`,
      `route replace ${nodeIp}/32 via ${address} ${dev} onlink table 42`,
    ]
  })
  const bridge = peers.map(
    ({ mac, nodeIp }) => `fdb replace ${mac} ${dev} dst ${nodeIp} self permanent`,
  )
  const batch = (command: string, lines: readonly string[]) =>
    execCommand(command, ['-n', fabric.hostName(2), '-batch', '-'], `${lines.join('\n')}\n`)
  await batch('ip', [`link add flannel.1 ${link}`, 'link set flannel.1 up'])
  const cost = await costOf(peers.length, async () => {
    await batch('ip', ip)
    await batch('bridge', bridge)
  })
  await batch('ip', ['link delete flannel.1'])
  return cost
}

async function costOf(nodes: number, change: () => Promise<void>): Promise<Cost> {
  const [kib, cpu, start] = [await networkKib(), process.cpuUsage(), performance.now()]
  await change()
  const ms = performance.now() - start
  const { user, system } = process.cpuUsage(cpu)
  return { ms, cpuMs: (user + system) / 1000, kib: ((await networkKib()) - kib) / nodes }
}

/**
 * Returns the slab memory in use for routes, neighbours and FDB entries. The slabs are shared by
 * the whole machine, so the result for a few nodes is indistinguishable from noise.
 */
async function networkKib(): Promise<number> {
  const lines = (await readFile('/proc/slabinfo', 'utf8')).split('\n')
  const caches = lines.filter((line) => /^(kmalloc-\d|ip_fib_|fib6_)/.test(line))
  const bytes = caches.map((line) => {
    const [, inUse = 0, , size = 0] = line.split(/\s+/).map(Number)
    return inUse * size
  })
  return bytes.reduce((sum, each) => sum + each, 0) / 1024
}
