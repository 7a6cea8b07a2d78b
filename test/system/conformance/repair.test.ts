import { describe, expect, it, onTestFinished } from 'vitest'
import { openPinnedMap } from '../../../src/kernel/bpf.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { encodeEndpoint, encodeVipKey } from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { NftablesDataplane } from '../../../src/l4lb/dataplane/nftables/nftables.ts'
import type { Service } from '../../../src/model/vip.ts'
import { listTamperings } from './damage.ts'
import { addForeign, FOREIGN_PORT, readForeign } from './foreign.ts'
import { ADDRESSES, BRIDGE } from './network.ts'
import { ip, RANGES } from './open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { DATAPLANES, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { SILENCE_MS } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2 } = ADDRESSES

describe.each(DATAPLANES)('the %s dataplane', (kind) => {
  let foreign: object
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
    await addForeign(opened)
    foreign = await readForeign(opened)
    await opened.put(...services())
    await expectServed(opened)
  })

  it.each(listTamperings(kind))('detects and repairs the drift when $what', async ({ inflict }) => {
    await inflict(fixture())
    const sees = async () => (await fixture().plan()).length > 0
    await expect.poll(sees, { interval: 2, timeout: WAIT_TIMEOUT_MS }).toBe(true)
    await fixture().reconcile()
    expect(await fixture().plan()).toEqual([])
    expect(await fixture().dataplane.audit()).toBe(true)
    await expectServed(fixture())
  })

  it('plans no repair for an intact state', async () => {
    expect(await fixture().plan()).toEqual([])
    expect([...fixture().dataplane.programmed.keys()]).toHaveLength(services().length)
  })

  if (kind !== 'ipvs')
    it('does not masquerade a connection that a third-party rule translates', async () => {
      const { exchange, error } = await fixture()
        .at('c2')
        .visit(udp(BRIDGE[4], FOREIGN_PORT, false))
      expect(error).toBeUndefined()
      expect(exchange?.server).toBe('c1:8080')
      expect(exchange?.client.address).toBe(c2[4])
      // The third-party rule does not masquerade, so the reply bypasses its NAT.
      expect(exchange?.source).toEqual({ address: c1[4], port: 8080 })
    })

  it('does not modify third-party tables and programs', async () => {
    expect(await readForeign(fixture())).toEqual(foreign)
  })
})

function services(): Service[] {
  return (['tcp', 'udp'] as const).flatMap((protocol) => [
    service(
      protocol,
      ['11.4.0.1', 80],
      [
        [c1[4], 8080],
        [c2[4], 8080],
      ],
    ),
    service(protocol, ['11.4.0.2', 80], []),
    service(protocol, ['fd01:c::401', 80], [[c1[6], 8080]]),
  ])
}

async function expectServed(fixture: DataplaneFixture): Promise<void> {
  const vips = [
    tcp('11.4.0.1', 80),
    udp('11.4.0.1', 80, false),
    tcp('fd01:c::401', 80),
    udp('fd01:c::401', 80),
  ]
  for (const client of ['host', 'c1', 'c2'] as const) {
    for (const vip of vips) {
      const { exchange, error } = await fixture.at(client).visit(vip)
      expect(error, `${vip.transport} ${vip.address} from ${client}`).toBeUndefined()
      expect(exchange?.source).toEqual({ address: vip.address, port: vip.port })
    }
    for (const nothing of [tcp('11.4.0.2', 80), tcp('11.4.8.8', 80), tcp('fd01:c::488', 80)]) {
      expect((await fixture.at(client).visit(nothing)).error, nothing.address).toBe('ECONNREFUSED')
    }
  }
}

describe('a new nftables table', () => {
  const fixture = useDataplaneFixture({ kind: 'nftables' }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
  })

  it('refuses no client of a VIP between its transactions', async () => {
    const kernel = await openNamespace(fixture().sandbox.paths.hostNamespace)
    const { nftables } = kernel
    const commit = nftables.transaction.bind(nftables)
    const vips = [tcp('11.4.0.1', 80), udp('11.4.0.1', 80), tcp('fd01:c::401', 80)]
    const outcomes = new Set<string | undefined>()
    const transaction: typeof commit = async (operations) => {
      const results = await commit(operations)
      for (const client of ['host', 'c2'] as const)
        for (const vip of vips) {
          const agent = fixture().at(client)
          outcomes.add((await agent.visit({ ...vip, timeoutMs: SILENCE_MS })).error)
        }
      return results
    }
    await fixture().dataplane.close()
    fixture().adopt(
      new NftablesDataplane(
        { ...kernel, nftables: Object.assign(nftables, { transaction }) },
        { ranges: RANGES, nodeIp: () => ip(ADDRESSES.host[4]) },
      ),
    )
    await fixture().put(...services())
    expect(outcomes).toContain('ETIMEDOUT')
    expect(outcomes).not.toContain('ECONNREFUSED')
    await expectServed(fixture())
  })
})

describe('a large BPF map whose value is overwritten through an open descriptor', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, (opened) => opened.serve('c1', 8080))

  it('fails the next audit, and is repaired', async () => {
    const backend = [ADDRESSES.c1[4], 8080] as const
    const services = Array.from({ length: 2000 }, (_, index) =>
      service('tcp', ['11.9.0.1', 1000 + index], [backend]),
    )
    const victim = service('tcp', ['11.9.0.2', 80], [backend])
    await fixture().put(...services, victim)
    const { pinDirectory } = fixture().sandbox
    const slots = await openPinnedMap(`${pinDirectory}/${LAYOUT_VERSION}/slots`)
    onTestFinished(() => slots.close())
    expect(await fixture().dataplane.audit()).toBe(true)
    const stranger = encodeEndpoint({ ...victim, address: ip('203.0.113.9') })
    await slots.update(Buffer.concat([encodeVipKey(victim), new Uint8Array(4)]), stranger)

    const visit = () => fixture().at('host').visit(tcp('11.9.0.2', 80))
    expect((await visit()).error).toBe('ECONNREFUSED')
    expect(await fixture().dataplane.audit()).toBe(false)
    await fixture().reconcile()
    expect((await visit()).exchange?.server).toBe('c1:8080')
    expect(await fixture().plan()).toEqual([])
  })
})
