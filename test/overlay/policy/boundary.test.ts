import { expect, test } from 'vitest'
import { type Cidr, cidrContains, parseCidr } from '../../../src/model/cidr.ts'
import { listClusterPrefixes } from '../../../src/overlay/policy/boundary-rules.ts'
import { ip } from '../../l4lb/records.ts'
import { blockOf, cidr, networkOf, peerOf } from '../cluster.ts'
import { factsWith } from './facts.ts'

const NETWORK = networkOf('one', ['9.1.0.0/16 24'])
const [LEASED, FREE, FAR] = ['9.1.1.5', '9.1.2.5', '9.1.200.5'] as const

test.for([
  ['route', '9.1.1.5/32', [LEASED, FREE, FAR]],
  ['route', '9.0.0.0/8', [LEASED, FREE, FAR]],
  ['route', '9.1.0.0/22', [LEASED, FAR]],
  ['server', '9.1.2.5/32', [LEASED, FAR]],
  ['server', '9.1.1.5/32', [LEASED, FREE, FAR]],
  ['uplink', '9.0.0.0/8', [LEASED]],
  ['bridge', '9.1.0.0/22', [FAR]],
  ['uplink', '9.1.2.0/24', [LEASED]],
] as const)('a host with the %s %s protects %j', ([kind, prefix, expected]) => {
  const rangesInUse = [{ name: kind, kind, cidr: parseCidr(prefix) as Cidr }]
  const facts = factsWith({ networks: [NETWORK], ownSubnets: [blockOf(NETWORK, 1)], rangesInUse })
  const prefixes = listClusterPrefixes(facts)
  const isProtected = (address: string) => prefixes.some((each) => cidrContains(each, ip(address)))
  expect([LEASED, FREE, FAR].filter(isProtected)).toEqual(expected)
})

test.for([
  ['server', '9.1.2.5/32', '9.1.2.5'],
  ['uplink', '9.1.2.0/25', '9.1.2.5'],
  ['route', '11.0.0.0/24', '11.0.0.1'],
] as const)('the %s %s exempts %s only without encryption', ([kind, prefix, address]) => {
  const facts = factsWith({
    networks: [NETWORK],
    peers: [peerOf(2, [NETWORK])],
    vipRanges: [cidr('11.0.0.0/8')],
    rangesInUse: [{ name: kind, kind, cidr: cidr(prefix) }],
  })
  const isProtected = (isEncrypted: boolean) =>
    listClusterPrefixes({ ...facts, isEncrypted }).some((each) => cidrContains(each, ip(address)))
  expect([false, true].map(isProtected)).toEqual([false, true])
})
