import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { describe, expect, onTestFinished, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { ALL_OPTIONS } from '../../../src/config/options.ts'
import type { L4lbOptions } from '../../../src/l4lb/config.ts'
import { AddressPolicy, type ReservedRanges } from '../../../src/l4lb/vips/address-policy.ts'
import {
  cidrContains,
  isHostDependentAddress,
  NON_UNICAST_RANGES,
  parseCidr,
} from '../../../src/model/cidr.ts'
import { type Ip, ipFromBigint } from '../../../src/model/ip.ts'
import { ip, port } from '../records.ts'

function cidrs(...texts: readonly string[]) {
  return texts.flatMap((text) => parseCidr(text) ?? [])
}

function takenBy(ranges: Readonly<Record<string, string>>): ReservedRanges {
  const taken: ReservedRanges = new Table()
  const rows = Object.entries(ranges).flatMap(([text, name]) =>
    cidrs(text).map((cidr) => [text, { name, cidr }] as const),
  )
  taken.replace(new Map(rows))
  return taken
}

const TAKEN = { '10.0.0.8/32': 'node 10.0.0.8', '9.0.0.0/8': 'container network dcos' }

describe('a literal VIP', () => {
  test.each([
    ['0.0.0.0', 'unspecified'],
    ['127.0.0.1', 'loopback'],
    ['169.254.169.254', 'link-local'],
    ['224.0.0.1', 'multicast'],
    ['255.255.255.255', 'reserved'],
    ['::', 'loopback'],
    ['::1', 'loopback'],
    ['fe80::1', 'link-local'],
    ['ff02::1', 'multicast'],
    ['10.0.0.8', 'node 10.0.0.8'],
    ['9.1.2.3', 'container network dcos'],
    ['1.2.3.4', '--vip-allow 1.2.3.4/32'],
    ['2606:4700::1111', '--vip-allow 2606:4700::1111/128'],
  ])('may not use %s: %s', (address, reason) => {
    const everything = cidrs('9.0.0.0/8', '10.0.0.0/8', '127.0.0.0/8')
    for (const allowed of [[], reason.startsWith('--') ? [] : everything]) {
      const rules = new AddressPolicy({ ranges: cidrs('11.0.0.0/8'), allowed }, takenBy(TAKEN))
      expect(rules.refusalOf(ip(address))).toContain(reason)
    }
  })

  test('may use other private addresses, the VIP range and allowed ranges', () => {
    const [ranges, allowed] = [cidrs('11.0.0.0/8'), cidrs('1.2.3.0/24')]
    const rules = new AddressPolicy({ ranges, allowed }, takenBy(TAKEN))
    for (const address of ['10.0.0.9', '192.168.1.1', 'fd00::5', '11.0.0.5', '1.2.3.4'])
      expect(rules.refusalOf(ip(address)), address).toBeUndefined()
  })

  test('may use only the listed private ranges once the operator lists any', () => {
    const rules = new AddressPolicy({ ranges: [], allowed: cidrs('10.1.0.0/16') }, takenBy({}))
    expect(rules.refusalOf(ip('10.1.2.3'))).toBeUndefined()
    expect(rules.refusalOf(ip('10.2.0.1'))).toContain('--vip-allow')
    expect(rules.refusalOf(ip('fd00::5')), 'of the other family nothing was said').toBeUndefined()
  })
})

test('a change of the reserved ranges identifies the addresses that it may affect', () => {
  const taken = takenBy({})
  const rules = new AddressPolicy({ ranges: [], allowed: [] }, taken)
  const concerned: string[][] = []
  const all = ['10.0.0.8', '10.0.0.9', '9.1.2.3'].map(ip)
  rules.onChange((isConcerned) => concerned.push(all.filter(isConcerned)))
  taken.update(takenBy({ '10.0.0.8/32': 'a node' }).snapshot.rows)
  taken.update(takenBy({ '9.0.0.0/8': 'a network' }).snapshot.rows)
  taken.update([['10.0.0.8/32', undefined]])
  expect(concerned).toEqual([['10.0.0.8'], all, ['10.0.0.8']])
  expect(rules.refusalOf(ip('9.1.2.3'))).toContain('a network')
})

describe('with the subnets of the host', () => {
  const rows = [
    ['10.9.0.0/24', 'the subnet of eth0', 'link'],
    ['10.8.0.0/24', 'the subnet of eth1', 'uplink'],
    ['fd09::/64', 'the subnet of eth1', 'uplink'],
    ['10.7.0.0/24', 'the subnet of virbr0', 'link'],
    ['10.7.0.53/32', 'a resolver', undefined],
    ['10.5.0.1/32', 'a Mesos master', undefined],
  ] as const
  const taken: ReservedRanges = new Table()
  taken.update(
    rows.flatMap(([text, name, use]) =>
      cidrs(text).map((cidr) => [text, { name, cidr, ...(use && { use }) }] as const),
    ),
  )
  const nodeIp = ip('10.9.0.5')
  const strict = new AddressPolicy({ ranges: [], allowed: [] }, taken)
  const lenient = new AddressPolicy(
    { ranges: [], allowed: cidrs('10.0.0.0/8', 'fd09::/64') },
    taken,
  )

  test.each(['', '1.2.3.0/24', '10.1.0.0/16', 'fd01::/64', 'default-ipv4,10.3.0.0/16'])(
    'a pasted hint allows its address and no other, starting from vip-allow=%s',
    (text) => {
      const open = (list: string) => {
        const allowed = ALL_OPTIONS.find(({ name }) => name === 'vip-allow')?.parse(list)
        return new AddressPolicy({ ranges: [], allowed: allowed as L4lbOptions['allowed'] }, taken)
      }
      const all = '10.9.0.9 10.9.0.10 10.1.2.3 192.168.1.1 1.2.3.4 8.8.4.4 fd09::9 fd00::5 fd01::1'
      const listRefused = (policy: AddressPolicy) =>
        all
          .split(' ')
          .map(ip)
          .filter((each) => policy.refusalOf(each))
      const refused = listRefused(open(text))
      for (const address of refused) {
        const hint = open(text).refusalOf(address) ?? ''
        const [, list = ''] = /--vip-allow ([^\s)]+)/.exec(hint) ?? []
        expect(listRefused(open(list))).toEqual(refused.filter((each) => each !== address))
        expect(hint).toContain(`vip-allow: [${list.replaceAll(',', ', ')}] in config.yaml`)
      }
    },
  )

  test.each(['10.9.0.9', '10.8.0.9', 'fd09::9'])(
    'a tenant may name %s only if it is allowed',
    (text) => {
      const address = ip(text)
      expect(strict.refusalOf(address)).toContain('--vip-allow')
      expect(strict.backendRefusalOf(address, nodeIp)).toContain('--vip-allow')
      expect(lenient.refusalOf(address)).toBeUndefined()
      expect(lenient.backendRefusalOf(address, nodeIp)).toBeUndefined()
    },
  )

  test.each([
    '127.0.0.1',
    '0.0.0.0',
    '::1',
    'fe80::1',
    '169.254.169.254',
    '100.100.100.200',
    'fd00:ec2::254',
    '10.5.0.1',
  ])('no backend may have the address %s', (text) =>
    expect(lenient.backendRefusalOf(ip(text), nodeIp)).toBeDefined(),
  )

  test.each(['10.9.0.5', '10.7.0.9', '10.7.0.53', '10.50.0.1', '2001:db8::1', 'fe8::1'])(
    'a backend may have the address %s',
    (text) => expect(strict.backendRefusalOf(ip(text), nodeIp)).toBeUndefined(),
  )
})

