/**
 * Compares forwarding to a VIP through the eBPF dataplane with plain routing. The
 * client is outside the cgroup of the dataplane. Each path has its own router and backend port.
 *
 * ```
 *  client ── c1 plain router s1 ──┐
 *         ── c2 ebpf router  s2 ──┴─ server
 * ```
 */

import { execCommand } from '../src/base/exec.ts'
import { formatCidr } from '../src/model/cidr.ts'
import type { Ip } from '../src/model/ip.ts'
import type { Port } from '../src/model/port.ts'
import { ipBatch } from '../testbed/network/ip-command.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'
import { fill, openHostDataplane } from './dataplanes.ts'
import { buildLoad, serve } from './load.ts'
import { addNamespace, inNamespace, shortenConntrackMemory } from './network.ts'
import { measurePaths } from './paths.ts'
import type { BenchSandbox } from './places.ts'
import type { Settings } from './settings.ts'
import { syntheticServices, VIP_RANGE, vipAddress } from './synthetic.ts'
import type { Row } from './table.ts'

const OTHER_VIPS = 10_000
const BACKENDS = 10
const VIP = vipAddress(OTHER_VIPS)

/** The server's address behind each router. */
const SERVER = { plain: '10.211.1.2' as Ip, ebpf: '10.211.2.2' as Ip }

export async function measureForwarded(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  await buildLoad()
  const [client, server] = [sandbox.host('client'), sandbox.host('server')]
  const router = sandbox.host('ebpf')
  for (const host of [client, server]) await addNamespace(host)
  await addRouter(sandbox.host('plain'), { client, server, number: 1 })
  await addRouter(router, { client, server, number: 2 })
  await inNamespace(client, `ip route add ${formatCidr(VIP_RANGE)} via 10.210.2.1`)
  await inNamespace(client, 'echo 1024 65535 > /proc/sys/net/ipv4/ip_local_port_range')
  await serve(server, [9001, 9002, 9003])
  const dataplane = await openHostDataplane('ebpf', router)
  try {
    const backends = [{ address: SERVER.ebpf, port: 9003 as Port, weight: 1 }]
    const measured = { address: VIP, port: 80 as Port, protocol: 'tcp', backends } as const
    await fill(dataplane, [...syntheticServices(OTHER_VIPS, BACKENDS), measured])
    await shortenConntrackMemory(router)
    const paths = [
      { name: 'routed', client, target: `${SERVER.plain}:9001` },
      { name: 'routed past the table of ebpf', client, target: `${SERVER.ebpf}:9002` },
      { name: 'ebpf', client, target: `${VIP}:80` },
    ]
    return await measurePaths('forwarded', paths, settings)
  } finally {
    await dataplane.close()
  }
}

/** Adds a router between the client (10.210.number.2) and the server (10.211.number.2). */
async function addRouter(
  router: HostSandbox,
  ends: { readonly client: HostSandbox; readonly server: HostSandbox; readonly number: number },
): Promise<void> {
  const { client, server, number } = ends
  await addNamespace(router)
  await inNamespace(router, 'echo 1 > /proc/sys/net/ipv4/ip_forward')
  for (const [net, end, name] of [
    [210, client, 'c'],
    [211, server, 's'],
  ] as const) {
    const link = `${name}${number}`
    await ipBatch([
      `link add name ${link} netns ${router.namespace} type veth peer name ${link} netns ${end.namespace}`,
    ])
    for (const [host, last] of [
      [router, 1],
      [end, 2],
    ] as const) {
      const lines = [
        `address add 10.${net}.${number}.${last}/24 dev ${link}`,
        `link set ${link} up`,
      ]
      await execCommand('ip', ['-n', host.namespace, '-batch', '-'], `${lines.join('\n')}\n`)
    }
  }
  await inNamespace(client, `ip route add 10.211.${number}.0/24 via 10.210.${number}.1`)
  await inNamespace(server, `ip route add 10.210.${number}.0/24 via 10.211.${number}.1`)
}
