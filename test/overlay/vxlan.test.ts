import { describe, expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { Route } from '../../src/kernel/routes.ts'
import { type Cidr, parseCidr, type RangeInUse } from '../../src/model/cidr.ts'
import type { Ipv4, Ipv6 } from '../../src/model/ip.ts'
import type { Vtep } from '../../src/model/network.ts'
import type { NodeId } from '../../src/model/node.ts'
import { OVERLAY_DEFAULTS } from '../../src/overlay/config.ts'
import type { HostConstraints } from '../../src/overlay/context.ts'
import type { NodeEncryption, OverlayPeer } from '../../src/overlay/peers/peer.ts'
import {
  buildLocalRoutes,
  buildPeerRoutes,
  listConnectedPrefixes,
  type TunnelConfig,
} from '../../src/overlay/vxlan/desired-state.ts'
import { computeTunnelMtu } from '../../src/overlay/vxlan/devices.ts'
import {
  chooseRulePriorities,
  formatTunnelChange,
  type VxlanKernelApi,
} from '../../src/overlay/vxlan/diff.ts'
import {
  formatRoutingEntry,
  routeToEntry,
  specToEntry,
  toNetlinkOperation,
} from '../../src/overlay/vxlan/entries.ts'
import { VxlanSync } from '../../src/overlay/vxlan/sync.ts'
import { FakeRouteTables } from '../../testbed/fakes/routes.ts'
import { DCOS, networkOf, nodeIdOf, peerOf, tableOfBlocks, tableOfNetworks } from './cluster.ts'

/** Returns a function that sets the peers of a node and lists the resulting kernel changes. */
async function startPlanning(
  network = DCOS,
  host?: HostConstraints,
  encryption: Table<NodeId, NodeEncryption> = new Table(),
): Promise<(...peers: OverlayPeer[]) => string[]> {
  const routes = new FakeRouteTables({ links: [], addresses: [], routes: [] })
  const kernel = { routes, sysctls: { read: async () => new Map() } } as unknown as VxlanKernelApi
  const [self, vteps, peers] = [
    peerOf(1),
    new Table<NodeId, Vtep>(),
    new Table<NodeId, OverlayPeer>(),
  ]
  vteps.replace(new Map([[self.node, self]]))
  const sync = new VxlanSync(kernel, OVERLAY_DEFAULTS, {
    networks: tableOfNetworks([network]),
    ownSubnets: tableOfBlocks(self.leases),
    vteps,
    peers,
    nodeIp: () => self.nodeIp,
    host,
    encryption,
  })
  peers.onChange(({ keys }) => sync.markDirty(keys))
  await sync.observe()
  sync.plan()
  return (...list) => {
    peers.replace(new Map(list.map((peer) => [peer.node, peer])))
    return [...sync.plan()].map(formatTunnelChange)
  }
}

test('changes nothing in the kernel when a peer gets a new node id', async () => {
  const plan = await startPlanning()
  expect(plan(peerOf(2))).not.toEqual([])
  expect(plan({ ...peerOf(2), node: nodeIdOf(3) })).toEqual([])
})

test('adds a host route only for a VTEP address beyond the default range', async () => {
  const plan = await startPlanning()
  const changes = plan(peerOf(4094), peerOf(10_000))
  const hostRoutes = changes.filter((change) => change.startsWith('put route 44.128.'))
  expect(hostRoutes).toEqual([expect.stringContaining('44.128.39.16/32')])
})

test('adds no host route for a VTEP address that lies in the subnet of another node', async () => {
  const plan = await startPlanning()
  const stolen = { address: '9.0.2.5' as Ipv4, address6: 'fd01:b:0:0:2::5' as Ipv6 }
  const changes = plan(peerOf(2), peerOf(3, [DCOS], stolen)).join('\n')
  expect(changes).toContain('9.0.2.0/24')
  expect(changes).not.toMatch(/9\.0\.2\.5\/32|:5\/128/)
})

test('routes containers to a node IP through the tunnel, unless that address is unverified', async () => {
  const plan = await startPlanning()
  const [verified, unverified] = [peerOf(2), peerOf(3, [DCOS], { hasUnverifiedNodeIp: true })]
  const changes = plan(verified, unverified).join('\n')
  expect(changes).toContain(`route ${verified.nodeIp}/32`)
  expect(changes).toContain('route 9.0.3.0/24')
  expect(changes).not.toContain(`route ${unverified.nodeIp}/32`)
})

test('an encrypted node without a WireGuard device blocks the way to a peer before it adds the tunnel', async () => {
  const encryption = new Table<NodeId, NodeEncryption>()
  encryption.replace(new Map([[nodeIdOf(1), { publicKey: '', stage: 'enforcing' }]]))
  const plan = await startPlanning(DCOS, undefined, encryption)
  const changes = plan(peerOf(2))
  expect(changes[0]).toBe('put reject 10.99.0.2/32 table 43')
  expect(changes.join()).not.toContain('navstar-wg')
})

test.each([
  [1500, '10.0.0.1', 1390],
  [1500, 'fd00::1', 1338],
  [1400, '10.0.0.1', 1278],
])('an underlay of %i bytes at %s leaves %i for encrypted containers', (mtu, address, expected) => {
  expect(computeTunnelMtu(mtu, address as Ipv4, true)).toBe(expected)
})

test('makes the node IP local only if it is behind NAT, and recognizes that route', () => {
  const vtep = peerOf(1)
  const node = {
    networks: new Map(),
    ownSubnets: [],
    stage: undefined,
    isWireguardUp: false,
    ranges: OVERLAY_DEFAULTS,
  }
  const build = (mayBeBehindNat: boolean, underlay?: { mtu: number }) =>
    buildLocalRoutes({ ...node, vtep, nodeIp: vtep.nodeIp, mayBeBehindNat, underlay })
  expect([...build(false), ...build(true, { mtu: 1500 })]).toEqual([])
  const [spec = expect.fail()] = build(true)
  const { route } = toNetlinkOperation(spec, new Map(), 'add') as { route: Route }
  expect(route).toMatchObject({ destination: `${vtep.nodeIp}/32`, table: 255, type: 2 })
  const { key, value } = specToEntry(spec)
  expect(routeToEntry(route, new Map())).toMatchObject({ key, value })
})

test.each([
  [[], 0, [9999, 9998]],
  [[10_000], 0, [9999, 9998]],
  [[5270, 100], 0, [99, 98]],
  [[2], 0, [1, 1]],
  [[1000], 32_765, [999, 32_765]],
])('host rules at %j and the local rule at %i give the priorities %j', (host, local, expected) => {
  const rules = [
    { family: 4, priority: local, table: 255 } as const,
    ...host.map((priority) => ({ family: 4, priority, table: 100 }) as const),
  ]
  expect(Object.values(chooseRulePriorities(rules))).toEqual(expected)
})

test('adds no route to a peer’s subnet that lies in the subnet of one of the host’s links', async () => {
  const rangesInUse = new Table<string, RangeInUse>()
  const cidr = parseCidr('9.0.2.0/23') as Cidr
  rangesInUse.replace(new Map([['9.0.2.0/23', { name: 'eth0', kind: 'uplink', cidr }]]))
  const plan = await startPlanning(DCOS, { rangesInUse, trackingNeeds: new Table() })
  const changes = plan(peerOf(2), peerOf(4)).join('\n')
  expect(changes).toContain('route 9.0.4.0/24')
  expect(changes).not.toContain('route 9.0.2.0/24')
})

describe('a dual-stack node', () => {
  const [self, peer] = [peerOf(1), peerOf(2)]
  const node: TunnelConfig = {
    networks: new Map([[DCOS.name, DCOS]]),
    ownSubnets: self.leases,
    vtep: self,
    nodeIp: self.nodeIp,
    ranges: OVERLAY_DEFAULTS,
    underlay: { mtu: 1500 },
  }
  const entriesOf = (here: TunnelConfig, there = peer) =>
    [...buildLocalRoutes(here), ...buildPeerRoutes(there, here)]
      .map(specToEntry)
      .map(formatRoutingEntry)

  test('routes a peer’s subnets into the tunnel, and rejects the rest of the network', () => {
    expect(entriesOf(node)).toEqual([
      'address 44.128.0.1 dev vtep1024 length 20',
      'address fd01:a::1 dev vtep1024 length 64',
      'address 9.0.1.1 dev m-dcos length 24',
      'address fd01:b::1:0:0:1 dev m-dcos length 80',
      'reject 9.0.0.0/8 table 254',
      'reject fd01:b::/64 table 254',
      'rule from 9.0.0.0/8 lookup 42',
      'rule from fd01:b::/64 lookup 42',
      'rule to 9.0.0.0/8 lookup 254',
      'rule to fd01:b::/64 lookup 254',
      'rule to 44.128.0.0/18 lookup 254',
      'rule to fd01:a::/64 lookup 254',
      `neighbour 44.128.0.2 dev vtep1024 lladdr ${peer.mac}`,
      `neighbour fd01:a::2 dev vtep1024 lladdr ${peer.mac}`,
      `forwarding ${peer.mac} dev vtep1024 dst 10.99.0.2`,
      'route 9.0.2.0/24 table 254 via 44.128.0.2 dev vtep1024',
      'route fd01:b:0:0:2::/80 table 254 via fd01:a::2 dev vtep1024',
      'route 10.99.0.2/32 table 42 via 44.128.0.2 dev vtep1024',
    ])
  })

  test('needs no more rules for 64 adjacent networks than for one', () => {
    const all = Array.from({ length: 64 }, (_, at) =>
      networkOf(`n${at}`, [`9.7.${4 * at}.0/22 25`]),
    )
    const networks = new Map(all.map((each) => [each.name, each]))
    expect(entriesOf({ ...node, networks }).filter((entry) => /^rule \w+ 9/.test(entry))).toEqual([
      'rule from 9.7.0.0/16 lookup 42',
      'rule to 9.7.0.0/16 lookup 254',
    ])
  })

  test('routes only IPv4 if its kernel or the peer has no IPv6', () => {
    const without = (text: string) => entriesOf(node).filter((entry) => !entry.includes(text))
    const { address6: _, ...ipv4Peer } = peer
    expect(entriesOf({ ...node, hasIpv6: false })).toEqual(without('fd01:'))
    expect(entriesOf(node, ipv4Peer)).toEqual(without('fd01:a::2'))
  })

  test('neither rejects nor diverts a range that the host uses', () => {
    const rangesInUse = [
      { name: 'eth0', kind: 'uplink', cidr: parseCidr('9.0.0.0/9') as Cidr },
    ] as const
    const here = { ...node, rangesInUse, rulePriorities: chooseRulePriorities([]) }
    expect(entriesOf(here).filter((entry) => /(reject|to) 9\./.test(entry))).toEqual([
      'rule to 9.128.0.0/9 lookup 254 priority 9998',
    ])
    expect(listConnectedPrefixes(here).map(({ destination }) => destination)).not.toContain(
      '9.0.1.0/24',
    )
  })
})
