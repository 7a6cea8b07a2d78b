/**
 * Checks that the VXLAN reconciler repairs external changes and leaves third-party objects alone.
 */
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { addBridgedNamespace } from '../../../../testbed/network/bridged-namespace.ts'
import { removeNamespaces } from '../../../../testbed/network/ip-command.ts'
import { requireFeature } from '../../../feature.ts'
import { peerOf } from '../../../overlay/cluster.ts'
import { type Fabric, openFabric } from './fabric.ts'
import { kernelState } from './kernel-state.ts'
import { network, startNode, type TestNode, until } from './node.ts'

const NETWORKS = [network('dcos', 1), network('vault', 2)]
const [SELF, ...PEERS] = [1, 2, 3, 4].map((number) => peerOf(number, NETWORKS))
const [SECOND, THIRD] = PEERS
if (SELF === undefined || SECOND === undefined || THIRD === undefined) throw new Error('no peers')
const CLUSTER = { networks: NETWORKS, peers: PEERS }

/** Commands that each damage one of the reconciler's kernel objects. */
const EDITS: readonly (readonly [string, string])[] = [
  ['the device is deleted', 'ip link delete vtep1024'],
  ['a bridge is deleted', 'ip link delete m-dcos'],
  ['the device is switched off and on', 'ip link set vtep1024 down; ip link set vtep1024 up'],
  ['a bridge is switched off', 'ip link set m-dcos down'],
  ['the device gets another MTU', 'ip link set vtep1024 mtu 1300'],
  ['the device gets another MAC', 'ip link set vtep1024 address 02:00:00:00:00:99'],
  ['a gateway address is removed', 'ip address delete 9.10.1.1/24 dev m-dcos'],
  ['all addresses of a bridge are removed', 'ip address flush dev m-dcos'],
  ['the device loses its addresses', 'ip address flush dev vtep1024 scope global'],
  ['a foreign address is added', 'ip address add 192.0.2.7/32 dev vtep1024'],
  ['a route is deleted', 'ip route delete 9.10.2.0/24'],
  ['the routes of the device are flushed', 'ip route flush dev vtep1024'],
  ['the routes of a bridge are flushed', 'ip route flush dev m-dcos'],
  ['the IPv6 route of a bridge is deleted', 'ip -6 route delete fd0b:1:0:0:1::/80'],
  ['a route leads elsewhere', 'ip route replace 9.10.2.0/24 via 10.99.0.77'],
  ['an IPv6 route is deleted', 'ip -6 route delete fd0b:1:0:0:2::/80'],
  ['the route to a node is deleted', 'ip route flush table 42'],
  ['a rule is deleted', 'ip rule delete from 9.10.0.0/16 lookup 42'],
  ['a neighbour is deleted', 'ip neighbour delete 44.128.0.2 dev vtep1024'],
  [
    'a neighbour gets another MAC',
    'ip neighbour replace 44.128.0.2 lladdr 02:00:00:00:00:99 dev vtep1024 nud permanent',
  ],
  ['a forwarding entry is deleted', `bridge fdb delete ${SECOND.mac} dev vtep1024`],
  [
    'a forwarding entry leads elsewhere',
    `bridge fdb replace ${SECOND.mac} dev vtep1024 dst 10.99.0.77 self permanent`,
  ],
  [
    'everything unknown is flooded',
    'bridge fdb append 00:00:00:00:00:00 dev vtep1024 dst 10.99.0.77 self permanent',
  ],
  ['IPv6 is switched off', 'echo 1 > /proc/sys/net/ipv6/conf/m-dcos/disable_ipv6'],
]

