import { describe, expect, it } from 'vitest'
import type { ServiceBackend } from '../../../src/l4lb/dataplane/dataplane.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { required } from './open-dataplane.ts'
import { probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type BackendTuple, DATAPLANES, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { sendStraySegment } from './stray-segment.ts'
import type { Destination } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SITES = ['c1', 'c2', 'c3'] as const

/** The number of requests that the load generator makes before and after each change. */
const VISITS_PER_CHANGE = 30

describe.each(DATAPLANES)('the %s dataplane', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of SITES) await opened.serve(site, 8080, 8081, 8082, 8083)
  })

  describe('with a backend of weight 0', () => {
    it('keeps an open TCP connection and sends no new one to it', async () => {
      const vip = tcp('11.2.0.1', 80)
      const { kept, drained, other } = await openAndDrain(fixture(), vip)
      const tally = await fixture().at('host').visits(vip, 40)
      expect(tally).toEqual({ servers: { [other]: 40 }, errors: {} })
      expect((await fixture().at('host').say(kept)).server).toBe(drained)
    })

    it.each([
      { what: 'connected', isConnected: true, address: '11.2.0.2' },
      { what: 'unconnected', isConnected: false, address: '11.2.0.3' },
      { what: 'connected v6', isConnected: true, address: 'fd01:c::202' },
      { what: 'unconnected v6', isConnected: false, address: 'fd01:c::203' },
    ])('keeps a UDP flow and sends no new one to it: $what', async ({ isConnected, address }) => {
      const vip = udp(address, 80, isConnected)
      const { kept, drained, other } = await openAndDrain(fixture(), vip)
      const tally = await fixture().at('host').visits(vip, 40)
      expect(tally).toEqual({ servers: { [other]: 40 }, errors: {} })
      const { server, source } = await fixture().at('host').say(kept)
      expect(server).toBe(drained)
      expect(source).toEqual({ address, port: 80 })
    })
  })

  it('sends no new connection to a removed backend, and keeps the open ones', async () => {
    const vip = tcp('11.2.1.1', 80)
    const { kept, drained, other } = await openAndDrain(fixture(), vip)
    await fixture().put(serviceOf(vip, [backendOf(other, vip)]))
    const tally = await fixture().at('host').visits(vip, 40)
    expect(tally).toEqual({ servers: { [other]: 40 }, errors: {} })
    expect((await fixture().at('host').say(kept)).server).toBe(drained)
  })

  it('terminates only the connections of a removed backend on request', async () => {
    const vip = tcp('11.2.1.3', 80)
    const { kept, drained, other } = await openAndDrain(fixture(), vip)
    await fixture().put(serviceOf(vip, [backendOf(other, vip)]))
    await fixture()
      .at('c3')
      .call({ call: 'open', flow: 'other', ...vip })
    const { dataplane } = fixture()
    const lost = memberOf(drained, vip)
    const never = memberOf('c3:8083', vip)
    expect(await dataplane.connectedBackends([lost, never])).toEqual([lost])
    expect(await dataplane.openConnections([lost, never])).toEqual([1, 0])
    await dataplane.terminateConnections([lost, never])
    const say = () =>
      fixture()
        .at('host')
        .say(kept)
        .then(() => 'answered', String)
    await expect
      .poll(say, { interval: 10, timeout: WAIT_TIMEOUT_MS })
      .toMatch(/ECLOSED|ECONN(ABORTED|RESET)|EPIPE/)
    expect((await fixture().at('c3').say('other')).server).toBe(other)
  })

  it.each([
    { what: 'connected', vip: udp('11.2.1.2', 80), prefix: '' },
    { what: 'unconnected', vip: udp('11.2.1.4', 80, false), prefix: '' },
    { what: 'connected v6', vip: udp('fd01:c::212', 80), prefix: '' },
    { what: 'connected v4-mapped', vip: udp('11.2.1.5', 80), prefix: '::ffff:' },
    // Outside the VIP ranges, an address is an ordinary one until it has a service.
    { what: 'connected to a literal VIP', vip: udp('10.98.0.77', 80), prefix: '' },
    { what: 'unconnected, to a literal VIP', vip: udp('10.98.0.78', 80, false), prefix: '' },
    { what: 'connected to a literal VIP, v6', vip: udp('fd98::77', 80), prefix: '' },
  ])('serves UDP sockets that ignore errors whenever there is a backend: $what', async (cell) => {
    const { vip, prefix } = cell
    const clients = ['host', 'c2'] as const
    const flow = `${cell.what} ${vip.address}`
    for (const client of clients) {
      const to = { ...vip, address: `${prefix}${vip.address}`, timeoutMs: 100 }
      await fixture()
        .at(client)
        .call({ call: 'open', flow, ...to })
    }
    const answers = async (expected: string | RegExp) => {
      for (const client of clients) {
        const answer = () => probeFlow(fixture(), flow, client)
        await expect.poll(answer, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toMatch(expected)
      }
    }
    // An unconnected socket does not always get an error. IPVS returns EPERM.
    const isTold = vip.transport === 'udp connected' && kind !== 'ipvs'
    const refused = isTold ? 'ECONNREFUSED' : /^E/
    await answers(/^E/)
    await fixture().put(serviceOf(vip, [backendOf('c1:8080', vip)]))
    await answers('c1:8080')
    await fixture().put(serviceOf(vip, [backendOf('c3:8080', vip)]))
    await answers('c3:8080')
    await fixture().put(serviceOf(vip, []))
    await answers(refused)
    await fixture().put(serviceOf(vip, [backendOf('c1:8080', vip)]))
    await answers('c1:8080')
  })

  it('does not reset a connection because of an out-of-window segment', async () => {
    const vip = tcp('11.2.3.1', 8_099)
    await fixture().put(serviceOf(vip, [backendOf('c1:8083', vip)]))
    const agent = fixture().at('outsider')
    await agent.call({ call: 'open', flow: 'window', ...vip })
    const speak = () => agent.say('window')
    await speak() // Exchanges the greeting.
    for (const end of [['c1', 8_083] as const, ['c2', vip.port] as const]) {
      await sendStraySegment(fixture(), end, speak)
      expect((await speak()).server, `from ${end[0]}`).toBe('c1:8083')
    }
  })

  it.each([
    { what: 'tcp v4', vip: tcp('11.2.2.1', 80), client: 'host' },
    { what: 'tcp v6 from a container', vip: tcp('fd01:c::221', 80), client: 'c2' },
    { what: 'udp v4', vip: udp('11.2.2.1', 80, false), client: 'host' },
  ] as const)('loses no connection while backends change: $what', async ({ vip, client }) => {
    const pool = SITES.flatMap((site) => [8080, 8081, 8082, 8083].map((port) => `${site}:${port}`))
    const choices = Array.from({ length: 24 }, (_, turn) =>
      pool.filter((_, index) => (index * 7 + turn * 5) % 12 <= turn % 9),
    )
    await fixture().put(serviceOf(vip, [backendOf('c1:8080', vip)]))
    const agent = fixture().at(client)
    await agent.flood(vip)
    for (const names of choices) {
      await fixture().put(
        serviceOf(
          vip,
          names.map((name) => backendOf(name, vip)),
        ),
      )
      const before = await agent.floodCount()
      const isUsed = async () => (await agent.floodCount()) - before >= VISITS_PER_CHANGE
      await expect.poll(isUsed, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe(true)
    }
    const { servers, errors } = await agent.endFlood()
    // By design, IPVS drops a datagram if the backend of its flow is deleted before the flow
    // expires.
    const { EPERM: dropped = 0, ...others } = errors
    expect(others).toEqual({})
    expect(dropped).toBeLessThanOrEqual(
      kind === 'ipvs' && vip.transport !== 'tcp' ? choices.length : 0,
    )
    const used = Object.keys(servers)
    expect(used.length, 'backends that were used').toBe(pool.length)
  })
})

