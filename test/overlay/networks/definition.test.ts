import { describe, expect, test } from 'vitest'
import { parseCidr } from '../../../src/model/cidr.ts'
import { parseNetwork } from '../../../src/overlay/config.ts'
import { findOverlaps } from '../../../src/overlay/networks/registry.ts'

const NET = { name: 'web', subnets: ['10.7.0.0/16/24'] }

describe('a definition', () => {
  test('sorts its ranges by IP family and clears host bits', () => {
    const json = { name: 'a.b-c_1', subnets: ['FD07::1/64/80', '10.7.3.1/16/24'], isolated: false }
    expect(parseNetwork(json)).toEqual({
      kind: 'definition',
      definition: {
        name: 'a.b-c_1',
        ranges: [
          { cidr: { base: '10.7.0.0', prefixLength: 16 }, blockLength: 24 },
          { cidr: { base: 'fd07::', prefixLength: 64 }, blockLength: 80 },
        ],
      },
    })
  })

  test.each([
    [null, 'expected an object'],
    [['web'], 'expected an object'],
    [{ subnets: NET.subnets }, 'name: expected'],
    [{ ...NET, name: 'n'.repeat(129) }, 'name: expected'],
    [{ ...NET, name: 'host' }, 'name: expected'],
    [{ name: 'web' }, 'subnets: expected a list'],
    [{ ...NET, subnets: [] }, 'subnets: expected a list'],
    [{ ...NET, subnets: ['10.7.0.0/16'] }, "'10.7.0.0/16' is no CIDR/SUBNETLENGTH"],
    [{ ...NET, subnets: ['10.7.0.0/16/'] }, 'is no CIDR/SUBNETLENGTH'],
    [{ ...NET, subnets: [7] }, "'7' is no CIDR/SUBNETLENGTH"],
    [{ ...NET, subnets: ['10.7.0.0/16/8'] }, 'has per-node subnets of /8: expected /16 to /30'],
    [{ ...NET, subnets: ['10.7.0.0/16/31'] }, 'has per-node subnets of /31'],
    [{ ...NET, subnets: ['fd07::/64/127'] }, 'expected /64 to /126'],
    [{ ...NET, subnets: ['10.7.0.0/16/24', '10.8.0.0/16/24'] }, 'at most one per family'],
    [{ ...NET, mtu: 1279 }, 'mtu: expected'],
    [{ ...NET, mtu: '1400' }, 'mtu: expected'],
    [{ ...NET, isolated: 'yes' }, 'isolated: expected true or false'],
    [{ ...NET, allow: 'db' }, 'allow: expected a list'],
    [{ ...NET, allow: ['no name'] }, 'allow: expected a list'],
    [{ ...NET, allow: ['web'] }, 'allow: names the network itself'],
    [{ ...NET, vlan: 7 }, "unknown field 'vlan'"],
  ])('%j is rejected', (json, problem) => {
    const { problems } = parseNetwork(json) as { readonly problems: readonly string[] }
    expect(problems).toEqual([expect.stringContaining(problem)])
  })

  test('reports all errors at once', () => {
    const json = { name: '-', subnets: ['x', '10.7.0.0/16/8'], mtu: 0, isolated: 1, a: 1 }
    expect(parseNetwork(json)).toMatchObject({
      problems: { length: 6 },
    })
  })
})

describe('a network’s overlaps', () => {
  const networks = ['9.0.0.0/8/24', 'fd01:b::/64/80'].flatMap((text, index) => {
    const parsed = parseNetwork({ name: `n${index}`, subnets: [text] })
    return parsed.kind === 'definition' ? [parsed.definition] : []
  })
  const reserved = ['11.0.0.0/8', '44.128.0.0/20'].flatMap((text) => {
    const cidr = parseCidr(text)
    return cidr === undefined ? [] : [{ name: 'the VIP range', cidr }]
  })

  test.each([
    ['9.4.0.0/16/24', ['network n0, 9.0.0.0/8']],
    ['8.0.0.0/7/24', ['network n0, 9.0.0.0/8']],
    ['10.0.0.0/7/24', ['the VIP range, 11.0.0.0/8']],
    ['fd01:b::/32/80', ['network n1, fd01:b::/64']],
    ['127.1.0.0/16/24', ['loopback, 127.0.0.0/8']],
    ['169.254.0.0/16/24', ['link-local addresses, 169.254.0.0/16']],
    ['fe80::/64/80', ['link-local addresses, fe80::/10']],
    ['239.0.0.0/8/24', ['multicast addresses, 224.0.0.0/4']],
    ['10.0.0.0/8/24', []],
    ['fd07::/64/80', []],
  ])('%s', (subnet, others) => {
    const parsed = parseNetwork({ name: 'new', subnets: [subnet] })
    if (parsed.kind === 'problems') throw new Error(parsed.problems.join())
    expect(findOverlaps(parsed.definition, networks, reserved)).toEqual(
      others.map((other) => `subnet ${subnet} of network new overlaps with ${other}`),
    )
  })

  test('exclude the network of the same name', () => {
    const [first] = networks
    if (first === undefined) throw new Error('no network')
    expect(findOverlaps(first, networks, [])).toEqual([])
  })
})
