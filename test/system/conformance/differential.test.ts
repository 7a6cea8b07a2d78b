/**
 * Generates random services and connections, and compares each dataplane with the reference model.
 */
import { describe, expect, it } from 'vitest'
import { seed } from '../../../dev/seed.ts'
import { type Random, seededRandom } from '../../../src/base/random.ts'
import type { ConntrackFilter } from '../../../src/kernel/conntrack.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { cidrContains } from '../../../src/model/cidr.ts'
import {
  formatEndpoint,
  type Service,
  type ServiceAddress,
  type ServiceKey,
  serviceKeyOf,
} from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { ip, RANGES } from './open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { evaluate, type ModelState } from './reference-model.ts'
import { type BackendTuple, DATAPLANES, type DataplaneFixture, service } from './rig.ts'
import type { Destination } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SITES = ['c1', 'c2', 'c3', 'remote'] as const
const PORTS = [8080, 8081] as const
/** `TABLES=100 npm run test:system differential` generates more tables. */
const TABLES = Number(process.env['TABLES'] ?? 4)
const SERVICES_PER_TABLE = 6
/** Enough connections to expose a share that is off by a third, with few false alarms. */
const VISITS = 240

describe.each(DATAPLANES)('the %s dataplane behaves like the reference model', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of SITES) await opened.serve(site, ...PORTS)
  })

  it.each(Array.from({ length: TABLES }, (_, index) => seed + index))(
    'with the table of seed %i',
    async (seed) => {
      const random = seededRandom(seed)
      const table = drawTable(random, seed % 256)
      await fixture().put(...table.values())
      const answered = new Map<ServiceKey, Servers>()
      for (const attempt of drawAttempts(random, table)) {
        const servers = await compare(fixture(), attempt, table)
        const key = serviceKeyOf(attempt.to)
        // Some destinations are requested twice.
        if (attempt.transport === 'tcp') answered.set(key, sumOf(answered.get(key), servers))
      }
      await expectCounted(fixture(), answered)
      await fixture().remove(...table.values())
      if (kind === 'nftables') await expectNoFlows(fixture(), table)
    },
  )
})

type Table = ReadonlyMap<ServiceKey, Service>

/** The number of connections that each server, such as `c1:8080`, answered. */
type Servers = Readonly<Record<string, number>>

interface DrawnAttempt {
  readonly to: ServiceAddress
  readonly transport: Destination['transport']
  readonly client: 'host' | 'c1' | 'c3'
}

/** @returns the servers that answered */
async function compare(
  fixture: DataplaneFixture,
  { to, transport, client }: DrawnAttempt,
  table: Table,
): Promise<Servers> {
  const verdict = evaluate(to, buildModelState(table))
  const what = `${transport} from ${client} to ${serviceKeyOf(to)}`
  const destination = { transport, address: to.address, port: to.port }
  if (verdict.kind !== 'balanced') {
    const { exchange, error } = await fixture.at(client).visit({ ...destination, timeoutMs: 300 })
    expect(exchange, `${what}: ${verdict.kind}`).toBeUndefined()
    expect(error, what).toBeDefined()
    return {}
  }
  const { servers, errors } = await fixture.at(client).visits(destination, VISITS)
  expect(errors, what).toEqual({})
  const expected = new Map([...verdict.shares].map(([at, share]) => [serverAt(at), share]))
  expect([...expected.keys()], what).toEqual(expect.arrayContaining(Object.keys(servers)))
  for (const [server, share] of expected) {
    // Allows five standard deviations, which chance exceeds once in a few million runs.
    const spread = 5 * Math.sqrt(VISITS * share * (1 - share))
    expect(Math.abs((servers[server] ?? 0) - VISITS * share), `${what}: ${server}`).toBeLessThan(
      spread + 1,
    )
  }
  return servers
}

function sumOf(before: Servers = {}, more: Servers): Servers {
  const names = new Set([...Object.keys(before), ...Object.keys(more)])
  return Object.fromEntries(
    [...names].map((name) => [name, (before[name] ?? 0) + (more[name] ?? 0)]),
  )
}

