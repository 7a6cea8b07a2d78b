/** Tests the supervisor with a real `navstar-dns` and a real client (c-ares). */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { globSync, readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { spawnDnsServer } from '../../../src/dns/server/process.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { DnsTestCluster } from '../../dns/zones/named-cluster.ts'
import { requireFeature } from '../../feature.ts'
import { ip, port, task } from '../../l4lb/records.ts'
import { entriesOf, startNode, ZONE } from './running-node.ts'

test('names resolve after the daemon stops, and the next daemon sends only the differences', async () => {
  const { daemon, start, status, resolver } = await startNode(entriesOf({ web: ['11.0.0.1'] }))
  expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
  await expect(resolver.resolve4(`api.${ZONE}`)).rejects.toThrow('ENOTFOUND')
  daemon.table.replace(entriesOf({ web: ['11.0.0.1'], api: ['11.0.0.2'] }))
  await expect.poll(() => resolver.resolve4(`api.${ZONE}`).catch(String)).toEqual(['11.0.0.2'])

  expect(await daemon.dns.preview()).toEqual([])

  await daemon.end()
  daemon.table.replace(entriesOf({ new: ['11.0.0.4'], api: ['11.0.0.2'] }))
  expect(await daemon.dns.preview()).toEqual([
    `put record new.${ZONE} A`,
    `remove record web.${ZONE} A`,
  ])
  const before = await status()
  expect(await resolver.resolve4(`api.${ZONE}`)).toEqual(['11.0.0.2'])
  await start(entriesOf({ web: ['11.0.0.1'], api: ['11.0.0.2'] }))
  expect(await status()).toMatchObject({ pid: before.pid, revision: before.revision })
  await start(entriesOf({ web: ['11.0.0.3'] }))
  expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.3'])
  await expect(resolver.resolve4(`api.${ZONE}`)).rejects.toThrow('ENOTFOUND')
})

test('a longer timeout in resolv.conf lets a slow upstream answer, also after a crash', async () => {
  const [upstream, client] = [createSocket('udp4'), createSocket('udp4')]
  onTestFinished(() => {
    upstream.close()
    client.close()
  })
  await once(upstream.bind(0, '127.0.0.1'), 'listening')
  const names = entriesOf({ web: ['11.0.0.1'] })
  const node = await startNode(names, `127.0.0.1:${upstream.address().port}`)
  await node.daemon.end()
  writeFileSync(node.resolvConfPath, 'options timeout:10\n')
  const daemon = await node.start(names)
  expect(daemon.dns.status.lastError).toBeUndefined()
  expect(await daemon.dns.preview()).toEqual([])
  await daemon.end()
  const { pid } = await node.status()
  process.kill(pid, 'SIGKILL')
  await expect.poll(() => threadCount(pid), { interval: 1 }).toBeLessThanOrEqual(1)

  // The upstream ignores the first 5 seconds of retransmissions, and then returns NXDOMAIN.
  const NXDOMAIN = 3
  const answerAtMs = performance.now() + 5000
  upstream.on('message', (query, { port, address }) => {
    query.writeUInt16BE(0x8180 | NXDOMAIN, 2)
    if (performance.now() >= answerAtMs) upstream.send(query, port, address)
  })
  // This is a query for `slow. A`. c-ares would not wait longer than 5 seconds.
  const query = Buffer.from('00010100000100000000000004736c6f770000010001', 'hex')
  client.send(query, Number(node.address.split(':')[1]), '127.0.0.1')
  const [response] = await once(client, 'message')
  expect(response[3] & 15).toBe(NXDOMAIN)
}, 30_000)

/** A dead process remains a zombie until its parent reaps it. */
function threadCount(pid: number): number {
  return globSync(`/proc/${pid}/task/*`).length
}

test('the standby replaces a killed server at once, with the same data', async () => {
  const names = entriesOf({ web: ['11.0.0.1'] })
  const { status, address, resolver } = await startNode(names)
  for (let round = 0; round < 5; round++) {
    const { pid } = await status()
    process.kill(pid, 'SIGKILL')
    // Until its threads have exited, they can still read a query, which is then lost.
    await expect.poll(() => threadCount(pid), { interval: 1 }).toBeLessThanOrEqual(1)
    expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
    const next = await status()
    expect(next.pid).not.toBe(pid)
    expect(next.listeners).toEqual([{ address, state: 'listening' }])
  }
})

test('a new server does not start while a standby is about to take over the sockets', async () => {
  const { daemon, status, resolver, directory } = await startNode(entriesOf({ web: ['11.0.0.1'] }))
  await daemon.end()
  const { pid } = await status()
  const read = (path: string) => readFileSync(path, 'utf8')
  const standby = Number(globSync(`/proc/${pid}/task/*/children`).map(read).join(''))
  await expect.poll(() => read(`/proc/${standby}/wchan`)).toContain('pipe')
  // The stopped standby stands for one that is slow to wake up.
  process.kill(standby, 'SIGSTOP')
  try {
    process.kill(pid, 'SIGKILL')
    await expect.poll(() => threadCount(pid)).toBeLessThanOrEqual(1)
    await expect(spawnDnsServer(directory)).rejects.toMatchObject({ code: 'DNS_SERVER_FAILED' })
  } finally {
    process.kill(standby, 'SIGCONT')
  }
  expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
})

test('a new listen address replaces the previous one, in any notation', async () => {
  const names = entriesOf({ web: ['11.0.0.1'] })
  const { daemon, start, status } = await startNode(names)
  await daemon.end()
  const { dns } = await start(names, ['[0:0:0:0:0:0:0:1]:0'])
  expect(dns.status.lastError).toBeUndefined()
  const address = expect.stringMatching(/^\[::1\]:\d+$/)
  await expect.poll(status).toMatchObject({ listeners: [{ address, state: 'listening' }] })
  const { revision } = await status()
  await (await start(names, ['[::1]:0'])).end()
  expect((await status()).revision).toBe(revision)
})

test('an absent listen address can be removed and added again, and the server stops without any address', async () => {
  const names = entriesOf({ web: ['11.0.0.1'] })
  const { daemon, start, status } = await startNode(names)
  await daemon.end()
  const absent = '192.0.2.77:53053'
  for (const listen of [absent, '127.0.0.1:0', absent]) {
    const { health, end } = await start(names, [listen])
    const state = listen === absent ? 'absent' : 'listening'
    await expect.poll(async () => (await status()).listeners).toMatchObject([{ state }])
    const problems = listen === absent ? [`not answered: this host does not have ${absent}`] : []
    expect((await health.list()).map(({ message }) => message)).toEqual(problems)
    await end()
  }
  await start(names, [])
  await expect.poll(() => status().catch(String)).toMatch(/ECONNREFUSED|ENOENT/)
})

test('a local CNAME can point to a forwarded name', async () => {
  const other = await startNode(
    new Map([
      ['record www.example A', { table: 'record', key: 'www.example A', value: '60 wAACAQ==' }],
    ]),
  )
  const target = Buffer.from('\x03www\x07example\0').toString('base64')
  const shop = { table: 'record', key: `shop.${ZONE} CNAME`, value: `5 ${target}` }
  const { resolver } = await startNode(entriesOf({}).set(`record ${shop.key}`, shop), other.address)
  expect(await resolver.resolve4(`shop.${ZONE}`)).toEqual(['192.0.2.1'])
})

test('serves a name with more addresses than fit into a UDP response', async () => {
  const addresses = Array.from({ length: 128 }, (_, last) => `11.0.0.${last}` as Ip)
  const { resolver } = await startNode(entriesOf({ many: addresses }))
  const resolved = await resolver.resolve4(`many.${ZONE}`)
  expect(resolved.toSorted()).toEqual(addresses.toSorted())
})

test('reports a rejected entry and applies the remaining ones', async () => {
  const wrong: CacheEntry = { table: 'record', key: `a..b.${ZONE} A`, value: '5 CwAAAQ==' }
  const names = entriesOf({ web: ['11.0.0.1'] }).set(`record ${wrong.key}`, wrong)
  const { daemon, resolver } = await startNode(names)
  expect(daemon.dns.status.lastError?.code).toBe('DNS_ENTRY_REFUSED')
  expect(daemon.dns.status.lastError?.message).toContain(`a..b.${ZONE}`)
  expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
})

test('accepts every kind of cluster name and resolves it correctly', async () => {
  const cluster = new DnsTestCluster()
  onTestFinished(() => cluster.close())
  const ports = [{ protocol: 'tcp' as const, port: port(80), name: 'http', vips: ['/web:8080'] }]
  const parts = { agentId: 'a-S1', agentIp: ip('10.0.0.1'), addresses: [ip('9.0.1.5')] }
  cluster.node.run(task({ ...parts, ports }))
  cluster.node.masters = { kind: 'masters', sinceMs: 1, addresses: [ip('10.0.0.7')] }
  await cluster.node.clock.advance(1000)
  const name = 'web.marathon'
  cluster.vips.update([[name, { name, addresses: [ip('11.0.0.1'), ip('fd01:c::1')] }]])
  cluster.complete()
  const cname = { name: 'registry.component.thisdcos.directory', target: 'master.mesos' }
  const { entries } = cluster.build({ clusterId: 'blue', cnames: [cname] })
  const rows = [...entries.snapshot.rows.values()].map(
    (row) => [`${row.table} ${row.key}`, row] as const,
  )
  const { daemon, resolver } = await startNode(new Map(rows))
  expect(daemon.dns.status.lastError).toBeUndefined()

  const vip = `${name}.${ZONE}`
  for (const each of [vip, `${name}.dclb.thisdcos.global`, `${name}.l4lb.blue.dcos.directory`])
    expect(await resolver.resolve4(each)).toEqual(['11.0.0.1'])
  expect(await resolver.resolve4('web.marathon.mesos.thisdcos.directory')).toEqual(['10.0.0.1'])
  expect(await resolver.resolve4(cname.name)).toEqual(['10.0.0.7'])
  expect(await resolver.resolveSrv(`_http._tcp.${vip}`)).toMatchObject([{ name: vip, port: 8080 }])
  expect(await resolver.reverse('fd01:c::1')).toEqual([vip])
  await expect(resolver.reverse('10.0.0.1')).rejects.toThrow('ENOTFOUND')
  await expect(resolver.resolve4('api.marathon.mesos')).rejects.toThrow('ENOTFOUND')
})

test('every thread of the server and of its successor has only CAP_NET_BIND_SERVICE', async () => {
  const { status, resolver } = await startNode(entriesOf({ web: ['11.0.0.1'] }))
  for (let round = 0; round < 2; round++) {
    const { pid } = await status()
    for (const path of globSync(`/proc/${pid}/task/*/status`)) {
      expect(readFileSync(path, 'utf8')).toMatch(
        /CapPrm:\t0+[04]00\nCapEff:\t0+[04]00\n.*NoNewPrivs:\t1/s,
      )
    }
    process.kill(pid, 'SIGKILL')
    await expect.poll(() => threadCount(pid), { interval: 1 }).toBeLessThanOrEqual(1)
    expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
  }
})

test('an address that is added after a crash gets the full receive buffer', async (ctx) => {
  await requireFeature(ctx, 'root')
  const names = entriesOf({ web: ['11.0.0.1'] })
  const { daemon, start, status, resolver } = await startNode(names)
  for (let crash = 0; crash < 2; crash++) {
    const { pid } = await status()
    process.kill(pid, 'SIGKILL')
    await expect.poll(() => threadCount(pid), { interval: 1 }).toBeLessThanOrEqual(1)
    expect(await resolver.resolve4(`web.${ZONE}`)).toEqual(['11.0.0.1'])
  }
  await daemon.end()
  await start(names, ['127.0.53.2:0'])
  // The kernel doubles the requested 8 MiB.
  await expect
    .poll(() => execCommand('ss', ['-uanm', 'src', '127.0.53.2']))
    .toContain(`,rb${16 << 20},`)
})

test('one client gets at most half of the TCP connections, even from many loopback addresses', async () => {
  const { address } = await startNode(entriesOf({}))
  const port = Number(address.split(':')[1])
  let closedCount = 0
  for (let index = 0; index < 600; index++) {
    const socket = connect({
      port,
      host: '127.0.0.1',
      localAddress: `127.0.0.${1 + (index % 100)}`,
    })
    onTestFinished(() => void socket.destroy())
    socket.on('close', () => closedCount++).resume()
    await once(socket, 'connect')
  }
  await expect.poll(() => closedCount).toBe(100)
})
