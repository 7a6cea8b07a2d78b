import { expect, test } from 'vitest'
import { buildUplinkElements } from '../../../src/kernel/container-links.ts'
import { interfaceNameToHex } from '../../../src/kernel/nftables-expr.ts'
import type { Link } from '../../../src/kernel/routes.ts'
import { ip } from '../../l4lb/records.ts'

const LINKS: readonly Link[] = [
  { name: 'lan', kind: 'bridge' },
  { name: 'nic', masterIndex: 0 },
  { name: 'docker0', kind: 'bridge' },
  { name: 'container', kind: 'veth', masterIndex: 2 },
  { name: 'vm', kind: 'tun', masterIndex: 2 },
  { name: 'eth0', kind: 'veth' },
].map((link, index) => ({ ...link, index, isUp: true, isLoopback: false, mtu: 1500 }))

test.for([
  { title: 'a bridge with a NIC is an uplink', nodeLink: 0, routes: [], uplinks: ['lan'] },
  {
    title: 'a link with a default route is an uplink',
    nodeLink: 0,
    routes: [5],
    uplinks: ['lan', 'eth0'],
  },
  {
    title: 'a veth with the node’s IP is an uplink',
    nodeLink: 5,
    routes: [],
    uplinks: ['lan', 'eth0'],
  },
  {
    title: 'a bridge of containers is no uplink, even with the node’s IP',
    nodeLink: 2,
    routes: [],
    uplinks: ['lan'],
  },
])('$title', ({ nodeLink, routes, uplinks }) => {
  const addresses = [{ linkIndex: nodeLink, address: ip('10.0.0.1'), prefixLength: 24, scope: 0 }]
  const elements = buildUplinkElements(
    { links: LINKS, addresses, defaultRouteLinks: routes },
    ip('10.0.0.1'),
  )
  expect([...elements.keys()]).toEqual(uplinks.map(interfaceNameToHex))
})
