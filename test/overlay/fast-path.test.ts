import { expect, test } from 'vitest'
import type { Link } from '../../src/kernel/routes.ts'
import { type Cidr, parseCidr } from '../../src/model/cidr.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Mac } from '../../src/model/mac.ts'
import type { Network, NetworkId, NetworkName } from '../../src/model/network.ts'
import type { Port } from '../../src/model/port.ts'
import { parseNetwork, toNetworkJson } from '../../src/overlay/config.ts'
import {
  buildLocalEntries,
  buildPeerEntries,
  type FastPathHost,
  isAdoptable,
  isPeerEntry,
  listTunnelHooks,
  selectContainers,
} from '../../src/overlay/fast-path/entries.ts'
import { findFastPathObstacle } from '../../src/overlay/fast-path/fast-path.ts'
import type { PortBinding } from '../../src/overlay/policy/port-security-rules.ts'
import { cidr, DCOS, networkOf, peerOf, seenBlockOf } from './cluster.ts'

const SELF = peerOf(1)
const SCOPE = { networks: [DCOS], hostRanges: [] }
const BINDING: PortBinding = {
  name: 'nv1',
  index: 4,
  mac: '02:00:00:00:00:04' as Mac,
  addresses: ['9.0.1.2' as Ip],
}

function createLink(index: number, name: string, fields: Partial<Link> = {}): Link {
  return { index, name, isUp: true, isLoopback: false, mtu: 1450, mac: SELF.mac, ...fields }
}

const [VTEP, BRIDGE] = [createLink(2, 'vtep1024'), createLink(3, 'm-dcos')]
const VETH = createLink(4, 'nv1', { masterIndex: 3 })
const HOST: FastPathHost = {
  links: [VTEP, BRIDGE, VETH],
  shapedLinks: new Set(),
  uplinks: [{ index: 1, hasIngressQdisc: false }],
  directNodeIp: SELF.nodeIp,
  sourcePorts: { first: 32_768, last: 60_999 },
}

function select(host: Partial<FastPathHost> = {}, bindings = [BINDING]) {
  return selectContainers(SCOPE, { ...HOST, ...host }, { bindings, ownSubnets: SELF.leases })
}

test('a container with a bound veth on an overlay bridge is accelerated', () => {
  expect(select()).toMatchObject([{ index: 4, network: DCOS, mtu: 1450 }])
})

test.for<[string, Partial<FastPathHost>, PortBinding[]?]>([
  ['its veth has a qdisc', { shapedLinks: new Set([4]) }],
  ['its bridge has a qdisc', { shapedLinks: new Set([3]) }],
  ['its bridge is down', { links: [VTEP, { ...BRIDGE, isUp: false }, VETH] }],
  ['its bridge has another MAC', { links: [VTEP, { ...BRIDGE, mac: BINDING.mac }, VETH] }],
  ['its veth has left the bridge', { links: [VTEP, BRIDGE, createLink(4, 'nv1')] }],
  ['its network is not accelerated', { links: [VTEP, { ...BRIDGE, name: 'm-other' }, VETH] }],
  ['another port has its address', {}, [BINDING, { ...BINDING, name: 'nv2', index: 5 }]],
  ['its subnet belongs to another node', {}, [{ ...BINDING, addresses: ['9.0.2.2' as Ip] }]],
])('a container stays on the kernel path if %s', ([, host, bindings]) => {
  expect(select(host, bindings)).toEqual([])
})

test('only networks that may communicate are paired', () => {
  const create = (digit: string, fields: Partial<Network>): Network => ({
    ...DCOS,
    name: digit as NetworkName,
    id: digit.repeat(16) as NetworkId,
    ...fields,
  })
  const networks = [
    DCOS,
    create('a', {}),
    create('b', { isIsolated: true }),
    create('c', { isIsolated: true, allows: [DCOS.name] }),
  ]
  const rows = buildLocalEntries(networks, select())
  const pairs = rows.filter(({ table }) => table === 'allowed').map(({ key }) => key)
  expect(pairs).toEqual(['a', 'c'].map((digit) => DCOS.id + digit.repeat(16)))
  expect(rows.some(isPeerEntry)).toBe(false)
})

