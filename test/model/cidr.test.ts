import { BlockList } from 'node:net'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import {
  addressBitsOf,
  aggregateCidrs,
  cidrContains,
  countAddresses,
  formatCidr,
  lastAddressOf,
  parseCidr,
} from '../../src/model/cidr.ts'
import { familyOf, ipToBigint } from '../../src/model/ip.ts'
import { anyIp } from './addresses.ts'

test.for([
  ['11.0.0.0/8', '11.0.0.0/8', '11.255.255.255'],
  ['11.1.2.3/8', '11.0.0.0/8', '11.255.255.255'],
  ['9.0.1.0/24', '9.0.1.0/24', '9.0.1.255'],
  ['1.2.3.4/32', '1.2.3.4/32', '1.2.3.4'],
  ['0.0.0.0/0', '0.0.0.0/0', '255.255.255.255'],
  ['fd01:c::/64', 'fd01:c::/64', 'fd01:c::ffff:ffff:ffff:ffff'],
  ['fd01:c::5/128', 'fd01:c::5/128', 'fd01:c::5'],
] as const)('parses %s as the prefix %s, which ends at %s', ([text, block, last]) => {
  const cidr = parseCidr(text)
  expect(cidr && [formatCidr(cidr), lastAddressOf(cidr)]).toEqual([block, last])
})

test.for([
  '11.0.0.0',
  '11.0.0.0/33',
  '::/129',
  '/8',
  '11.0.0.0/',
  '1.2.3.4/-1',
  'x/8',
  '1.2.3.4/ 8',
])('rejects %j', (text) => {
  expect(parseCidr(text)).toBeUndefined()
})

const anyBlock = fc
  .tuple(anyIp, fc.nat(128))
  .map(([ip, bits]) => parseCidr(`${ip}/${Math.min(bits, addressBitsOf(familyOf(ip)))}`))
  .filter((cidr) => cidr !== undefined)

test('a prefix round-trips through text and contains its first and last address', () => {
  fc.assert(
    fc.property(anyBlock, (cidr) => {
      expect(parseCidr(formatCidr(cidr))).toEqual(cidr)
      expect(cidrContains(cidr, cidr.base) && cidrContains(cidr, lastAddressOf(cidr))).toBe(true)
      const sizeBits = BigInt(addressBitsOf(familyOf(cidr.base)) - cidr.prefixLength)
      expect(ipToBigint(lastAddressOf(cidr)) - ipToBigint(cidr.base) + 1n).toBe(1n << sizeBits)
    }),
  )
})

test('containment agrees with Node.js', () => {
  fc.assert(
    fc.property(anyBlock, anyIp, (cidr, ip) => {
      const name = (address: typeof ip) => (familyOf(address) === 4 ? 'ipv4' : 'ipv6')
      const list = new BlockList()
      list.addSubnet(cidr.base, cidr.prefixLength, name(cidr.base))
      const isSameFamily = familyOf(ip) === familyOf(cidr.base)
      expect(cidrContains(cidr, ip)).toBe(isSameFamily && list.check(ip, name(ip)))
    }),
  )
})

test.for([
  ['0.0.0.0/0', 2n ** 32n],
  ['10.0.0.1/32', 1n],
  ['::/0', 2n ** 128n],
  ['fd00::1/128', 1n],
] as const)('counts the addresses of %s', ([text, count]) => {
  const prefix = parseCidr(text)
  expect(prefix && countAddresses(prefix)).toBe(count)
})

test.for([
  ['10.0.3.0/24 10.0.0.0/23 10.0.2.0/24', '10.0.0.0/22'],
  ['10.0.1.0/24 10.0.2.0/24', '10.0.1.0/24 10.0.2.0/24'],
  ['10.0.0.0/24 10.0.0.0/8 10.9.0.0/16', '10.0.0.0/8'],
  ['fd00::/8 0.0.0.0/8 fc00::/8 100::/8', '0.0.0.0/8 100::/8 fc00::/7'],
] as const)('aggregates %s to %s', ([texts, expected]) => {
  const prefixes = texts.split(' ').flatMap((text) => parseCidr(text) ?? [])
  expect(aggregateCidrs(prefixes).map(formatCidr).join(' ')).toBe(expected)
})
