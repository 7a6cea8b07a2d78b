import { describe, expect, it } from 'vitest'
import type { Service, VipOptions } from '../../../src/model/vip.ts'
import { inHost } from './damage.ts'
import { ADDRESSES } from './network.ts'
import { itReportsPendingConnections, itReportsRefusals } from './pending-connections.ts'
import { type BackendTuple, type ClientSite, service, tcp, udp } from './rig.ts'
import type { Destination, Tally } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SITES = ['c1', 'c2', 'c3'] as const
const { c1, c2, c3 } = ADDRESSES
const CLIENTS: readonly ClientSite[] = [...SITES, 'host', 'remote']

function all(family: 4 | 6): BackendTuple[] {
  return SITES.map((site) => [ADDRESSES[site][family], 8080])
}

describe('the nftables dataplane', () => {
  const fixture = useDataplaneFixture({ kind: 'nftables' }, async (opened) => {
    for (const site of SITES) await opened.serve(site, 8080)
  })

  itReportsPendingConnections(fixture)
  itReportsRefusals(fixture)

  async function put(served: Service): Promise<void> {
    expect(fixture().dataplane.unsupported(served)).toEqual([])
    await fixture().put(served)
    expect(await fixture().plan(), 'what was written is read back').toEqual([])
    const fresh = await fixture().openDataplane()
    expect(await fixture().plan(fresh), 'also by another daemon').toEqual([])
    await fresh.close()
  }

  function serve(
    protocol: 'tcp' | 'udp',
    [address, options]: readonly [string, VipOptions],
    backends: readonly BackendTuple[] = all(address.includes(':') ? 6 : 4),
  ): Promise<void> {
    return put({ ...service(protocol, [address, 80], backends), options })
  }

  const visits = (client: ClientSite, to: Destination, count: number): Promise<Tally> =>
    fixture().at(client).visits(to, count)

  async function only(client: ClientSite, to: Destination): Promise<string> {
    const { servers, errors } = await visits(client, to, 20)
    expect(errors).toEqual({})
    expect(Object.keys(servers), client).toHaveLength(1)
    return Object.keys(servers)[0] ?? ''
  }

  describe('with round-robin', () => {
    it.each([
      { what: 'tcp v4', protocol: 'tcp', address: '11.8.0.1', to: tcp('11.8.0.1', 80) },
      { what: 'udp v6', protocol: 'udp', address: 'fd01:c::81', to: udp('fd01:c::81', 80, false) },
    ] as const)('gives each backend the same number: $what', async ({ protocol, address, to }) => {
      await serve(protocol, [address, { algorithm: 'rr' }])
      const { servers, errors } = await visits('host', to, 300)
      expect(errors).toEqual({})
      // A UDP socket that reuses a port does not advance the counter, as its flow is still tracked.
      const tolerance = protocol === 'udp' ? 10 : 0
      expect(Object.keys(servers).sort()).toEqual(SITES.map((site) => `${site}:8080`))
      for (const count of Object.values(servers)) {
        expect(Math.abs(count - 100)).toBeLessThanOrEqual(tolerance)
      }
    })

    it('balances by weight', async () => {
      await serve(
        'tcp',
        ['11.8.0.2', { algorithm: 'rr' }],
        [
          [c1[4], 8080, 3],
          [c2[4], 8080, 1],
        ],
      )
      const { servers } = await visits('host', tcp('11.8.0.2', 80), 200)
      expect(servers).toEqual({ 'c1:8080': 150, 'c2:8080': 50 })
    })

    it('keeps separate counters for two VIPs that are used alternately', async () => {
      const addresses = ['11.8.0.3', '11.8.0.4', '11.8.0.5'] as const
      for (const address of addresses) await serve('tcp', [address, { algorithm: 'rr' }])
      const seen = new Map<string, Set<string>>()
      for (let turn = 0; turn < 6; turn++) {
        for (const address of addresses) {
          const { exchange } = await fixture().at('host').visit(tcp(address, 80))
          const servers = seen.get(address) ?? new Set()
          seen.set(address, servers.add(exchange?.server ?? 'nobody'))
        }
      }
      for (const address of addresses) expect(seen.get(address)?.size, address).toBe(SITES.length)
    })
  })

  describe('with a hash of the client address', () => {
    const cells = [
      { what: 'maglev, tcp v4', options: { algorithm: 'maglev' }, to: tcp('11.8.1.1', 80) },
      { what: 'maglev, tcp v6', options: { algorithm: 'maglev' }, to: tcp('fd01:c::811', 80) },
      {
        what: 'affinity, udp v4',
        options: { affinitySeconds: 60 },
        to: udp('11.8.1.2', 80, false),
      },
    ] as const satisfies readonly { what: string; options: VipOptions; to: Destination }[]

    it.each(cells)('gives each client one backend: $what', async ({ options, to }) => {
      await serve(to.transport === 'tcp' ? 'tcp' : 'udp', [to.address, options])
      for (const client of CLIENTS) await only(client, to)
    })

    it.each(cells)(
      'keeps the backend while another is added and removed: $what',
      async ({ options, to }) => {
        const protocol = to.transport === 'tcp' ? 'tcp' : 'udp'
        const backends = all(to.address.includes(':') ? 6 : 4)
        await serve(protocol, [to.address, options], backends)
        const kept = await only('c1', to)
        const isKept = (_: BackendTuple, at: number) => `${SITES[at]}:8080` === kept
        const spare = backends.findIndex((backend, at) => !isKept(backend, at))
        await serve(
          protocol,
          [to.address, options],
          backends.filter((_, at) => at !== spare),
        )
        expect(await only('c1', to)).toBe(kept)
        await serve(protocol, [to.address, options], backends)
        expect(await only('c1', to)).toBe(kept)
      },
    )

    it('sends no client to a draining backend', async () => {
      const to = tcp('11.8.1.3', 80)
      const options = { affinitySeconds: 60 }
      await serve('tcp', [to.address, options])
      const first = await only('c1', to)
      const drained = all(4).map(
        ([ip, port], at): BackendTuple => [ip, port, first === `${SITES[at]}:8080` ? 0 : 1],
      )
      await serve('tcp', [to.address, options], drained)
      expect(await only('c1', to)).not.toBe(first)
    })
  })

  it('can be listed by nft with every option', async () => {
    await serve(
      'tcp',
      ['11.8.2.1', { algorithm: 'rr', drain: 7 }],
      [
        [c1[4], 8080],
        [c2[4], 8080],
        [c3[4], 8080, 0],
      ],
    )
    await serve('tcp', ['fd01:c::821', { algorithm: 'maglev', drain: 'reset' }])
    const listed = await inHost(fixture(), 'nft', 'list', 'table', 'inet', 'navstar')
    expect(listed).toMatch(/map round-robin4 \{[^}]*elements/)
    expect(listed).toMatch(/set by-client6 \{[^}]*fd01:c::821/)
  })

  it.each([
    { options: { algorithm: 'least-conn' }, name: 'algorithm' },
    { options: { algorithm: 'p2c-ewma' }, name: 'algorithm' },
    { options: { algorithm: 'rr', affinitySeconds: 5 }, name: 'algorithm' },
  ] as const)('refuses aloud: $options', ({ options, name }) => {
    const served = { ...service('tcp', ['11.8.3.1', 80], all(4)), options }
    expect(
      fixture()
        .dataplane.unsupported(served)
        .map((each) => each.name),
    ).toEqual([name])
  })
})