test('a peer’s subnet gets an entry unless its network is left out or the host uses a part of it', () => {
  const hostRanges = [parseCidr('9.0.2.128/25') as Cidr]
  expect(buildPeerEntries(peerOf(2), SCOPE).map(isPeerEntry)).toEqual([true, true])
  expect(buildPeerEntries(peerOf(2), { ...SCOPE, networks: [] })).toEqual([])
  expect(buildPeerEntries(peerOf(2), { ...SCOPE, hostRanges })).toHaveLength(1)
})

test('an isolated network is paired only with the networks that it allows', () => {
  const [friend, stranger] = [networkOf('friend', []), networkOf('stranger', [])]
  const network: Network = { ...DCOS, isIsolated: true, allows: [friend.name] }
  const rows = buildLocalEntries(
    [network, friend, stranger],
    select().map((each) => ({ ...each, network })),
  )
  expect(rows.filter(({ table }) => table === 'allowed')).toMatchObject([
    { key: DCOS.id + friend.id },
  ])
})

test('an address of another network or of the host gets no entry', () => {
  const web = networkOf('web', ['10.7.0.0/16 24'])
  const scope = { networks: [web, DCOS], hostRanges: [cidr('9.0.1.3/32')] }
  const bindings = [{ ...BINDING, addresses: ['9.0.1.2', '9.0.1.3', '10.7.1.2'] as Ip[] }]
  const ownSubnets = [seenBlockOf(DCOS, 1), seenBlockOf(DCOS, 5), seenBlockOf(web, 1)]
  expect(selectContainers(scope, HOST, { bindings, ownSubnets })).toMatchObject([
    { addresses: ['9.0.1.2'] },
  ])
  const leases = [{ ...seenBlockOf(DCOS, 2), subnets: ['10.7.2.0/24', 'fd01:b::/48'].map(cidr) }]
  expect(buildPeerEntries(peerOf(2, [], { leases }), scope)).toEqual([])
})

test.for<[string, number, boolean]>([
  ['9.0.2.2', 32_768, true],
  ['9.0.1.3', 32_768, true],
  ['9.0.2.2', 32_767, false],
  ['9.0.1.1', 32_768, false],
  ['9.0.3.2', 32_768, false],
  ['192.0.2.1', 32_768, false],
])('a connection to %s from port %i may leave conntrack: %s', ([address, port, expected]) => {
  const connection = {
    source: { address: '9.0.1.2' as Ip, port: port as Port },
    destination: { address: address as Ip, port: 80 as Port },
  }
  const node = { served: new Set(['9.0.1.3' as Ip]), ownSubnets: SELF.leases }
  expect(isAdoptable(connection, { ...SCOPE, hostRanges: [cidr('9.0.3.0/24')] }, node)).toBe(
    expected,
  )
})

test('the tunnel’s programs do not bypass a qdisc', () => {
  const list = (host: Partial<FastPathHost>) =>
    listTunnelHooks({ ...HOST, ...host }).map(({ program }) => program)
  expect(list({})).toContain('from_uplink')
  expect(list({ uplinks: [{ index: 1, hasIngressQdisc: true }] })).not.toContain('from_uplink')
  expect(list({ directNodeIp: undefined })).toEqual(['after_kernel', 'from_vtep'])
  expect(list({ links: [{ ...VTEP, isUp: false }] })).toEqual([])
  expect(list({ shapedLinks: new Set([2]) })).toEqual([])
})

test('auto leaves the fast path off if the operator has chosen a dataplane without eBPF', async () => {
  for (const dataplane of ['nftables', 'ipvs'])
    expect(await findFastPathObstacle({ mode: 'auto', dataplane })).toContain(dataplane)
})

test('a network stores only its opt-out', () => {
  const roundTrip = (fastPath: unknown) => {
    const result = parseNetwork({ name: 'web', subnets: ['9.0.0.0/8/24'], fastPath })
    return result.kind === 'problems' ? result.problems : toNetworkJson(result.definition).fastPath
  }
  expect([false, true, 'no'].map(roundTrip)).toEqual([
    false,
    undefined,
    ['fastPath: expected true or false'],
  ])
})
