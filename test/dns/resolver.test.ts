/**
 * Parsing and generating resolv.conf. `test/system/systemd/resolvconf.test.ts` tests real hosts.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { DNS_DEFAULTS } from '../../src/dns/config.ts'
import { shouldSharePort } from '../../src/dns/resolver/listen-addresses.ts'
import {
  buildResolvConf,
  deriveUpstreamTimeoutMs,
  formatNameserver,
  getBackupPath,
  isResolvedProtected,
  parseResolvConf,
  readHostResolvers,
} from '../../src/dns/resolver/resolv-conf.ts'
import type { Ip } from '../../src/model/ip.ts'
import { testDirectory } from '../context.ts'

const SERVERS = ['198.51.100.1', '198.51.100.3'] as readonly string[] as readonly Ip[]

test('parses name servers in order and skips invalid lines', () => {
  const text = [
    '# nameserver 9.9.9.9',
    '; nameserver 9.9.9.8',
    'search example.org',
    'nameserver 10.0.0.2',
    '  nameserver\tfd00::2 # trailing',
    'nameserver 10.0.0.3:5353',
    'nameserver [fd00::3]:5353',
    'nameserver fe80::1%missing0',
    'nameserver fe80::1%7',
    'nameserver resolver.example.org',
    'nameserver',
    'options timeout:1',
  ].join('\n')
  expect(parseResolvConf(text).map(formatNameserver)).toEqual([
    '10.0.0.2:53',
    '[fd00::2]:53',
    '10.0.0.3:5353',
    '[fd00::3]:5353',
    '[fe80::1%7]:53',
  ])
})

test('the generated resolv.conf keeps search domains and options, and adds none', () => {
  const former = [
    'domain a.example',
    'search a.example b.example',
    'sortlist 10.0.0.0',
    'nameserver 10.0.0.2',
    'options ndots:2 trust-ad',
    'options attempts:5',
  ].join('\n')
  const pointed = buildResolvConf(former, SERVERS)
  expect(pointed.split('\n').slice(1)).toEqual([
    ...['domain a.example', 'search a.example b.example', 'sortlist 10.0.0.0'],
    ...['nameserver 198.51.100.1', 'nameserver 198.51.100.3'],
    ...['options ndots:2 trust-ad', 'options attempts:5', ''],
  ])
  expect(buildResolvConf(pointed, SERVERS)).toBe(pointed)
})

test('the host’s resolvers are the original ones and exclude navstar’s addresses', async () => {
  const path = join(testDirectory(), 'resolv.conf')
  const asked = async (...listen: readonly string[]) =>
    (await readHostResolvers({ listen, resolvConfPath: path })).servers.map(formatNameserver)
  expect(await asked()).toEqual([])
  writeFileSync(path, 'nameserver 10.0.0.2\nnameserver 198.51.100.2\nnameserver 10.0.0.2\n')
  expect(await asked()).toEqual(['10.0.0.2:53'])
  writeFileSync(getBackupPath(path), 'nameserver 10.0.0.3\n')
  expect(await asked()).toEqual(['10.0.0.2:53'])
  writeFileSync(path, buildResolvConf('', SERVERS))
  expect(await asked()).toEqual(['10.0.0.3:53'])

  writeFileSync(path, 'nameserver 127.0.0.1\nnameserver ::1\nnameserver 10.0.0.2\n')
  expect(await asked('127.0.0.1:53')).toEqual(['[::1]:53', '10.0.0.2:53'])
  expect(await asked('127.0.0.1:5353', '10.0.0.2:53')).toEqual(['127.0.0.1:53', '[::1]:53'])
})

test('the host’s resolvers are those that the C library uses, with its transport', async () => {
  const path = join(testDirectory(), 'resolv.conf')
  const servers = [1, 2, 3, 4].map((last) => `nameserver 10.0.0.${last}\n`)
  writeFileSync(path, `${servers.join('')}options rotate use-vc\n`)
  const found = await readHostResolvers({ listen: [], resolvConfPath: path })
  expect(found.servers.map(formatNameserver)).toEqual(['10.0.0.1:53', '10.0.0.2:53', '10.0.0.3:53'])
  expect(found.isTcpOnly).toBe(true)
})

test.for([
  ['', undefined],
  ['options timeout:5 attempts:2', undefined],
  ['options timeout:1 attempts:3', undefined],
  ['options timeout:x', undefined],
  ['options timeout:8', 15_500],
  ['options attempts:3', 14_500],
  ['options timeout:20 attempts:0\noptions timeout:7', 6500],
  ['options timeout:30 attempts:5', 29_500],
] as const)('derives the upstream timeout from %j', ([text, expected]) => {
  expect(deriveUpstreamTimeoutMs(text)).toBe(expected)
})

test('the stub listener of systemd-resolved stays the first name server', () => {
  const written = parseResolvConf(buildResolvConf('nameserver 127.0.0.53\n', SERVERS))
  expect(written.map(({ address }) => address)).toEqual(['127.0.0.53', ...SERVERS])
})

test.for([
  ['no server runs', undefined, 'listening', true],
  ['the server has the substitute port', '198.51.100.1:653', 'listening', true],
  ['the server answers on port 53', '198.51.100.1:53', 'listening', false],
  ['the host has just booted', '198.51.100.1:53', 'absent', true],
  ['another program has port 53', '198.51.100.1:53', 'failed', true],
] as const)('decides whether to leave port 53 free if %s', ([, address, state, isShared]) => {
  const running = address === undefined ? [] : [{ address, state }]
  expect(shouldSharePort(DNS_DEFAULTS.listen, running)).toBe(isShared)
  expect(shouldSharePort(['198.51.100.1:53'], running)).toBe(false)
})

test('search domains that the operator adds to the generated resolv.conf are kept', () => {
  const written = buildResolvConf('search a.example\n', SERVERS)
  expect(buildResolvConf('search b.example\n', SERVERS, written)).toContain('search b.example')
  const edited = buildResolvConf('search a.example\n', SERVERS, `${written}search c.example\n`)
  expect(edited).toContain('search a.example\nsearch c.example\n')
  expect(buildResolvConf('search a.example\n', SERVERS, edited)).toBe(edited)
})

test.for([
  ['#DNSOverTLS=yes\nDNSSEC=no\nDNS_OVER_TLS=\nDNSSEC_NTA=a.example', false],
  ['DNSOverTLS=opportunistic', true],
  ['DNS_OVER_TLS=yes', true],
  ['DNSSEC = allow-downgrade', true],
] as const)(
  'decides whether the settings %j forbid bypassing systemd-resolved',
  ([settings, isProtected]) => {
    expect(isResolvedProtected(settings)).toBe(isProtected)
  },
)
