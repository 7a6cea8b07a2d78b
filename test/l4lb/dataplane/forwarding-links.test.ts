import { describe, expect, it } from 'vitest'
import type { Link, LinkAddress } from '../../../src/kernel/routes.ts'
import { buildInterfaceBpfMapEntries } from '../../../src/l4lb/dataplane/ebpf/forwarding-links.ts'
import type { Ip } from '../../../src/model/ip.ts'

const MAC = '02:00:00:00:00:0'

function link(index: number, fields: Partial<Link> = {}): Link {
  const mac = `${MAC}${index}` as NonNullable<Link['mac']>
  return { index, name: `l${index}`, isUp: true, isLoopback: false, mtu: 1500, mac, ...fields }
}

function address(linkIndex: number, text: string, scope = 0): LinkAddress {
  return { linkIndex, address: text as Ip, prefixLength: text.includes(':') ? 64 : 24, scope }
}

describe('links of forwarded traffic', () => {
  it.each([
    { what: 'a network card', links: [link(1)], chosen: [1] },
    { what: 'no loopback', links: [link(1, { isLoopback: true })], chosen: [] },
    {
      what: 'the ports of a bridge, not the bridge',
      links: [link(1, { kind: 'bridge' }), link(2, { kind: 'veth', masterIndex: 1 })],
      chosen: [2],
    },
    {
      what: 'a bond, not its parts',
      links: [link(1, { kind: 'bond' }), link(2, { masterIndex: 1 })],
      chosen: [1],
    },
    {
      what: 'no link without Ethernet frames',
      links: [(({ mac: _, ...rest }) => rest)(link(1, { kind: 'wireguard' }))],
      chosen: [],
    },
  ])('are: $what', ({ links, chosen }) => {
    expect([...buildInterfaceBpfMapEntries({ links, addresses: [] }).keys()]).toEqual(chosen)
  })

  it('know what is sent to the host, and its addresses there', () => {
    const links = [link(1, { kind: 'bridge' }), link(2, { kind: 'veth', masterIndex: 1 }), link(3)]
    const addresses = [
      address(1, '10.0.0.1'),
      address(1, 'fe80::1', 253),
      address(1, 'fd00::1'),
      address(3, '192.0.2.1'),
    ]
    const found = buildInterfaceBpfMapEntries({ links, addresses })
    const hex = (index: number) => Buffer.from(found.get(index) ?? []).toString('hex')
    const [mapped, none] = ['00000000000000000000ffff', '0'.repeat(32)]
    // MAC, whether only guests are behind it, the link with the addresses, IPv4, IPv6.
    const guest = `0200000000010100${'01000000'}${mapped}0a000001${`fd${'0'.repeat(29)}1`}`
    expect(hex(2)).toBe(guest)
    expect(hex(3)).toBe(`0200000000030000${'03000000'}${mapped}c0000201${none}`)
  })
})
