/**
 * Pairs of hosts without navstar, as baselines for the overlay. They use the same fabric as the
 * cluster, so every path has the same links between its hosts.
 */
import { mkdir } from 'node:fs/promises'
import { execCommand } from '../src/base/exec.ts'
import { hostAddresses } from '../testbed/network/addresses.ts'
import { addBridgedNamespace } from '../testbed/network/bridged-namespace.ts'
import { MAIN_BRIDGE } from '../testbed/network/fabric.ts'
import { ipIn } from '../testbed/network/ip-command.ts'
import type { HostSandbox, Sandbox } from '../testbed/sandbox/layout.ts'

/** A host, or one of its containers. */
export interface Place {
  readonly host: HostSandbox
  readonly namespace: string
  readonly address: string
}

/** The client's place and the server's. */
export type PlacePair = readonly [Place, Place]

/** No packet passes this rule, because its chain has no hook. It only enables conntrack. */
const CONNTRACK_ALONE = 'table inet tracking { chain unhooked { ct state invalid drop; }; }'

const FLANNEL_MASQUERADE = `table ip flannel {
  chain postrouting {
    type nat hook postrouting priority srcnat
    ip saddr 172.31.0.0/16 ip daddr != 172.31.0.0/16 masquerade
  }
}`

/** Creates bare hosts, hosts with conntrack alone, and containers that are wired as flannel does. */
export async function addReferenceHosts(sandbox: Sandbox) {
  const bare = [await addBareHost(sandbox, 11), await addBareHost(sandbox, 12)] as const
  const conntrack = [await addBareHost(sandbox, 21), await addBareHost(sandbox, 22)] as const
  for (const { namespace } of conntrack) await loadRules(namespace, CONNTRACK_ALONE)
  const flannel = [
    await addFlannelHost(sandbox, 31, 32),
    await addFlannelHost(sandbox, 32, 31),
  ] as const
  return { bare, conntrack, flannel }
}

async function addBareHost(sandbox: Sandbox, number: number): Promise<Place> {
  const host = sandbox.host(`h${number}`)
  const { namespace, name: port } = host
  const { ip: address } = hostAddresses(number)
  await mkdir(host.cgroup, { recursive: true })
  const bridge = [sandbox.fabric, MAIN_BRIDGE] as const
  await addBridgedNamespace({ namespace, bridge, port, addresses: [`${address}/24`] })
  return { host, namespace, address }
}

/**
 * Creates a host with a bridge, a VXLAN device and one masquerade rule, and returns its container.
 *
 * **Source:** flannel, `pkg/backend/vxlan`
 */
async function addFlannelHost(sandbox: Sandbox, number: number, peer: number): Promise<Place> {
  const { host, address: ip } = await addBareHost(sandbox, number)
  const macOf = (each: number) => `02:00:00:00:00:${each}`
  const [gateway, peerVtep] = [`172.31.${number}.1`, `172.31.${peer}.0`]
  await ipIn(host.namespace, [
    'link add name cni0 up type bridge',
    `address add ${gateway}/24 dev cni0`,
    `link add flannel.1 up address ${macOf(number)} type vxlan id 1 dstport 8472 local ${ip} dev eth0 nolearning`,
    `address add 172.31.${number}.0/32 dev flannel.1`,
    `neigh add ${peerVtep} lladdr ${macOf(peer)} dev flannel.1`,
    `route add ${peerVtep}/24 via ${peerVtep} dev flannel.1 onlink`,
  ])
  const entry = ['fdb', 'add', macOf(peer), 'dev', 'flannel.1', 'dst', hostAddresses(peer).ip]
  await execCommand('bridge', ['-n', host.namespace, ...entry])
  await loadRules(host.namespace, FLANNEL_MASQUERADE)
  const [namespace, address] = [host.container(1), hostAddresses(number).container(1).ip]
  await addBridgedNamespace({
    namespace,
    bridge: [host.namespace, 'cni0'],
    port: 'veth1',
    addresses: [`${address}/24`],
    gateways: [gateway],
    mtu: 1450,
  })
  return { host, namespace, address }
}

async function loadRules(namespace: string, rules: string): Promise<void> {
  await execCommand('ip', ['netns', 'exec', namespace, 'nft', '-f', '-'], `${rules}\n`)
}
