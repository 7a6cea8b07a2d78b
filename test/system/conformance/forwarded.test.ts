/** Dataplane `ebpf` and clients of which no socket is in the cgroup: guests, and hosts behind this one. */
import { describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { type DrainPolicy, serviceKeyOf } from '../../../src/model/vip.ts'
import { exchangeBytes } from './bulk.ts'
import { ADDRESSES, ELSEWHERE, UPLINK } from './network.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type BackendTuple, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c3, remote } = ADDRESSES
const OUTSIDERS = ['outsider', 'remote'] as const
const FAMILIES = [4, 6] as const

describe('forwarded traffic on the ebpf dataplane', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    for (const site of ['c1', 'c3', 'remote'] as const) await opened.serve(site, 8080)
    for (const address of Object.values(ELSEWHERE)) {
      await opened.serveAt('remote', { address, port: 8081 })
    }
  })

  const cells = OUTSIDERS.flatMap((client) => FAMILIES.map((family) => ({ client, family })))

  it.each(cells)('is refused at once where no backend is: $client, v$family', async (cell) => {
    const { client, family } = cell
    const [empty, unused] =
      family === 4 ? ['11.7.0.1', '11.7.0.99'] : ['fd01:c::701', 'fd01:c::799']
    await fixture().put(service('tcp', [empty, 80], []), service('udp', [empty, 80], []))
    for (const address of [empty, unused]) {
      for (const to of [tcp(address, 80), udp(address, 80)]) {
        const { error } = await fixture().at(client).visit(to)
        expect(error, `${to.transport} to ${address}`).toBe('ECONNREFUSED')
      }
    }
  })

  it('of UDP moves to another backend when its backend is removed', async () => {
    const put = (...backends: BackendTuple[]) =>
      fixture().put(service('udp', ['11.7.1.1', 80], backends))
    await put([c1[4], 8080])
    for (const client of OUTSIDERS) {
      await fixture()
        .at(client)
        .call({ call: 'open', flow: 'moves', ...udp('11.7.1.1', 80) })
      expect((await fixture().at(client).say('moves')).server).toBe('c1:8080')
    }
    await put([c3[4], 8080])
    for (const client of OUTSIDERS) {
      const server = () => probeFlow(fixture(), 'moves', client)
      await expect.poll(server, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe('c3:8080')
    }
  })

  it('of TCP stays with a backend that drains, and is reset when its time is over', async () => {
    const put = (drain: DrainPolicy, ...backends: BackendTuple[]) =>
      fixture().put({ ...service('tcp', ['11.7.2.1', 80], backends), options: { drain } })
    await put('graceful', [c1[4], 8080])
    const agent = fixture().at('outsider')
    await agent.call({ call: 'open', flow: 'drains', ...tcp('11.7.2.1', 80) })
    await put('graceful', [c1[4], 8080, 0], [c3[4], 8080])
    expect((await agent.say('drains')).server).toBe('c1:8080')
    expect((await agent.visit(tcp('11.7.2.1', 80))).exchange?.server).toBe('c3:8080')
    await put('reset', [c1[4], 8080, 0], [c3[4], 8080])
    await expect
      .poll(() => probeFlow(fixture(), 'drains', 'outsider'), {
        interval: 5,
        timeout: WAIT_TIMEOUT_MS,
      })
      .toMatch(/^(ECLOSED|ECONNRESET|EPIPE)$/)
  })

  it.each(FAMILIES)('comes back from a neighbour of the client’s, v%s', async (family) => {
    const vip = family === 4 ? '11.7.3.1' : 'fd01:c::731'
    const backends = [[ELSEWHERE[family], 8081]] as const
    await fixture().put(service('tcp', [vip, 80], backends), service('udp', [vip, 80], backends))
    for (const to of [tcp(vip, 80), udp(vip, 80)]) {
      const { exchange, error } = await fixture().at('remote').visit(to)
      expect(error, to.transport).toBeUndefined()
      expect(exchange?.source).toEqual({ address: vip, port: 80 })
      expect(exchange?.client.address, 'hidden: it would be answered directly').toBe(UPLINK[family])
    }
  })

  it.each(FAMILIES)(
    'passes datagrams in fragments, and over a narrower link, v%s',
    async (family) => {
      const vip = family === 4 ? '11.7.4.1' : 'fd01:c::741'
      const backends = [[remote[family], 8090]] as const
      await fixture().put(service('tcp', [vip, 80], backends), service('udp', [vip, 80], backends))
      const host = fixture().sandbox.namespace('host')
      const narrow = [remote[family], 'dev', 'eth0', 'mtu', 'lock', '1300']
      await execCommand('ip', [`-${family}`, '-n', host, 'route', 'add', ...narrow])
      for (const protocol of ['udp', 'tcp'] as const) {
        const bytes = protocol === 'udp' ? 4_000 : 200_000
        const echoed = await exchangeBytes(fixture(), {
          protocol,
          bytes,
          server: { site: 'remote', address: remote[family], port: 8090 },
          client: { site: 'c2', address: vip, port: 80 },
        })
        expect(echoed, protocol).toBe(bytes)
      }
    },
  )

  it('is counted together with the connections of local sockets', async () => {
    const served = service('tcp', ['11.7.8.1', 80], [[c1[4], 8080]])
    await fixture().put(served)
    for (const client of ['c2', ...OUTSIDERS] as const) {
      await openFlow(fixture(), 'counted', { client, ...tcp('11.7.8.1', 80) })
    }
    const { dataplane } = fixture()
    const key = serviceKeyOf(served)
    expect((await dataplane.statistics()).get(key)).toMatchObject([{ connections: 3 }])
    const backends = served.backends.map((backend) => ({ key, backend }))
    expect(await dataplane.openConnections(backends)).toEqual([3])
  })

  it('reveals a backend that refuses connections', async () => {
    const served = service(
      'tcp',
      ['11.7.9.1', 80],
      [
        [c1[4], 9],
        [c3[4], 9],
      ],
    )
    await fixture().put(served)
    expect((await fixture().at('remote').visit(tcp('11.7.9.1', 80))).error).toBe('ECONNREFUSED')
    const rows = (await fixture().dataplane.healthCounters()).get(serviceKeyOf(served))
    expect(rows?.filter(({ isRefusing }) => isRefusing)).toHaveLength(1)
  })

  it('needs no qdisc on any link', async () => {
    const host = fixture().sandbox.namespace('host')
    expect(await execCommand('tc', ['-n', host, 'qdisc', 'show'])).not.toContain('clsact')
  })

  it('goes on without a daemon', async () => {
    await fixture().put(service('tcp', ['11.7.6.1', 80], [[c1[4], 8080]]))
    const agent = fixture().at('outsider')
    const server = async () => (await agent.visit(tcp('11.7.6.1', 80))).exchange?.server
    await agent.call({ call: 'open', flow: 'stays', ...tcp('11.7.6.1', 80) })
    await fixture().dataplane.close()
    expect((await agent.say('stays')).server).toBe('c1:8080')
    expect(await server()).toBe('c1:8080')
    const dataplane = await fixture().openDataplane()
    fixture().adopt(dataplane)
    expect(await fixture().plan(), 'all is adopted').toEqual([])
  })
})
