import { describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { toHostOptions } from '../../src/config/addresses.ts'
import {
  addOptionsToFile,
  assertCompatibleOptions,
  chooseBlock,
  digestSharedOptions,
  divideBlock,
  formatOptions,
  removeOptionsFromFile,
  selectSharedOptions,
} from '../../src/config/cluster.ts'
import { composeConfig } from '../../src/config/config.ts'
import { findRangeConflicts, listOwnRanges } from '../../src/host/host.ts'
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  parseCidr,
  type RangeInUse,
} from '../../src/model/cidr.ts'

const cidr = (text: string) => parseCidr(text) as Cidr
const used = (kind: RangeInUse['kind'], text: string): RangeInUse => ({
  kind,
  name: kind,
  cidr: cidr(text),
})
const sourcesOf = (flags: Record<string, string>) => ({ environment: {}, flags })

describe('the addresses of a new cluster', () => {
  test.each([
    [
      [used('uplink', '10.0.0.0/24'), used('route', '0.0.0.0/0'), used('route', '0.0.0.0/1')],
      '10.72.0.0/13',
    ],
    [[used('server', '10.79.0.2/32')], '10.56.0.0/13'],
    [[used('route', '10.0.0.0/8'), used('bridge', '172.17.0.0/16')], '172.24.0.0/13'],
    [[used('route', '10.0.0.0/8'), used('route', '172.16.0.0/12')], '100.72.0.0/13'],
  ])('avoid those of the host, case %#', (inUse, block) => {
    expect(formatCidr(chooseBlock(inUse))).toBe(block)
  })

  test('may be chosen inside a wider route, but not on a subnet of the host', () => {
    const inUse = [used('route', '10.0.0.0/8'), used('uplink', '10.1.0.0/24')]
    expect(chooseBlock(inUse, cidr('10.2.0.0/16'))).toEqual(cidr('10.2.0.0/16'))
    expect(() => chooseBlock(inUse, cidr('10.1.0.0/16'))).toThrow('overlaps 10.1.0.0/24')
  })

  test.each(['10.0.0.0/8', '10.72.0.0/13', '192.168.224.0/19'])(
    'divide %s into valid ranges',
    (block) => {
      const options = { ...divideBlock(cidr(block), 'navstar'), 'overlay-store': '/store' }
      const config = composeConfig(sourcesOf(options))
      const ranges = listOwnRanges(toHostOptions(config)).filter(({ kind }) => kind !== 'dns')
      expect(ranges).toHaveLength(5)
      for (const range of ranges) {
        const others = ranges
          .filter((each) => each !== range)
          .map((each) => used('uplink', formatCidr(each.cidr)))
        expect(findRangeConflicts([range], others)).toEqual([])
        expect([cidr(block), cidr('fd00::/8')].some((each) => cidrsOverlap(each, range.cidr))).toBe(
          true,
        )
      }
    },
  )
})

describe('the options of a cluster', () => {
  const options = {
    'cluster-id': '1234',
    'gossip-seed': 'fd00::1,a.example:7',
    networks: '[{"name":"n"}]',
  }
  const values = {
    'cluster-id': '1234',
    'gossip-seed': ['fd00::1', 'a.example:7'],
    networks: [{ name: 'n' }],
  }

  test.each(['', '# mine', '# mine\nzone: a # rack', '{"zone": "a"}', '---\n  zone: a\n...\n'])(
    'are added to the file %j, which keeps its content',
    async (text) => {
      const result = await addOptionsToFile(text, options)
      expect(parse(result)).toEqual({ ...parse(text), ...values })
      for (const comment of text.match(/#.*/g) ?? []) expect(result).toContain(comment)
    },
  )

  test('are shown without secrets', async () => {
    const store = { 'overlay-store': 'zk://user:hunter2@a:2181/navstar' }
    expect(await formatOptions(store)).toContain('hunter2')
    expect(await formatOptions(store, true)).not.toContain('hunter2')
  })

  test('never make a joining host run a program', () => {
    expect(selectSharedOptions({ 'ip-detect': '/tmp/x', 'vip-range': '10.1.0.0/16' })).toEqual({
      'vip-range': '10.1.0.0/16',
    })
  })

  test('must agree with those of a joining host', () => {
    const local = sourcesOf({ 'vip-range': '10.1.0.0/16', 'gossip-seed': '10.0.0.9' })
    assertCompatibleOptions(local, { 'vip-range': '10.1.0.0/16', 'gossip-seed': '10.0.0.1' })
    expect(() => assertCompatibleOptions(local, { 'vip-range': '10.2.0.0/16' })).toThrow(
      'vip-range is 10.1.0.0/16',
    )
    expect(() => assertCompatibleOptions(local, {})).toThrow('the cluster has 11.0.0.0/8')
  })
})

test.each(['internal', 'a.local', 'x.thisdcos.directory', 'a_b.example', 'a..b'])(
  'dns-domain refuses %s',
  (domain) => {
    expect(() => composeConfig(sourcesOf({ 'dns-domain': domain }))).toThrow('dns-domain')
  },
)

describe('the digests of the shared options', () => {
  test.for([
    ['dns-domain', 'a.internal', 'b.internal'],
    ['dns-cname', 'a.thisdcos.directory=b.mesos', 'a.thisdcos.directory=c.mesos'],
    ['vip-range', '10.1.0.0/16', '10.2.0.0/16'],
    ['vip-allow', '10.1.0.0/16', '10.2.0.0/16'],
    ['vtep-range', '10.1.0.0/20,fd01::/64', '10.2.0.0/20,fd01::/64'],
    ['project-range', '10.8.0.0/13', '10.16.0.0/13'],
    ['overlay-lease-hours', '1', '2'],
    ['catalog-labels', 'traefik.', 'prometheus.'],
  ] as const)('tell two values of %s apart', ([name, one, other]) => {
    const [first, second] = [one, other].map((text) => digestSharedOptions({ [name]: text }))
    expect(first).toMatch(new RegExp(`^${name}=[\\w-]{6}$`))
    expect(first).not.toBe(second)
  })

  test('ignore spelling, order, defaults and the options that may differ', () => {
    const mayDiffer = { 'gossip-seed': '10.0.0.1', 'overlay-store': 'zk://me:secret@a:2181/x' }
    expect(
      digestSharedOptions({
        ...mayDiffer,
        'vip-range': 'fd01:0::/64,10.1.0.0/16',
        'dns-domain': 'Prod.Internal',
        'overlay-lease-hours': '24',
      }),
    ).toBe(
      digestSharedOptions({ 'dns-domain': 'prod.internal', 'vip-range': '10.1.0.0/16,fd01::/64' }),
    )
  })
})

test.for([
  ['# mine\nzone: a # rack\n', { zone: 'a' }],
  ['# mine\n', null],
] as const)('removing added options from %j keeps the rest', async ([before, values]) => {
  const joined = await addOptionsToFile(before, { 'cluster-id': 'blue', ip: '10.0.0.1' })
  const left = await removeOptionsFromFile(joined, ['cluster-id', 'ip'])
  expect(left.trim()).toBe(before.trim())
  expect(parse(`${left}ip: 10.0.0.2\n`)).toEqual({ ...values, ip: '10.0.0.2' })
})