function memberOf(name: string, vip: Destination): ServiceBackend {
  const { address, port, protocol, backends } = serviceOf(vip, [backendOf(name, vip)])
  const [backend] = backends.map((each) => ({ address: each.address, port: each.port }))
  return { key: serviceKeyOf({ address, port, protocol }), backend: required(backend) }
}

interface Drained {
  /** A flow that stays open to the draining backend. */
  readonly kept: string
  /** The server with weight 0. */
  readonly drained: string
  /** The server that remains active. */
  readonly other: string
}

/** Opens a flow to either of two backends, and sets that backend's weight to 0. */
async function openAndDrain(fixture: DataplaneFixture, vip: Destination): Promise<Drained> {
  const names = ['c1:8080', 'c2:8080']
  await fixture.put(
    serviceOf(
      vip,
      names.map((name) => backendOf(name, vip)),
    ),
  )
  const kept = `kept ${vip.transport} ${vip.address}`
  await fixture.at('host').call({ call: 'open', flow: kept, ...vip })
  const { server: drained } = await fixture.at('host').say(kept)
  const other = drained === 'c1:8080' ? 'c2:8080' : 'c1:8080'
  await fixture.put(serviceOf(vip, [[...backendOf(drained, vip), 0], backendOf(other, vip)]))
  return { kept, drained, other }
}

function serviceOf(
  { transport, address, port }: Destination,
  backends: readonly BackendTuple[],
): Service {
  const sorted = [...backends].sort((left, right) => `${left}`.localeCompare(`${right}`))
  return service(transport === 'tcp' ? 'tcp' : 'udp', [address, port], sorted)
}

/** Returns the endpoint of a server such as `c1:8080` in the VIP's address family. */
function backendOf(name: string, { address }: Destination): [string, number] {
  const [site = '', port] = name.split(':')
  return [ADDRESSES[site as (typeof SITES)[number]][address.includes(':') ? 6 : 4], Number(port)]
}
