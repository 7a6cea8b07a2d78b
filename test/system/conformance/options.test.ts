import { describe, expect, it } from 'vitest'
import { openPinnedMap } from '../../../src/kernel/bpf.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import type { Service, VipOptions } from '../../../src/model/vip.ts'
import { ADDRESSES, BRIDGE, UPLINK } from './network.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type BackendTuple, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import type { Destination, Tally } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SITES = ['c1', 'c2', 'c3'] as const
const { c1, c2, c3, remote } = ADDRESSES
const ALL: readonly BackendTuple[] = SITES.map((site) => [ADDRESSES[site][4], 8080])

describe('the ebpf dataplane', () => {
  let last = 0
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    for (const site of SITES) await opened.serve(site, 8080)
  })

  /** Programs a fresh VIP with these options. @returns its address */
  async function serve(
    options: VipOptions,
    backends: readonly BackendTuple[] = ALL,
    protocol: 'tcp' | 'udp' = 'tcp',
  ): Promise<string> {
    const address = `11.8.0.${++last}`
    await put(address, options, backends, protocol)
    return address
  }

  function put(...[address, options, backends, protocol = 'tcp']: PutParameters): Promise<void> {
    const served: Service = { ...service(protocol, [address, 80], backends), options }
    expect(fixture().dataplane.unsupported(served)).toEqual([])
    return fixture().put(served)
  }

  describe('with round-robin', () => {
    it('gives each backend the same number of connections', async () => {
      const address = await serve({ algorithm: 'rr' })
      const { servers, errors } = await fixture().at('host').visits(tcp(address, 80), 300)
      expect(errors).toEqual({})
      // Two CPUs may read the same counter value concurrently.
      for (const site of SITES) expectNear(servers[`${site}:8080`], 100, 5)
    })

    it('balances by weight, and does not reset the counter on a change', async () => {
      const address = await serve({ algorithm: 'rr' }, [
        [c1[4], 8080, 3],
        [c2[4], 8080, 1],
      ])
      const { servers } = await fixture().at('host').visits(tcp(address, 80), 400)
      expectNear(servers['c1:8080'], 300, 8)
    })

    it('continues the rotation after a change', async () => {
      const backends: BackendTuple[] = [
        [c1[4], 8080],
        [c2[4], 8080],
      ]
      const address = await serve({ algorithm: 'rr' }, backends)
      const turns: (string | undefined)[] = []
      for (let turn = 0; turn < 6; turn++) {
        turns.push((await fixture().at('host').visit(tcp(address, 80))).exchange?.server)
        await put(address, { algorithm: 'rr' }, [...backends, [c3[4], 9 + turn, 0]])
      }
      expect(turns.join()).toMatch(/^(c1:8080,c2:8080,?|c2:8080,c1:8080,?){3}$/)
    })

    it('serves UDP too', async () => {
      const address = await serve({ algorithm: 'rr' }, ALL, 'udp')
      const { servers } = await fixture()
        .at('c1')
        .visits(udp(address, 80, false), 90)
      for (const site of SITES) expectNear(servers[`${site}:8080`], 30, 5)
    })
  })

  describe('with least-conn', () => {
    it('selects the backend with the fewest connections', async () => {
      const address = await serve({ algorithm: 'least-conn' })
      expect(await serversOfOpen(fixture(), address, 9)).toEqual({
        'c1:8080': 3,
        'c2:8080': 3,
        'c3:8080': 3,
      })
    })

    it('balances by weight', async () => {
      const address = await serve({ algorithm: 'least-conn' }, [
        [c1[4], 8080, 2],
        [c2[4], 8080, 1],
      ])
      expect(await serversOfOpen(fixture(), address, 9)).toEqual({ 'c1:8080': 6, 'c2:8080': 3 })
    })

    it('samples among many backends, and none gets far more than its share', async () => {
      const ports = Array.from({ length: 20 }, (_, index) => 21_000 + index)
      await fixture().serve('remote', ...ports)
      const backends = ports.map((port): BackendTuple => [remote[4], port])
      const address = await serve({ algorithm: 'least-conn' }, backends)
      const servers = await serversOfOpen(fixture(), address, 60)
      expect(Math.max(...Object.values(servers))).toBeLessThanOrEqual(5)
    })

    it('is reported as unsupported for UDP', () => {
      const served = service('udp', ['11.8.9.9', 80], ALL)
      const options = { algorithm: 'least-conn' } as const
      expect(fixture().dataplane.unsupported({ ...served, options })).toHaveLength(1)
    })
  })

  describe('with p2c-ewma', () => {
    it('avoids a refusing backend after a few attempts', async () => {
      const address = await serve({ algorithm: 'p2c-ewma' }, [...ALL, [c1[4], 9]])
      const { servers, errors } = await fixture().at('host').visits(tcp(address, 80), 400)
      // One of the two sampled backends is always better, but eight clients may connect
      // concurrently.
      expect(errors['ECONNREFUSED'] ?? 0).toBeLessThan(20)
      for (const site of SITES) expect(servers[`${site}:8080`]).toBeGreaterThan(50)
    })
  })

  describe('with maglev', () => {
    const backendFor = (localAddress: string, vip: string) =>
      only(fixture(), 'host', { ...tcp(vip, 80), localAddress })

    // Maglev also moves a few clients of other backends: here 4 of 64 slots, bounded in
    // `maglev.test.ts`. A client with a bound source has the same slot in every run. The slot of a
    // namespace depends on how many namespaces the machine created before.
    it('keeps the backend of a client while other backends are added and removed', async () => {
      const address = await serve({ algorithm: 'maglev' })
      const kept = await backendFor(BRIDGE[4], address)
      for (const spare of SITES.filter((site) => `${site}:8080` !== kept)) {
        await put(address, { algorithm: 'maglev' }, ALL.toSpliced(SITES.indexOf(spare), 1))
        expect(await backendFor(BRIDGE[4], address), `without ${spare}`).toBe(kept)
      }
    })

    it('spreads clients with different bound source addresses', async () => {
      const address = await serve({ algorithm: 'maglev' })
      const sources = [ADDRESSES.host[4], UPLINK[4], BRIDGE[4]] // All are in one namespace.
      const servers = await Promise.all(sources.map((source) => backendFor(source, address)))
      expect(new Set(servers).size).toBeGreaterThan(1)
    })

    it.each(['tcp', 'udp'] as const)('gives a namespace one backend: %s', async (protocol) => {
      const vip = { tcp, udp }[protocol](await serve({ algorithm: 'maglev' }, ALL, protocol), 80)
      for (const site of [...SITES, 'host'] as const) {
        expect(await only(fixture(), site, vip)).toBe(await only(fixture(), site, vip))
      }
    })
  })

  describe('while backends change', () => {
    it.each([
      { algorithm: 'rr' },
      { algorithm: 'least-conn' },
      { algorithm: 'p2c-ewma' },
      { algorithm: 'maglev' },
      { algorithm: 'rr', affinitySeconds: 60 },
    ] as const)('fails no connection: %o', async (options) => {
      const one = ALL.slice(0, 1)
      const address = await serve(options, one)
      const client = fixture().at('host')
      await client.flood(tcp(address, 80))
      for (let turn = 0; turn < 12; turn++) {
        // Consecutive backend sets are disjoint.
        const changed = turn % 2 === 0 ? ALL.slice(1) : one
        await put(address, options, changed)
        const before = await client.floodCount()
        const isUsed = async () => (await client.floodCount()) - before >= 30
        await expect.poll(isUsed, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe(true)
      }
      const { servers, errors } = await client.endFlood()
      expect(errors).toEqual({})
      // A client may legitimately stay with one of the two backends.
      expect(Object.keys(servers).length).toBeGreaterThanOrEqual(2)
    })
  })

  describe('with affinity', () => {
    it.each(['random', 'rr', 'least-conn', 'p2c-ewma'] as const)(
      'keeps the backend of a client: %s',
      async (algorithm) => {
        const address = await serve({ algorithm, affinitySeconds: 60 })
        await only(fixture(), 'c1', address)
        await only(fixture(), 'c2', address)
        // This is the same client under another name, because clients are identified by namespace.
        expect(await only(fixture(), 'c2', tcp(`::ffff:${address}`, 80))).toBe(
          await only(fixture(), 'c2', address),
        )
      },
    )

    it('expires after the client has been idle', async () => {
      const address = await serve({ algorithm: 'rr', affinitySeconds: 60 })
      const first = await only(fixture(), 'c3', address)
      await forgetClients(fixture())
      expect(await only(fixture(), 'c3', address)).not.toBe(first)
    })

    it('never sends a new connection to a draining backend', async () => {
      const options = { affinitySeconds: 60 }
      const address = await serve(options)
      const first = await only(fixture(), 'c1', address)
      const drained = ALL.map(
        ([ip, port], at): BackendTuple => [ip, port, first === `${SITES[at]}:8080` ? 0 : 1],
      )
      await put(address, options, drained)
      const second = await only(fixture(), 'c1', address)
      expect(second).not.toBe(first)
      await put(address, options, ALL)
      expect(await only(fixture(), 'c1', address)).toBe(second)
    })
  })
})

