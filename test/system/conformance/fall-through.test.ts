/** The sockets that the eBPF dataplane leaves untranslated, and the lifetime of its nftables table. */
import { describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { KernelDrift } from '../../../src/l4lb/dataplane/dataplane.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES, type Site } from './network.ts'
import { openDataplaneAt, reconcileDataplane } from './open-dataplane.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { remote } = ADDRESSES
const POLL = { interval: 5, timeout: WAIT_TIMEOUT_MS }
const SERVER = 'remote:8080'

function runAt(fixture: DataplaneFixture, site: Site, command: string): Promise<string> {
  return execCommand('nsenter', [
    `--net=${fixture.sandbox.namespacePath(site)}`,
    'sh',
    '-ec',
    command,
  ])
}

/** Returns TCP and UDP services on port 80 of each address, with one backend on the remote host. */
function servicesAt(...addresses: readonly string[]): Service[] {
  return addresses.flatMap((address) =>
    (['tcp', 'udp'] as const).map((protocol) =>
      service(protocol, [address, 80], [[remote[address.includes(':') ? 6 : 4], 8080]]),
    ),
  )
}

describe('the ebpf dataplane on a host that forwards', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, (opened) => opened.serve('remote', 8080))

  it.each([
    { client: 'host', vips: ['11.8.0.1', '11.8.0.2'] },
    { client: 'c2', vips: ['fd01:c::801', 'fd01:c::802'] },
    { client: 'c3', vips: ['::ffff:11.8.0.1', '::ffff:11.8.0.2'] },
  ] as const)('connects one source port of $client to $vips', async ({ client, vips }) => {
    await fixture().put(...servicesAt(...vips.map((vip) => vip.replace('::ffff:', ''))))
    for (const vip of vips) {
      const to = { client, ...tcp(vip, 80), localPort: 20_800 }
      expect(await openFlow(fixture(), vip, to)).toBe(SERVER)
    }
    for (const vip of vips) {
      expect((await fixture().at(client).say(vip)).peer).toEqual({ address: vip, port: 80 })
    }
  })

  it.each([
    { vip: '10.96.0.1', listener: '0.0.0.0', site: 'c1' },
    { vip: 'fd96::1', listener: '::', site: 'c2' },
    { vip: '11.8.1.1', listener: '11.8.1.1', site: 'c3' },
    { vip: 'fd01:c::811', listener: 'fd01:c::811', site: 'c3' },
  ] as const)(
    'leaves $vip to a container that has that address',
    async ({ vip, listener, site }) => {
      // Unlike `put`, this starts no search for stale flows, which could reconnect a brand-new socket.
      await reconcileDataplane(fixture().dataplane, servicesAt(vip))
      await runAt(fixture(), site, `ip address add ${vip} dev lo`)
      // An IPv6 address stays tentative, even on lo, until a kernel worker adds its route.
      await expect
        .poll(() => runAt(fixture(), site, 'ip route show table all type local'))
        .toContain(`local ${vip} `)
      await fixture().serveAt(site, { address: listener, port: 80 })
      for (const to of [tcp(vip, 80), udp(vip, 80), udp(vip, 80, false)]) {
        const { exchange } = await fixture().at(site).visit(to)
        expect(exchange?.server, to.transport).toBe(`${site}:80`)
      }
    },
  )

  it.each([0, 1])(
    'translates for a container that listens on the port of the VIP, with ip_nonlocal_bind=%i',
    async (value) => {
      await fixture().put(...servicesAt('11.8.2.1', 'fd01:c::821'))
      await fixture().serveAt('c2', { address: '::', port: 80 })
      const settings = `net.ipv4.ip_nonlocal_bind=${value} net.ipv6.ip_nonlocal_bind=${value}`
      await runAt(fixture(), 'c2', `sysctl -qw ${settings}`)
      for (const vip of ['11.8.2.1', '::ffff:11.8.2.1', 'fd01:c::821']) {
        for (const to of [tcp(vip, 80), udp(vip, 80), udp(vip, 80, false)]) {
          const { exchange } = await fixture().at('c2').visit(to)
          expect(exchange?.server, `${to.transport} to ${vip}`).toBe(SERVER)
        }
      }
      expect(await runAt(fixture(), 'host', 'nft list set inet navstar connected4')).not.toContain(
        '11.8.2.1',
      )
    },
  )

  it('translates only in the namespace of the host if it is configured to', async () => {
    await fixture().dataplane.close()
    fixture().adopt(await openDataplaneAt('ebpf', fixture().sandbox.paths, { isHostOnly: true }))
    const served = service('tcp', ['11.8.3.1', 80], [[remote[4], 8080]])
    await fixture().put(served)
    for (const client of ['host', 'c1'] as const) {
      expect(await openFlow(fixture(), 'sidecar', { client, ...tcp('11.8.3.1', 80) })).toBe(SERVER)
    }
    expect(await runAt(fixture(), 'c1', 'ss -tnH')).toContain('11.8.3.1:80')
    expect(await runAt(fixture(), 'host', 'ss -tnH')).not.toContain('11.8.3.1:80')
    const rows = (await fixture().dataplane.statistics()).get(serviceKeyOf(served))
    expect(rows).toMatchObject([{ connections: 2 }])
  })

  it('does not reconnect an untranslated UDP socket when it looks for stale flows', async () => {
    const served = service('udp', ['11.8.4.1', 80], [[remote[4], 8080]])
    await reconcileDataplane(fixture().dataplane, [served])
    const agent = fixture().at('c1')
    await agent.call({ call: 'open', flow: 'kept', ...udp('11.8.4.1', 80) })
    const { client } = await agent.say('kept')
    await fixture().dataplane.terminateStaleFlows([served])
    expect((await agent.say('kept')).client).toEqual(client)
  })
})

