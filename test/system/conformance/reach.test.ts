import { describe, expect, it } from 'vitest'
import { createPing, SMALL_PACKET_BYTES } from '../../../src/kernel/path-mtu.ts'
import { sendProbe } from '../../../src/kernel/probe.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Service } from '../../../src/model/vip.ts'
import { hasNftables } from './masquerade.ts'
import { ADDRESSES, BRIDGE, type Site, UPLINK } from './network.ts'
import { pairwise } from './pairwise.ts'
import { type ClientSite, service } from './rig.ts'
import type { Transport } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

/** The notation in which a client addresses a VIP, and the address family of its backends. */
const SPELLINGS = [
  { spelling: 'v4', family: 4, prefix: '' },
  { spelling: 'v6', family: 6, prefix: '' },
  { spelling: 'v4-mapped v6', family: 4, prefix: '::ffff:' },
] as const

const TRANSPORTS: readonly Transport[] = ['tcp', 'udp connected', 'udp unconnected']

const CLIENTS: readonly Site[] = ['host', 'c1', 'c2']

/** One VIP for each backend site. From `c1` to `c1`, the backend is its own client. */
const VIPS = {
  c1: { address: { 4: '11.0.0.1', 6: 'fd01:c::1' }, where: 'a container of the same host' },
  remote: { address: { 4: '11.0.0.2', 6: 'fd01:c::2' }, where: 'the remote host' },
  host: { address: { 4: '11.0.0.3', 6: 'fd01:c::3' }, where: 'a process of the host' },
} as const

type BackendSite = keyof typeof VIPS
const BACKENDS = Object.keys(VIPS) as BackendSite[]

const VIP_PORT = 80
const BACKEND_PORT = 8080

const ALL_CELLS = TRANSPORTS.flatMap((transport) =>
  SPELLINGS.flatMap((spelling) =>
    CLIENTS.flatMap((client) =>
      BACKENDS.map((backend) => ({ transport, ...spelling, client, backend })),
    ),
  ),
)
type Cell = (typeof ALL_CELLS)[number]
const CELLS = pairwise(ALL_CELLS, ({ client, backend, transport, spelling }) => [
  `${client} to ${backend}`,
  transport,
  spelling,
])

const VARIANTS = [
  { kind: 'ebpf', seesBridged: false, network: 'a bridge' },
  { kind: 'nftables', seesBridged: false, network: 'a bridge' },
  { kind: 'nftables', seesBridged: true, network: 'a bridge with bridge-nf-call-iptables' },
  { kind: 'ipvs', seesBridged: false, network: 'a bridge' },
  { kind: 'ipvs', seesBridged: true, network: 'a bridge with bridge-nf-call-iptables' },
] as const
type Variant = (typeof VARIANTS)[number]

