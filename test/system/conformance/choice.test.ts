import { describe, expect, it } from 'vitest'
import type { DataplaneKind } from '../../../src/l4lb/dataplane/dataplane.ts'
import { ADDRESSES, ELSEWHERE } from './network.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { pairwise } from './pairwise.ts'
import { type BackendTuple, DATAPLANES, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { AT_ONCE_MS, type Destination, SILENCE_MS } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c3, remote, host } = ADDRESSES

const CONTAINERS = ['c1', 'c2', 'c3'] as const

describe.each(DATAPLANES)('the %s dataplane', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of CONTAINERS) await opened.serve(site, 8080)
    await opened.serve('remote', 8080, 9090)
    await opened.serve('host', 8888)
    for (const address of [ELSEWHERE[4], ELSEWHERE[6]]) {
      await opened.serveAt('remote', { address, port: 8888 })
    }
  })

  it('spreads connections over all of 64 backends', async () => {
    const ports = Array.from({ length: 64 }, (_, index) => 20_000 + index)
    await fixture().serve('remote', ...ports)
    const backends = ports.map((port): BackendTuple => [remote[4], port])
    await fixture().put(service('tcp', ['11.1.0.3', 80], backends))
    const tally = await fixture().at('c1').visits(tcp('11.1.0.3', 80), 1200)
    expect(tally.errors).toEqual({})
    expect(Object.keys(tally.servers).length).toBe(64)
  })

  describe('immediately refuses', () => {
    const refused = [
      { what: 'a VIP without backends', v4: ['11.1.1.1', 80], v6: ['fd01:c::111', 80] },
      { what: 'a VIP whose only backend drains', v4: ['11.1.1.2', 80], v6: ['fd01:c::112', 80] },
      {
        what: 'a port of a VIP that has no service',
        v4: ['11.1.1.1', 81],
        v6: ['fd01:c::111', 81],
      },
      {
        what: 'an unused address in the VIP range',
        v4: ['11.9.9.9', 80],
        v6: ['fd01:c::9', 80],
      },
    ] as const
    const all = refused.flatMap(({ what, v4, v6 }) =>
      (['host', 'c1'] as const).flatMap((client) =>
        [v4, v6, [`::ffff:${v4[0]}`, v4[1]] as const].flatMap(([address, port], spelling) =>
          [tcp(address, port), udp(address, port), udp(address, port, false)].map((to) => ({
            what,
            client,
            spelling,
            to,
          })),
        ),
      ),
    )
    const cells = pairwise(all, ({ what, client, spelling, to }) => [
      what,
      `${to.transport} from ${client}`,
      `${spelling}`,
    ])

    it.each(cells)('$to.transport to $what ($to.address) from $client', async ({ client, to }) => {
      await putEmpty(fixture())
      const expected = kind === 'ebpf' ? 'ECONNREFUSED' : refusalOfPackets(kind, client, to)
      const timeout = expected === 'ETIMEDOUT' ? { timeoutMs: SILENCE_MS } : {}
      const { error, durationMs } = await fixture()
        .at(client)
        .visit({ ...to, ...timeout })
      expect(error).toBe(expected)
      if (expected !== 'ETIMEDOUT') expect(durationMs).toBeLessThan(AT_ONCE_MS)
    })
  })

  describe('does not translate', () => {
    it.each([
      {
        what: 'an address outside the VIP ranges',
        to: tcp(ELSEWHERE[4], 8888),
        server: 'remote:8888',
      },
      {
        what: 'an IPv6 address outside the VIP ranges',
        to: tcp(ELSEWHERE[6], 8888),
        server: 'remote:8888',
      },
      {
        what: 'a datagram to an address outside the VIP ranges',
        to: udp(ELSEWHERE[4], 8888),
        server: 'remote:8888',
      },
      { what: 'a direct connection to a backend', to: tcp(c1[4], 8080), server: 'c1:8080' },
      { what: 'a direct datagram to a backend', to: udp(c1[6], 8080, false), server: 'c1:8080' },
      {
        what: 'a host port that a VIP also uses',
        to: tcp(host[4], 8888),
        server: 'host:8888',
      },
      {
        what: 'a datagram to a host port that a VIP also uses',
        to: udp(host[6], 8888),
        server: 'host:8888',
      },
    ])('$what', async ({ to, server }) => {
      await fixture().put(
        service('tcp', ['11.1.2.1', 8888], [[c1[4], 8080]]),
        service('udp', ['11.1.2.1', 8888], [[c1[4], 8080]]),
        service('tcp', ['fd01:c::121', 8888], [[c1[6], 8080]]),
      )
      for (const client of ['host', 'c2'] as const) {
        const { exchange } = await fixture().at(client).visit(to)
        expect(exchange?.server).toBe(server)
        expect(exchange?.source).toEqual({ address: to.address, port: to.port })
        const vip = await fixture().at(client).visit(tcp('11.1.2.1', 8888))
        expect(vip.exchange?.server).toBe('c1:8080')
      }
    })
  })

  describe('serves', () => {
    it.each([
      { what: 'v4', address: '192.0.2.80', backend: c1[4] },
      { what: 'v6', address: '2001:db8::80', backend: c1[6] },
    ])('a literal VIP outside the ranges, $what', async ({ address, backend }) => {
      for (const protocol of ['tcp', 'udp'] as const) {
        await fixture().put(service(protocol, [address, 80], [[backend, 8080]]))
      }
      for (const to of [tcp(address, 80), udp(address, 80), udp(address, 80, false)]) {
        for (const client of ['host', 'c2'] as const) {
          expect(await serverOf(fixture(), client, to)).toBe('c1:8080')
        }
      }
    })

    it('TCP and UDP on the same address and port independently', async () => {
      await fixture().put(service('tcp', ['11.1.3.1', 80], [[c1[4], 8080]]))
      expect((await fixture().at('c2').visit(udp('11.1.3.1', 80))).error).toBe('ECONNREFUSED')
      await fixture().put(service('udp', ['11.1.3.1', 80], [[c3[4], 8080]]))
      expect(await serverOf(fixture(), 'c2', tcp('11.1.3.1', 80))).toBe('c1:8080')
      expect(await serverOf(fixture(), 'c2', udp('11.1.3.1', 80))).toBe('c3:8080')
      await fixture().remove(service('tcp', ['11.1.3.1', 80], []))
      expect((await fixture().at('c2').visit(tcp('11.1.3.1', 80))).error).toBe('ECONNREFUSED')
      expect(await serverOf(fixture(), 'c2', udp('11.1.3.1', 80))).toBe('c3:8080')
    })

    it('a backend behind two VIPs, replying from the VIP that was used', async () => {
      const [first, second] = [tcp('11.1.4.1', 80), tcp('11.1.4.2', 81)]
      for (const { address, port } of [first, second]) {
        await fixture().put(service('tcp', [address, port], [[remote[4], 9090]]))
        await fixture().put(service('udp', [address, port], [[remote[4], 9090]]))
      }
      for (const to of [first, second, udp('11.1.4.1', 80, false), udp('11.1.4.2', 81, false)]) {
        const { exchange } = await fixture().at('c1').visit(to)
        expect(exchange?.source).toEqual({ address: to.address, port: to.port })
      }
      const many = [first, second].map((to) => fixture().at('c1').visits(to, 100))
      for (const tally of await Promise.all(many))
        expect(tally.servers).toEqual({ 'remote:9090': 100 })
    })

    const asked = (['host', 'c1', 'outsider'] as const).flatMap((client) => [
      { client, family: 4 as const, addresses: ['11.1.5.1', '11.1.5.2'] },
      { client, family: 6 as const, addresses: ['fd01:c::151', 'fd01:c::152'] },
    ])

    it.for(asked)(
      'a backend through two VIPs from one source port: $client, v$family',
      async (cell, { skip }) => {
        skip(
          kind === 'ipvs',
          'reason: IPVS keeps the port of the client (docs/reference/limits.md)',
        )
        const { client, family, addresses } = cell
        // The first ports of each half of the port range have no counterpart in the other half.
        const localPort = (family === 4 ? 20_000 : 33_000) + asked.indexOf(cell)
        for (const address of addresses) {
          const backends = [[remote[family], 9090]] as const
          await fixture().put(service('tcp', [address, 80], backends))
          await fixture().put(service('udp', [address, 80], backends))
          const answer = openFlow(fixture(), address, { client, ...tcp(address, 80), localPort })
          expect(await answer, address).toBe('remote:9090')
        }
        for (const flow of addresses)
          expect(await probeFlow(fixture(), flow, client)).toBe('remote:9090')
        const targets = addresses.map((address) => ({ address, port: 80 }))
        const sources = await fixture().at(client).call({ call: 'ask', targets, localPort })
        expect(sources).toHaveLength(targets.length)
        expect(sources).toEqual(expect.arrayContaining(targets))
        const mixed = [...targets.slice(1), { address: remote[family], port: 9090 }]
        const inTurn = { targets: [...mixed, ...mixed], localPort: localPort + 10, isInTurn: true }
        expect(
          await fixture()
            .at(client)
            .call({ call: 'ask', ...inTurn }),
        ).toEqual(inTurn.targets)
      },
    )
  })
})