/** Third-party objects that the reconciler must not touch. */
const FOREIGN = [
  'ip link add m-lan type bridge',
  'ip link set m-lan up',
  'ip address add 192.168.7.1/24 dev m-lan',
  'ip link add vxlan7 type vxlan id 7 dstport 4789 local 10.99.0.1 nolearning',
  'ip link set vxlan7 up',
  'bridge fdb append 00:00:00:00:00:00 dev vxlan7 dst 10.99.0.3 self permanent',
  'ip route add 192.168.9.0/24 via 10.99.0.3',
  'ip rule add from 192.168.9.0/24 lookup 77 priority 700',
  'ip neighbour add 10.99.0.9 lladdr 02:00:00:00:00:09 dev eth0 nud permanent',
]

describe('the tunnel', () => {
  let fabric: Fabric
  let path: string
  let bare: readonly string[]
  let node: TestNode | undefined

  beforeAll(async () => {
    if (process.getuid?.() !== 0) return
    fabric = await openFabric()
    path = await fabric.addHost(1)
    for (const line of FOREIGN) await fabric.on(1, 'sh', '-c', line)
    bare = await kernelState(fabric.hostName(1))
  })

  afterAll(async () => {
    await node?.close()
    await fabric?.close()
  })

  beforeEach(async (ctx) => {
    await requireFeature(ctx, 'root')
    node ??= await startNode(path, SELF, CLUSTER)
    await node.settled()
  })

  test.each(EDITS)('is repaired when %s', async (edit, line) => {
    const before = await kernelState(fabric.hostName(1))
    const drifts = node?.tunnel.status().drifts ?? 0
    await fabric.on(1, 'sh', '-c', line)
    const isBack = async () =>
      withoutNumbers(await kernelState(fabric.hostName(1))) === withoutNumbers(before)
    await until(isBack).catch(() => undefined)
    expect(sorted(await kernelState(fabric.hostName(1)))).toEqual(sorted(before))
    // The event of a new address does not name its link, so it counts as a change of the underlay.
    if (edit !== 'a foreign address is added')
      expect(node?.tunnel.status().drifts).toBeGreaterThan(drifts)
  })

  test('is not touched by a restart', async () => {
    const before = await kernelState(fabric.hostName(1))
    await node?.close()
    expect(await kernelState(fabric.hostName(1))).toEqual(before)
    node = await startNode(path, SELF, CLUSTER)
    await node.settled()
    expect(await kernelState(fabric.hostName(1))).toEqual(before)
    expect(await metric(node, 'navstar_overlay_operations_total')).toBe(0)
  })

  // After a boot, Docker can create the bridge and start containers before the daemon runs.
  test('tells running containers when it changes the MAC of their gateway', async (ctx) => {
    await node?.close()
    await fabric.on(1, 'sh', '-c', 'ip link set m-dcos address 02:00:00:00:00:99')
    const namespace = `${fabric.hostName(1)}-c`
    ctx.onTestFinished(() => removeNamespaces([namespace]))
    await addBridgedNamespace({
      namespace,
      bridge: [fabric.hostName(1), 'm-dcos'],
      port: 'c1',
      addresses: ['9.10.1.2/24', 'fd0b:1:0:0:1::2/80'],
    })
    // This runs first. The kernel removes the links of a deleted namespace only some time later.
    ctx.onTestFinished(async () => void (await fabric.on(1, 'ip', 'link', 'delete', 'c1')))
    const gateways = ['9.10.1.1', 'fd0b:1:0:0:1::1']
    const inContainer = (script: string) =>
      execCommand('ip', ['netns', 'exec', namespace, 'bash', '-c', script])
    const pollNeighbour = (gateway: string, before = ':') =>
      expect.poll(() => inContainer(`${before}; ip neighbour show ${gateway}`), { timeout: 10_000 })
    for (const gateway of gateways)
      await pollNeighbour(gateway, `echo >/dev/udp/${gateway}/9`).toContain('02:00:00:00:00:99')
    node = await startNode(path, SELF, CLUSTER)
    await node.settled()
    for (const gateway of gateways) await pollNeighbour(gateway).toContain(SELF.mac)
  })

  test('removes nothing until its tables are complete', async () => {
    const before = await kernelState(fabric.hostName(1))
    await node?.close()
    node = await startNode(path, SELF, { networks: NETWORKS, peers: [SECOND], isComplete: false })
    await until(async () => node?.tunnel.status().isInSync === true)
    expect(await kernelState(fabric.hostName(1))).toEqual(before)
    node.peers.update([], true)
    await node.settled()
    const left = (await kernelState(fabric.hostName(1))).join('\n')
    expect(left).toContain(SECOND.mac)
    expect(left).not.toContain(THIRD.mac)
    node.peers.update(PEERS.map((peer) => [peer.node, peer]))
    await node.settled()
    expect(await kernelState(fabric.hostName(1))).toEqual(before)
  })

  test('removes all objects of a departed peer or a removed network', async () => {
    const before = await kernelState(fabric.hostName(1))
    const newcomer = peerOf(77, NETWORKS)
    node?.peers.update([[newcomer.node, newcomer]])
    await node?.settled()
    expect((await kernelState(fabric.hostName(1))).join('\n')).toContain(newcomer.mac)
    node?.peers.update([[newcomer.node, undefined]])
    await node?.settled()
    expect(await kernelState(fabric.hostName(1))).toEqual(before)

    node?.networks.update(NETWORKS.map(({ name }) => [name, undefined]))
    await node?.settled()
    expect(await kernelState(fabric.hostName(1))).toEqual(bare)
    node?.networks.update(NETWORKS.map((each) => [each.name, each]))
    await node?.settled()
  })

  test('counts no repair when the last port leaves a new bridge', async () => {
    const drifts = node?.tunnel.status().drifts
    const join = 'ip link add port0 mtu 1450 master m-dcos type veth peer name port1'
    const shown = await fabric.on(
      1,
      'sh',
      '-c',
      `${join}; ip link delete port0; ip link show m-dcos`,
    )
    await node?.settled()
    expect([shown.includes('mtu 1450'), node?.tunnel.status().drifts]).toEqual([true, drifts])
  })

  test('follows the MTU of the underlay', async () => {
    const mtuOf = async (link: string) =>
      /mtu (\d+)/.exec(await fabric.on(1, 'ip', 'link', 'show', link))?.[1]
    const mtus = () => Promise.all(['vtep1024', 'm-dcos', 'm-vault'].map(mtuOf))
    expect(await mtus()).toEqual(['1450', '1450', '1450'])
    await fabric.on(1, 'ip', 'link', 'set', 'eth0', 'mtu', '9000')
    await until(async () => (await mtuOf('m-vault')) === '8950')
    expect(await mtus()).toEqual(['8950', '8950', '8950'])
    await fabric.on(1, 'ip', 'link', 'set', 'eth0', 'mtu', '1500')
    await node?.settled()
  })

  test('counts no repair when a VPN restarts with another MTU', async () => {
    const drifts = node?.tunnel.status().drifts
    const hasMtu = (mtu: number) => async () =>
      (await fabric.on(1, 'ip', 'link', 'show', 'vtep1024')).includes(`mtu ${mtu} `)
    const restart = (mtu: number) =>
      `ip -4 address flush dev eth0; ip link set eth0 mtu ${mtu}; ip address add 10.99.0.1/24 dev eth0`
    for (const mtu of [1420, 1500, 1400, 1500]) {
      await fabric.on(1, 'sh', '-ec', restart(mtu))
      await until(hasMtu(mtu - 50))
    }
    expect(node?.tunnel.status().drifts).toBe(drifts)
  })
})

/** Ignores the ifindex, which changes when a link is recreated. */
function withoutNumbers(lines: readonly string[]): string {
  return sorted(lines).join('\n')
}

function sorted(lines: readonly string[]): readonly string[] {
  return lines.map((line) => line.replace(/^\d+: /, '')).toSorted()
}

async function metric({ registry }: TestNode, name: string): Promise<number> {
  const { values = [] } = (await registry.getSingleMetric(name)?.get()) ?? {}
  return values.reduce((sum, { value }) => sum + value, 0)
}