describe.each(VARIANTS)('the $kind dataplane on $network', (variant) => {
  const { kind } = variant
  let hasTable = true
  const fixture = useDataplaneFixture(variant, async (opened) => {
    if (kind === 'ipvs') hasTable = await hasNftables(opened.sandbox)
    for (const site of BACKENDS) await opened.serve(site, BACKEND_PORT)
    await opened.put(...vips())
  })

  it.each(CELLS)(
    'serves $transport $spelling from $client to a backend on $backend',
    async (cell) => {
      const { transport, family, prefix, client, backend } = cell
      const vip = { address: `${prefix}${VIPS[backend].address[family]}`, port: VIP_PORT }
      const visit = await fixture()
        .at(client)
        .visit({ transport, ...vip })
      const exchange = visit.exchange
      expect(visit.error, 'error').toBeUndefined()
      expect(exchange?.server).toBe(`${backend}:${BACKEND_PORT}`)
      expect(exchange?.source, 'the answer comes from the VIP').toEqual(vip)
      const peer = transport === 'udp unconnected' ? undefined : vip
      expect(exchange?.peer, 'getpeername shows the VIP').toEqual(peer)
      const expected =
        kind === 'ebpf'
          ? await clientAsSeenDirectly(cell)
          : clientBehindNat({ ...variant, hasTable }, cell)
      expect(exchange?.client.address, 'client as the backend sees it').toBe(expected)
    },
  )

  it.each([4, 6] as const)('answers an IPv%i ping to a VIP from a container', async (family) => {
    const namespace = fixture().sandbox.namespacePath('c2')
    const ping = createPing(sendProbe, VIPS.remote.address[family] as Ip, namespace)
    await expect.poll(() => ping(SMALL_PACKET_BYTES), { timeout: 10_000 }).toBe('answered')
  })

  /** With eBPF, the backend sees the same client address as on a direct connection. */
  async function clientAsSeenDirectly({ transport, family, prefix, client, backend }: Cell) {
    const address = `${prefix}${ADDRESSES[backend][family]}`
    const { exchange } = await fixture()
      .at(client)
      .visit({ transport, address, port: BACKEND_PORT })
    expect(exchange?.source).toEqual({ address, port: BACKEND_PORT })
    return exchange?.client.address
  }

  describe('for processes that are not in the cgroup of the host', () => {
    const outsiders = [
      { client: 'outsider', who: 'a process in a container' },
      { client: 'remote', who: 'another host, forwarded through this one' },
    ] as const
    const all = outsiders.flatMap((outsider) =>
      BACKENDS.flatMap((backend) =>
        TRANSPORTS.flatMap((transport) =>
          ([4, 6] as const).map((family) => ({ ...outsider, backend, transport, family })),
        ),
      ),
    )
    const cells = pairwise(all, ({ client, backend, transport, family }) => [
      `${client} to ${backend}`,
      transport,
      `v${family}`,
    ])

    it.each(cells)(
      'serves $transport v$family from $who to a backend on $backend',
      async ({ client, backend, transport, family }) => {
        const vip = { address: VIPS[backend].address[family], port: VIP_PORT }
        const { exchange, error } = await fixture()
          .at(client)
          .visit({ transport, ...vip })
        expect(error).toBeUndefined()
        expect(exchange?.server).toBe(`${backend}:${BACKEND_PORT}`)
        expect(exchange?.source).toEqual(vip)
        const expected = clientBehindNat({ ...variant, hasTable }, { client, backend, family })
        expect(exchange?.client.address).toBe(expected)
      },
    )
  })
})

/**
 * nftables preserves the client's address unless the reply would bypass NAT. In that hairpin case
 * the backend sees the host's address on the shared link. If netfilter sees bridged frames, it also
 * sees those replies, so only a backend that is its own client is masqueraded. IPVS receives the
 * packet locally and makes no such distinction. The host itself sends from its node IP, which comes
 * from the route to the VIP range. A container is masqueraded towards the remote host, which might
 * have no route to the bridge, unless the kernel cannot run the nftables table of IPVS.
 */
function clientBehindNat(
  { kind, seesBridged, hasTable }: Variant & { readonly hasTable: boolean },
  { client, backend, family }: Path,
): string {
  const site = client === 'outsider' ? 'c2' : client
  const isSeen = seesBridged && kind === 'nftables'
  const turnsRound = site === backend || (backend === 'c1' && site === 'c2' && !isSeen)
  if (site !== 'host' && turnsRound) return (site === 'remote' ? UPLINK : BRIDGE)[family]
  if (hasTable && site !== 'host' && backend === 'remote') return UPLINK[family]
  return ADDRESSES[site][family]
}

interface Path {
  readonly client: ClientSite
  readonly backend: BackendSite
  readonly family: 4 | 6
}

function vips(): Service[] {
  return BACKENDS.flatMap((backend) =>
    ([4, 6] as const).flatMap((family) =>
      (['tcp', 'udp'] as const).map((protocol) =>
        service(
          protocol,
          [VIPS[backend].address[family], VIP_PORT],
          [[ADDRESSES[backend][family], BACKEND_PORT]],
        ),
      ),
    ),
  )
}