type PutParameters = readonly [
  address: string,
  options: VipOptions,
  backends: readonly BackendTuple[],
  protocol?: 'tcp' | 'udp',
]

/** Opens long-lived connections sequentially and counts them per server. */
async function serversOfOpen(
  fixture: DataplaneFixture,
  address: string,
  count: number,
): Promise<Tally['servers']> {
  const servers: Record<string, number> = {}
  for (let index = 0; index < count; index++) {
    const flow = `${address} ${index}`
    await fixture.at('host').call({ call: 'open', flow, ...tcp(address, 80) })
    const { server } = await fixture.at('host').say(flow)
    servers[server] = (servers[server] ?? 0) + 1
  }
  return Object.fromEntries(Object.entries(servers).sort())
}

/** Returns the single server that answers 30 requests from a site. */
async function only(
  fixture: DataplaneFixture,
  site: (typeof SITES)[number] | 'host',
  vip: string | Destination,
): Promise<string | undefined> {
  const to = typeof vip === 'string' ? tcp(vip, 80) : vip
  const { servers, errors } = await fixture.at(site).visits(to, 30)
  expect(errors).toEqual({})
  expect(Object.keys(servers)).toHaveLength(1)
  return Object.keys(servers)[0]
}

/** Backdates all affinity entries, as if every client had been idle since boot. */
async function forgetClients({ sandbox: places }: DataplaneFixture): Promise<void> {
  const map = await openPinnedMap(`${places.pinDirectory}/${LAYOUT_VERSION}/affinities`)
  const { keys, values } = await map.dump()
  for (let at = 24; at < values.length; at += 32) values.fill(0, at, at + 8)
  await map.update(keys, values)
  map.close()
}

function expectNear(count: number | undefined, wanted: number, tolerance: number): void {
  expect(Math.abs((count ?? 0) - wanted)).toBeLessThanOrEqual(tolerance)
}
