import { expect, test } from 'vitest'
import { addressToHex, ifnameToHex } from '../../../src/kernel/nftables-sets.ts'
import { buildReturnPathElements, findVipSource } from '../../../src/l4lb/dataplane/return-path.ts'
import { hostLinks } from '../../kernel/links.ts'
import { ip } from '../records.ts'

const NODE_IP = ip('10.98.0.1')

const LINKS = hostLinks(
  { name: 'lo', isLoopback: true },
  { name: 'eth0' },
  { name: 'wg0', kind: 'wireguard' },
  { name: 'docker0', kind: 'bridge' },
  { name: 'veth1', kind: 'veth', masterIndex: 4 },
  { name: 'm-dcos', kind: 'bridge', alias: 'navstar' },
  { name: 'eth1', masterIndex: 6 },
  { name: 'vtep1024', kind: 'vxlan' },
)

const ELEMENTS = buildReturnPathElements({
  links: LINKS,
  addresses: [{ linkIndex: 1, address: NODE_IP, prefixLength: 32, scope: 0 }],
  routes: [
    {
      destination: '10.98.0.0/16',
      linkIndex: 2,
      preferredSource: NODE_IP,
      table: 254,
      protocol: 186,
      scope: 0,
      type: 1,
    },
  ],
  nodeIp: NODE_IP,
})

function listLinksIn(set: string): readonly string[] {
  return LINKS.filter(({ name }) => ELEMENTS.get(set)?.has(ifnameToHex(name))).map(
    ({ name }) => name,
  )
}

test('container bridges are internal, even an overlay bridge with a NIC', () => {
  expect(listLinksIn('internal')).toEqual(['lo', 'docker0', 'veth1', 'm-dcos'])
})

test('veths count as routed by other nodes, and bridges do not', () => {
  expect(listLinksIn('routed')).toEqual(['veth1'])
})

test('a node IP on lo is the source on the links whose routes name it', () => {
  expect(ELEMENTS.get('snat4')).toEqual(new Map([[ifnameToHex('eth0'), addressToHex(NODE_IP)]]))
})

test('the VTEP is the source for IPv6 VIPs only if an overlay network has IPv6', () => {
  const vtep = { linkIndex: 8, address: ip('fd01:a::1'), prefixLength: 64, scope: 0 }
  const gateway = { ...vtep, linkIndex: 6, address: ip('fd01:b::1') }
  const find = (...addresses: (typeof vtep)[]) =>
    findVipSource(6, { links: LINKS, addresses, routes: [], nodeIp: NODE_IP })?.address
  expect([find(vtep), find(vtep, gateway)]).toEqual([undefined, vtep.address])
})
