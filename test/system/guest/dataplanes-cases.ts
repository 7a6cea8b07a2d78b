/**
 * Cases that every dataplane must pass in the same distribution kernel. The full conformance suite
 * runs in cheaper environments.
 */
import assert from 'node:assert/strict'
import { DATAPLANE_ORDER, type DataplaneKind } from '../../../src/l4lb/dataplane/dataplane.ts'
import type { Service } from '../../../src/model/vip.ts'
import { inHost } from '../conformance/damage.ts'
import { ADDRESSES } from '../conformance/network.ts'
import { type DataplaneFixture, service, tcp, udp } from '../conformance/rig.ts'

export interface DataplaneCase {
  readonly name: string
  /** @throws AssertionError if the case fails */
  readonly prove: (rig: DataplaneFixture) => Promise<void>
}

/** The locations of the backends. Both also act as clients. */
export const BACKENDS = ['c1', 'host'] as const

export const DCOS_NET_CASE = 'the connections of dcos-net’s IPVS services survive a migration'

const PORT = 8080
const EMPTY = { 4: '11.6.0.2', 6: 'fd01:c::602' } as const

/** One single-backend VIP per location. From c1 to c1, the reply would bypass the NAT. */
const REACHED = [
  { to: tcp('11.6.1.1', 80), client: 'host', backend: 'c1' },
  { to: tcp('fd01:c::611', 80), client: 'c1', backend: 'host' },
  { to: udp('11.6.1.2', 80), client: 'c1', backend: 'c1' },
  { to: udp('fd01:c::612', 80), client: 'host', backend: 'c1' },
] as const

/** Like Docker's port mappings: redirects port 80 of every local address to a decoy server. */
const PORT_MAPS = [
  'add table inet mapper',
  ...['prerouting', 'output'].flatMap((hook) => [
    `add chain inet mapper ${hook} { type nat hook ${hook} priority -100; }`,
    ...(['ip', 'ip6'] as const).flatMap((family) =>
      ['tcp', 'udp'].map((protocol) => {
        const trap = family === 'ip' ? `${ADDRESSES.c3[4]}:9` : `[${ADDRESSES.c3[6]}]:9`
        const local = `meta nfproto ${family === 'ip' ? 'ipv4' : 'ipv6'} fib daddr type local`
        return `add rule inet mapper ${hook} ${local} ${protocol} dport 80 dnat ${family} to ${trap}`
      }),
    ),
  ]),
].join('\n')

const EVERY_DATAPLANE: readonly DataplaneCase[] = [
  ...REACHED.map((way) => ({
    name: `serves ${way.to.transport} v${familyOf(way.to.address)} from ${way.client} to a backend on ${way.backend}`,
    prove: (rig: DataplaneFixture) => expectServed(rig, way),
  })),
  ...([4, 6] as const).map((family) => ({
    name: `refuses tcp v${family} to a VIP without backends`,
    prove: async (rig: DataplaneFixture) => {
      const { error } = await rig.at('host').visit(tcp(EMPTY[family], 80))
      assert.equal(error, 'ECONNREFUSED')
    },
  })),
]

/**
 * The other dataplanes are tested for this on hosts. IPVS differs because its VIPs are local
 * addresses.
 */
const ONLY_IPVS: DataplaneCase = {
  name: 'serves a VIP whose port others map at all addresses of the host',
  prove: async (rig) => {
    await inHost(rig, 'nft', PORT_MAPS)
    for (const way of REACHED) await expectServed(rig, way)
  },
}

export function casesOf(dataplane: DataplaneKind): readonly DataplaneCase[] {
  return dataplane === 'ipvs' ? [...EVERY_DATAPLANE, ONLY_IPVS] : EVERY_DATAPLANE
}

async function expectServed(
  rig: DataplaneFixture,
  { to, client, backend }: (typeof REACHED)[number],
): Promise<void> {
  const { exchange, error } = await rig.at(client).visit(to)
  assert.equal(error, undefined)
  const vip = { address: to.address, port: to.port }
  assert.equal(exchange?.server, `${backend}:${PORT}`)
  assert.deepEqual({ source: exchange.source, peer: exchange.peer }, { source: vip, peer: vip })
}

export function caseName(dataplane: DataplaneKind, { name }: DataplaneCase): string {
  return `dataplane ${dataplane} ${name}`
}

/** Returns the names of all cases that the guest reports. */
export function allNames(): readonly string[] {
  return [
    DCOS_NET_CASE,
    ...DATAPLANE_ORDER.flatMap((dataplane) =>
      casesOf(dataplane).map((each) => caseName(dataplane, each)),
    ),
  ]
}

export function services(): Service[] {
  return [
    ...([4, 6] as const).map((family) => service('tcp', [EMPTY[family], 80], [])),
    ...REACHED.map(({ to: { transport, address, port }, backend }) =>
      service(
        transport === 'tcp' ? 'tcp' : 'udp',
        [address, port],
        [[ADDRESSES[backend][familyOf(address)], PORT]],
      ),
    ),
  ]
}

function familyOf(address: string): 4 | 6 {
  return address.includes(':') ? 6 : 4
}