/** The dataplane's own statistics must agree. IPVS updates its counters every two seconds. */
async function expectCounted(
  { dataplane }: DataplaneFixture,
  answered: ReadonlyMap<ServiceKey, Servers>,
): Promise<void> {
  const counted = async () => {
    const statistics = await dataplane.statistics()
    return [...answered.keys()].map((key) => {
      const used = (statistics.get(key) ?? []).filter(({ connections = 0 }) => connections > 0)
      return used.map((each) => `${key} ${serverAt(formatEndpoint(each))} ${each.connections}`)
    })
  }
  const expected = [...answered].map(([key, servers]) =>
    Object.entries(servers).map(([server, count]) => `${key} ${server} ${count}`),
  )
  const sorted = (rows: readonly string[][]) => rows.flat().sort()
  await expect
    .poll(async () => sorted(await counted()), { interval: 50, timeout: WAIT_TIMEOUT_MS })
    .toEqual(sorted(expected))
}

function buildModelState(table: Table): ModelState {
  return {
    serviceAt: (address) => table.get(serviceKeyOf(address)),
    isInRange: (address) => RANGES.some((range) => cidrContains(range, address)),
  }
}

/** Uses few addresses and ports, so that services share an address across ports and protocols. */
function drawTable(random: Random, number: number): Table {
  const table = new Map<ServiceKey, Service>()
  for (let index = 0; index < SERVICES_PER_TABLE; index++) {
    const family = pick(random, [4, 6] as const)
    const drawn = service(
      pick(random, ['tcp', 'udp'] as const),
      [addressOf(random, { family, number }), pick(random, [80, 81])],
      drawBackends(random, family),
    )
    table.set(serviceKeyOf(drawn), drawn)
  }
  return table
}

/** Generates zero, one or several backends. A few are draining and a few have higher weights. */
function drawBackends(random: Random, family: 4 | 6): BackendTuple[] {
  const all = SITES.flatMap((site) => PORTS.map((port) => [ADDRESSES[site][family], port] as const))
  return all
    .filter(() => random.next() < 0.35)
    .map(([address, port]): BackendTuple => [address, port, pick(random, [1, 1, 1, 0, 2, 3])])
    .sort()
}

function drawAttempts(random: Random, table: Table): DrawnAttempt[] {
  const near = [...table.values()]
  const missing = near.slice(0, 2).map((each) => {
    return { ...each, protocol: each.protocol === 'tcp' ? ('udp' as const) : ('tcp' as const) }
  })
  return [...near, ...missing].map((to) => ({
    to,
    transport:
      to.protocol === 'tcp' ? 'tcp' : pick(random, ['udp connected', 'udp unconnected'] as const),
    client: pick(random, ['host', 'c1', 'c3'] as const),
  }))
}

/** No UDP flow may outlive its service, because the next table may reuse it with other backends. */
async function expectNoFlows(fixture: DataplaneFixture, table: Table): Promise<void> {
  const namespace = await openNamespace(fixture.sandbox.namespacePath('host'))
  const served = [...table.values()].filter(({ protocol }) => protocol === 'udp')
  const flows = served.map(({ address, port }): ConntrackFilter => {
    return { protocol: 'udp', originalDestination: { address, port } }
  })
  const left = async () => {
    const entries = await namespace.conntrack.entries(flows)
    return entries.filter(({ original, reply }) => {
      return original.destination.address !== reply.source.address
    })
  }
  await expect.poll(left, { interval: 2, timeout: WAIT_TIMEOUT_MS }).toEqual([])
  namespace.close()
}

/**
 * Where connections are counted, each table has its own addresses. IPVS also ends UDP flows only at
 * their next packet.
 */
function addressOf(
  random: Random,
  { family, number }: { readonly family: 4 | 6; readonly number: number },
): string {
  const last = 1 + Math.floor(random.next() * 3)
  return family === 4 ? `11.7.${number}.${last}` : `fd01:c::7:${number.toString(16)}:${last}`
}

/** `172.30.0.11:8080` → `c1:8080`. */
function serverAt(endpoint: string): string {
  for (const site of SITES) {
    for (const address of Object.values(ADDRESSES[site])) {
      for (const port of PORTS) {
        const text = formatEndpoint({ address: ip(address), port })
        if (text === endpoint) return `${site}:${port}`
      }
    }
  }
  throw new Error(`no server at ${endpoint}`)
}

function pick<T>(random: Random, all: readonly T[]): T {
  const drawn = all[Math.floor(random.next() * all.length)]
  if (drawn === undefined) throw new Error('nothing to draw from')
  return drawn
}
