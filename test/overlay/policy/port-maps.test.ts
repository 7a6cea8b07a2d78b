import { expect, test } from 'vitest'
import type { PortMapping } from '../../../src/model/attachment.ts'
import type { Port } from '../../../src/model/port.ts'
import { expandMappings } from '../../../src/overlay/policy/model.ts'
import { restoreWildcardMappings } from '../../../src/overlay/recovery.ts'
import { ip } from '../../l4lb/records.ts'
import { attachment } from './facts.ts'

const HOST = ['10.0.0.1', '127.0.0.1', 'fd00::1'].map(ip)

function mapping(hostIp?: string): PortMapping {
  const ports = { hostPort: 8080 as Port, containerPort: 80 as Port }
  return { protocol: 'tcp', ...ports, ...(hostIp !== undefined && { hostIp: ip(hostIp) }) }
}

test.each([
  ['on all addresses of the container’s IP families', undefined, ['10.0.0.1', '127.0.0.1']],
  ['on all addresses for 0.0.0.0', '0.0.0.0', ['10.0.0.1', '127.0.0.1']],
  ['on the requested address only', '10.0.0.1', ['10.0.0.1']],
  ['nowhere if the container lacks that IP family', 'fd00::1', []],
])('a port is mapped %s', (...row) => {
  const [, hostIp, expected] = row
  const { maps } = expandMappings([attachment('a', '9.1.1.2', [mapping(hostIp)])], HOST)
  expect(maps.map(({ host }) => host.address)).toEqual(expected)
})

test('gives a contested host port to the first container and reports the second', () => {
  const [first, second] = ['9.1.1.2', '9.1.1.3'].map((address) =>
    attachment(address, address, [mapping()]),
  )
  const { maps, problems } = expandMappings(
    [first, second].flatMap((each) => each ?? []),
    HOST,
  )
  expect(new Set(maps.map(({ container }) => container.address))).toEqual(new Set(['9.1.1.2']))
  expect(problems.map(({ code }) => code)).toEqual(['PORT_TAKEN'])
})

test('a mapping on all addresses does not take over a port that is mapped on one', () => {
  const containers = [
    attachment('a', '9.1.1.2', [mapping('127.0.0.1')]),
    attachment('b', '9.1.1.3', [mapping()]),
  ]
  expect(expandMappings(containers, HOST).maps).toMatchObject([
    { container: { address: '9.1.1.2' } },
  ])
})

test.each([
  ['all addresses if it was on all of them', ['10.0.0.1', '127.0.0.1', '9.1.1.1'], true],
  ['its one address', ['10.0.0.1'], false],
  ['the gateway address alone', ['9.1.1.1'], false],
  ['its two addresses', ['10.0.0.1', '127.0.0.1'], false],
  ['the gateway and one other address', ['10.0.0.1', '9.1.1.1'], false],
])('a port mapping that is recovered from the kernel applies to %s', (...row) => {
  const [, addresses, isWildcard] = row
  const found = addresses.map(mapping)
  const attached = [{ address: ip('9.1.1.2'), prefixLength: 24, gateway: ip('9.1.1.1') }]
  expect(restoreWildcardMappings(found, attached)).toEqual(isWildcard ? [mapping()] : found)
})
