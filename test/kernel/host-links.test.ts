import { expect, test } from 'vitest'
import { buildUplinkElements, type HostLink } from '../../src/kernel/host-links.ts'
import { ifnameToHex } from '../../src/kernel/nftables-sets.ts'
import { hostLinks, type LinkSpec } from './links.ts'

const NODE = '10.0.0.1/24'
const OTHER = '10.1.0.1/24'
const NIC = { name: 'enp1s0' }
const veth = (name: string, address?: string) => ({ name, kind: 'veth', address })
const GUESTS = [veth('veth1a2b'), { name: 'vnet0', kind: 'tun' }]

function bridge(name: string, address: string, ...ports: readonly LinkSpec[]): LinkSpec {
  return { name, kind: 'bridge', address, ports }
}

const CASES: readonly (readonly [string, HostLink['role'], LinkSpec])[] = [
  ['a second NIC', 'uplink', { ...NIC, address: OTHER }],
  ['a bond', 'uplink', { name: 'bond0', kind: 'bond', ports: [veth('near')] }],
  ['a VLAN', 'uplink', { name: 'bond0.7', kind: 'vlan' }],
  ['br-lan with a NIC', 'uplink', bridge('br-lan', OTHER, NIC)],
  ['m-lan with a NIC', 'uplink', bridge('m-lan', OTHER, NIC)],
  ['docker0 with a NIC', 'uplink', bridge('docker0', OTHER, NIC)],
  ['vmbr0 with a bond', 'uplink', bridge('vmbr0', OTHER, { name: 'b', kind: 'bond' }, ...GUESTS)],
  ['a bridge with a tunnel', 'uplink', bridge('br0', OTHER, { name: 'gre1', kind: 'gretap' })],
  ['a bridge to ZeroTier', 'uplink', bridge('br0', OTHER, { name: 'ztks5abcde', kind: 'tun' })],
  ['a bridge with the veth eth1', 'uplink', bridge('br-lan', OTHER, veth('eth1'))],
  ['a bridge with the node’s IP', 'uplink', bridge('br-lan', NODE, veth('wire'))],
  ['a bridge with the default route', 'uplink', { ...bridge('br0', OTHER), isDefault: true }],
  ['a veth with the default route', 'uplink', { ...veth('wire'), isDefault: true }],
  ['a veth with the node’s /32', 'uplink', veth('wire', '10.0.0.1/32')],
  ['a veth with a subnet', 'uplink', veth('private', OTHER)],
  ['a veth with an IPv6 subnet', 'uplink', veth('private', 'fd00::1/64')],
  ['the veth eth1 with a /32', 'uplink', veth('eth1', '10.1.0.1/32')],
  ['WireGuard', 'tunnel', { name: 'wg0', kind: 'wireguard', address: NODE, isDefault: true }],
  ['Tailscale', 'tunnel', { name: 'tailscale0', kind: 'tun', address: '100.64.0.1/32' }],
  ['a link of an unknown kind', 'tunnel', { name: 'docker1', kind: 'future' }],
  ['virbr0', 'container', bridge('virbr0', OTHER, ...GUESTS, { name: 'nic', kind: 'dummy' })],
  ['docker0 with the node’s IP', 'container', bridge('docker0', NODE, ...GUESTS)],
  ['a renamed Docker bridge', 'container', bridge('shop', OTHER, veth('veth1a2b'))],
  ['a bridge without ports', 'container', bridge('shop', OTHER)],
  ['a routed veth', 'container', veth('cali1a2b', 'fe80::1/64')],
  ['a veth of CNI’s ptp plugin', 'container', veth('veth1a2b', '10.1.0.1/32')],
  ['a veth of systemd-nspawn', 'container', veth('ve-web', OTHER)],
  ['a bridge of DC/OS', 'overlay', bridge('d-dcos', OTHER, veth('veth1a2b'))],
  ['the VTEP', 'overlay', { name: 'vtep1024', kind: 'vxlan' }],
  ['loopback with the node’s IP', 'other', { name: 'lo', isLoopback: true, address: NODE }],
  ['a dummy link', 'other', { name: 'spartan', kind: 'dummy' }],
]

test.for(CASES)('%s has the role %s', ([, role, spec]) => {
  const links = hostLinks(spec)
  expect(links[0]?.role).toBe(role)
  // A frame to a link-local MAC address arrives on the port instead of its bridge.
  const untrusted = links.filter(({ kind = '' }) => role === 'uplink' && /bridge|veth/.test(kind))
  expect([...buildUplinkElements(links).keys()]).toEqual(
    untrusted.map(({ name }) => ifnameToHex(name)),
  )
})

test('an overlay bridge with a NIC keeps its role, but is not trusted', () => {
  const links = hostLinks({ ...bridge('m-web', OTHER, NIC), alias: 'navstar' })
  expect(links[0]?.role).toBe('overlay')
  expect([...buildUplinkElements(links).keys()]).toEqual([ifnameToHex('m-web')])
})