test.each([
  ['9.0.0.0/8', 24, '9.0.7.1', '9.0.7.2'],
  ['fd01:b::/64', 80, 'fd01:b:0:0:7::1', 'fd01:b:0:0:7::101'],
])(
  'a backend in %s cannot be another node’s gateway',
  (range, nodePrefixLength, gateway, container) => {
    const taken: ReservedRanges = new Table()
    const network = { name: 'network dcos', use: 'containers', nodePrefixLength } as const
    taken.update(cidrs(range).map((cidr) => [range, { ...network, cidr }]))
    const policy = new AddressPolicy({ ranges: [], allowed: [] }, taken)
    expect(policy.backendRefusalOf(ip(gateway), ip('10.9.0.5'))).toContain(
      'gateway of another node',
    )
    expect(policy.backendRefusalOf(ip(container), ip('10.9.0.5'))).toBeUndefined()
  },
)

test('the fast test for unusable backend addresses agrees with the table of ranges', () => {
  const prefixes = Array.from({ length: 65_536 }, (_, prefix) => BigInt(prefix))
  const addresses = prefixes.flatMap((prefix) => [
    ipFromBigint((prefix << 16n) | 1n, 4),
    ipFromBigint((prefix << 112n) | 1n, 6),
  ])
  const isListed = (address: Ip) =>
    NON_UNICAST_RANGES.some(({ cidr }) => cidrContains(cidr, address))
  expect(
    addresses.filter((address) => isHostDependentAddress(address) !== isListed(address)),
  ).toEqual([])
})

describe('a port mapping', () => {
  const policy = new AddressPolicy(
    { ranges: [], allowed: [], ownPorts: { tcp: [1], udp: [] } },
    takenBy(TAKEN),
  )
  const check = (hostPort: number, hostIp = '0.0.0.0') =>
    policy.portMappingRefusalOf({
      protocol: 'tcp',
      hostPort: port(hostPort),
      containerPort: port(80),
      hostIp: ip(hostIp),
    })

  async function listen(host: string): Promise<number> {
    const server = createServer().listen(0, host)
    onTestFinished(() => void server.close())
    await once(server, 'listening')
    return (server.address() as AddressInfo).port
  }

  test('takes neither a port of navstar nor the address of another machine', async () => {
    expect(await check(1)).toBe('navstar uses that port')
    expect(await check(2, '10.0.0.8')).toContain('it belongs to node 10.0.0.8')
    expect([await check(2), await check(2, '127.0.0.1')]).toEqual([undefined, undefined])
  })

  test('takes no address and port on which a process listens', async () => {
    const [specific, wildcard] = [await listen('127.0.0.1'), await listen('0.0.0.0')]
    expect(await check(specific)).toContain('listens on it')
    expect(await check(specific, '127.0.0.1')).toContain('listens on it')
    expect(await check(wildcard, '127.0.0.1')).toContain('listens on it')
    expect(await check(specific, '10.9.9.9')).toBeUndefined()
  })
})
