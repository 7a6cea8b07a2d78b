import { describe, expect, test } from 'vitest'
import { formatCidr, parseCidr } from '../../src/model/cidr.ts'
import { deriveVtepMac, parseMac } from '../../src/model/mac.ts'
import type { NetworkRange } from '../../src/model/network.ts'
import { countSubnets, subnetCidrsOf } from '../../src/model/network.ts'
import { parseNodeId } from '../../src/model/node.ts'

const DUAL = { ranges: [rangeOf('9.0.0.0/8', 24), rangeOf('fd01:b::/64', 80)] }

describe('the subnets of a network', () => {
  test('have the same index in both families', () => {
    expect(subnetCidrsOf(DUAL, 5).map(formatCidr)).toEqual(['9.0.5.0/24', 'fd01:b:0:0:5::/80'])
    expect(subnetCidrsOf(DUAL, 65_535).map(formatCidr)).toEqual([
      '9.255.255.0/24',
      'fd01:b:0:0:ffff::/80',
    ])
  })

  test('are limited in number by the smaller range', () => {
    expect(countSubnets(DUAL)).toBe(65_536)
    expect(countSubnets({ ranges: [rangeOf('10.1.0.0/16', 24), rangeOf('fd01:b::/64', 80)] })).toBe(
      256,
    )
  })
})

test('a node’s MAC is locally administered, unicast and derived from its id', () => {
  const node = parseNodeId('ff0123456789abcdef0123456789abcd')
  const mac = node && deriveVtepMac(node)
  expect(mac).toBe('fe:01:23:45:67:89')
  expect(parseMac(mac ?? '')).toBe(mac)
})

function rangeOf(text: string, blockLength: number): NetworkRange {
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new Error(text)
  return { cidr, blockLength }
}