describe('the ebpf dataplane on a host that does not forward', () => {
  const changes: KernelDrift[] = []
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    await runAt(opened, 'host', 'sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0')
    await runAt(opened, 'host', `ip route add default via ${remote[4]}`)
    await runAt(
      opened,
      'remote',
      'sysctl -qw net.ipv4.ip_forward=0; ip route add blackhole 11.9.0.0/24',
    )
    await opened.serve('remote', 8080)
    opened.dataplane.onChange((change) => void changes.push(change))
    await opened.dataplane.onTraffic?.(() => undefined)
  })
  const listTables = () => runAt(fixture(), 'host', 'nft list tables; ip route show proto 117')
  const reconcileWhenAsked = async () => {
    await expect.poll(() => changes.length, POLL).toBeGreaterThan(0)
    await fixture().reconcile()
  }

  it('balances without an nftables table, also when a source port is reused', async () => {
    await fixture().put(...servicesAt('11.9.0.1', '11.9.0.2'))
    for (const vip of ['11.9.0.1', '11.9.0.2']) {
      const visit = async () =>
        (
          await fixture()
            .at('host')
            .visit({ ...tcp(vip, 80), localPort: 20_900 })
        ).exchange?.server
      expect(await visit()).toBe(SERVER)
      await expect.poll(() => runAt(fixture(), 'host', 'ss -tnH sport = :20900'), POLL).toBe('')
    }
    await fixture().reconcile()
    expect(await listTables()).toBe('')
  })

  it.each(['ipv4.conf.c0', 'ipv6.conf.all'])(
    'has the table while net.%s.forwarding is set',
    async (scope) => {
      changes.length = 0
      await runAt(fixture(), 'host', `sysctl -qw net.${scope}.forwarding=1`)
      await reconcileWhenAsked()
      expect(await listTables()).toContain('table inet navstar')
      await runAt(fixture(), 'host', `sysctl -qw net.${scope}.forwarding=0`)
      await expect.poll(() => fixture().dataplane.poll?.().then(listTables), POLL).toBe('')
      expect(await fixture().plan()).toEqual([])
    },
  )

  it('creates the table for a source port that reaches one backend through two VIPs', async () => {
    const open = (vip: string) =>
      openFlow(fixture(), vip, { client: 'host', ...tcp(vip, 80), localPort: 20_901 })
    expect(await open('11.9.0.1')).toBe(SERVER)
    changes.length = 0
    const [second] = await Promise.all([open('11.9.0.2'), reconcileWhenAsked()])
    expect(second).toBe(SERVER)
    expect(await probeFlow(fixture(), '11.9.0.1', 'host')).toBe(SERVER)
  })
})