/**
 * The errors that a client can get from a dataplane that translates packets. As with any closed
 * port, the ICMP error reaches connected sockets only. When IPVS rejects a locally generated
 * packet, the kernel returns EPERM by design. With IPVS, an address without a service is a local
 * address.
 */
function refusalOfPackets(
  kind: DataplaneKind,
  client: 'host' | 'c1',
  { transport, address, port }: Destination,
): string {
  const isService = port === 80 && /^(::ffff:)?(11.1.1.[12]|fd01:c::11[12])$/.test(address)
  if (transport === 'tcp') return 'ECONNREFUSED'
  if (client === 'host' && kind === 'ipvs' && isService) return 'EPERM'
  return transport === 'udp connected' ? 'ECONNREFUSED' : 'ETIMEDOUT'
}

async function putEmpty(fixture: DataplaneFixture): Promise<void> {
  for (const protocol of ['tcp', 'udp'] as const) {
    await fixture.put(
      service(protocol, ['11.1.1.1', 80], []),
      service(protocol, ['fd01:c::111', 80], []),
      service(protocol, ['11.1.1.2', 80], [[c1[4], 8080, 0]]),
      service(protocol, ['fd01:c::112', 80], [[c1[6], 8080, 0]]),
    )
  }
}

async function serverOf(fixture: DataplaneFixture, client: 'host' | 'c2', to: Destination) {
  const { exchange, error } = await fixture.at(client).visit(to)
  return exchange?.server ?? error
}
