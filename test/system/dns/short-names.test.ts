import { createSocket } from 'node:dgram'
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { decode, encode, RECURSION_AVAILABLE } from 'dns-packet'
import { expect, onTestFinished, test } from 'vitest'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import { buildCnameRecords } from '../../../src/dns/zones/records.ts'
import { buildZones } from '../../../src/dns/zones/zones.ts'
import { entriesOf, startNode, ZONE } from './running-node.ts'

const DOMAIN = 'navstar.internal'
const [VIP, OUTSIDE] = ['10.76.0.1', '192.0.2.7']
const LABELS = ['db', 'app', 'nas', 'wiki', 'six', 'localhost']
const NXDOMAIN = 3

/** `app` is a top-level domain without an address, and `six` has only an IPv6 address. */
const OUTSIDE_RECORDS: Readonly<Record<string, { type: 'A' | 'AAAA'; data: string } | undefined>> =
  {
    app: undefined,
    nas: { type: 'A', data: OUTSIDE },
    'wiki.corp.example': { type: 'A', data: OUTSIDE },
    'six.corp.example': { type: 'AAAA', data: '2001:db8::7' },
  }

async function startWithUpstream(extra: readonly CacheEntry[] = []) {
  const upstream = { isSilent: false }
  const socket = createSocket('udp4').on('message', (packet, from) => {
    const { id, questions = [] } = decode(packet)
    const { name = '', type } = questions[0] ?? {}
    const record = OUTSIDE_RECORDS[name]
    const answers = record && record.type === type ? [{ ...record, name, ttl: 1 }] : []
    const flags = RECURSION_AVAILABLE | (name in OUTSIDE_RECORDS ? 0 : NXDOMAIN)
    const response = encode({ id, type: 'response', flags, questions, answers })
    if (!upstream.isSilent) socket.send(response, from.port, from.address)
  })
  onTestFinished(() => void socket.close())
  await once(socket.bind(0, '127.0.0.1'), 'listening')
  const entries = entriesOf({ 'vip.docker': [VIP] })
  for (const zone of buildZones(true, true, DOMAIN)) entries.set(`zone ${zone.key}`, zone)
  entries.set('record localhost A', { table: 'record', key: 'localhost A', value: '5 fwAAAQ==' })
  for (const label of LABELS)
    for (const { key, data } of buildCnameRecords(`${label}.${DOMAIN}`, `vip.docker.${ZONE}`, 0))
      entries.set(`record ${key}`, { table: 'record', key, value: `5 ${data}` })
  for (const entry of extra) entries.set(`${entry.table} ${entry.key}`, entry)
  const node = await startNode(entries, `127.0.0.1:${socket.address().port}`, DOMAIN)
  const resolve = (name: string) =>
    node.resolver.resolve4(name).then(String, ({ code }: NodeJS.ErrnoException) => code)
  await writeFile(node.resolvConfPath, 'search corp.example\n')
  await node.daemon.end()
  await node.start(entries)
  return { upstream, resolve, resolver: node.resolver }
}

test('a short name is answered only if no outside name of the search path has an address', async () => {
  const { resolve } = await startWithUpstream()
  const expected = {
    db: VIP,
    DB: VIP,
    app: VIP,
    nas: OUTSIDE,
    wiki: 'ENOTFOUND',
    six: 'ENOTFOUND',
    unknown: 'ENOTFOUND',
    [`db.search.${DOMAIN}`]: VIP,
    [`nas.search.${DOMAIN}`]: 'ENOTFOUND',
    [`wiki.search.${DOMAIN}`]: 'ENOTFOUND',
    [`localhost.search.${DOMAIN}`]: 'ENOTFOUND',
    [`wiki.${DOMAIN}`]: VIP,
  }
  const found = await Promise.all(
    Object.keys(expected).map(async (name) => [name, await resolve(name)]),
  )
  expect(Object.fromEntries(found)).toEqual(expected)
})

test('while the upstream is down, short names work and known outside names stay unhidden', async () => {
  const { upstream, resolve } = await startWithUpstream()
  const wiki = `wiki.search.${DOMAIN}`
  expect(await resolve(wiki)).toBe('ENOTFOUND')
  upstream.isSilent = true
  await expect.poll(() => resolve('db'), { timeout: 20_000 }).toBe(VIP)
  expect(await resolve('app')).toBe(VIP)
  expect(await resolve(wiki)).toBe('ENOTFOUND')
})

test('a client on a project’s network gets the project’s names, even those of stopped services', async () => {
  const view = (key: string, mode: string) => ({
    table: 'view',
    key,
    value: `shop.${DOMAIN} ${mode} corp.example db,nas,wiki,six`,
  })
  const record = (name: string) => ({
    table: 'record',
    key: `${name}.shop.${DOMAIN} A`,
    value: '5 CjgAAg==',
  })
  const dotted = 'a-name-that-is-longer.than-the-domain.example'
  const { resolver } = await startWithUpstream([
    ...[view('127.0.1.0/24', 'forward'), view('127.0.2.0/24', 'refuse')],
    ...[record('db'), record('six'), record(dotted)],
  ])
  const names = ['db', dotted, 'nas', 'wiki.corp.example', 'six.corp.example', 'app']
  const resolveFrom = (address: string) => {
    const client = new Resolver({ timeout: 2000, tries: 1 })
    client.setServers(resolver.getServers())
    client.setLocalAddress(address)
    const toCode = ({ code }: NodeJS.ErrnoException) => code
    return Promise.all(names.map((name) => client.resolve4(name).then(String, toCode)))
  }
  const own = ['10.56.0.2', '10.56.0.2', 'ENOTFOUND', 'ENOTFOUND']
  expect(await resolveFrom('127.0.1.9')).toEqual([...own, 'ENODATA', VIP])
  expect(await resolveFrom('127.0.2.9')).toEqual([...own, 'EREFUSED', 'EREFUSED'])
  expect(await resolveFrom('127.0.3.9')).toEqual([
    VIP,
    'ENOTFOUND',
    OUTSIDE,
    OUTSIDE,
    'ENODATA',
    VIP,
  ])
})

test('a short name is withheld where another project on the host has that name', async () => {
  const scope = (key: string, value: string) => ({ table: 'scope', key, value })
  const { resolve } = await startWithUpstream([
    ...[scope('docker', 'db,app,free'), scope('shop', 'db')],
    { table: 'record', key: `app.shop.${DOMAIN} A`, value: '5 CjgAAg==' },
    ...buildCnameRecords(`free.${DOMAIN}`, `vip.docker.${ZONE}`, 0).map(({ key, data }) => ({
      table: 'record',
      key,
      value: `5 ${data}`,
    })),
  ])
  const names = ['db', 'app', 'free', `db.${DOMAIN}`]
  expect(await Promise.all(names.map(resolve))).toEqual(['ENOTFOUND', 'ENODATA', VIP, VIP])
})
