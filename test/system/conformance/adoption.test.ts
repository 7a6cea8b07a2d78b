import { readdir } from 'node:fs/promises'
import { describe, expect, it } from 'vitest'
import { readBpfLinkState } from '../../../src/kernel/bpf.ts'
import { CGROUP_PROGRAMS } from '../../../src/l4lb/dataplane/ebpf/ebpf.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { serveAndDie } from './dataplane-process.ts'
import { ADDRESSES } from './network.ts'
import { openDataplaneAt } from './open-dataplane.ts'
import { DATAPLANES, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'
import { writesDuring } from './write-monitor.ts'

const { c1, c2 } = ADDRESSES

/** Loading the eBPF programs takes a quarter of a second. */
const CYCLES = 4

describe.each(DATAPLANES)('the %s dataplane', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
    await opened.put(...services())
  })

  it('keeps new and open connections working after it is closed', async () => {
    await fixture()
      .at('host')
      .call({ call: 'open', flow: 'kept', ...tcp('11.3.0.1', 80) })
    const { server } = await fixture().at('host').say('kept')
    await fixture().dataplane.close()
    await expectServed(fixture())
    expect((await fixture().at('host').say('kept')).server).toBe(server)
    fixture().adopt(await fixture().openDataplane())
  })

  it('adopts the state of a previous instance without writing', async () => {
    const before = await identities(fixture())
    const { result: keys, written } = await writesDuring(fixture(), async () => {
      const second = await fixture().openDataplane()
      expect(await fixture().plan(second)).toEqual([])
      await second.close()
      return [...second.programmed.keys()]
    })
    expect(keys.sort()).toEqual(services().map(serviceKeyOf).sort())
    expect(written).toEqual([])
    expect(await identities(fixture())).toEqual(before)
  })

  it('updates and removes the services that it adopted', async () => {
    const second = await fixture().openDataplane()
    await fixture().dataplane.close()
    fixture().adopt(second)
    await fixture().put(service('tcp', ['11.3.0.1', 80], [[c2[4], 8080]]))
    expect((await fixture().at('host').visits(tcp('11.3.0.1', 80), 50)).servers).toEqual({
      'c2:8080': 50,
    })
    await fixture().remove(service('tcp', ['11.3.0.1', 80], []))
    expect((await fixture().at('host').visit(tcp('11.3.0.1', 80))).error).toBe('ECONNREFUSED')
    await fixture().put(...services())
    expect(await fixture().plan()).toEqual([])
  })

  it('keeps traffic working when its process is killed; the next process adopts the state', async () => {
    const later = service('tcp', ['11.3.0.9', 80], [[c1[4], 8080]])
    await fixture().dataplane.close()
    await serveAndDie(fixture(), [...services(), later])
    await expectServed(fixture())
    expect((await fixture().at('c2').visit(tcp('11.3.0.9', 80))).exchange?.server).toBe('c1:8080')
    const next = await fixture().openDataplane()
    fixture().adopt(next)
    const plan = await fixture().plan()
    // The table also loses the VIP's address, which is not owned by one service.
    const sweep = fixture().kind === 'ipvs' ? [] : [{ kind: 'sweep', entries: 1 }]
    expect(plan).toEqual([{ kind: 'remove', key: 'tcp/11.3.0.9/80' }, ...sweep])
    await fixture().reconcile()
    expect(await fixture().plan()).toEqual([])
  })

  it('closes every file that it opens', async () => {
    const cycle = async () => {
      const dataplane = await openDataplaneAt(kind, fixture().sandbox.paths)
      await dataplane.observe()
      await dataplane.close()
    }
    await cycle() // The first cycle opens files that the process keeps for its lifetime.
    const before = await openFiles()
    for (let count = 0; count < CYCLES; count++) {
      await cycle()
      // Closing finishes promptly on another thread, long before the garbage collector would run.
      await expect.poll(openFiles, { interval: 1, timeout: 2_000 }).toBeLessThanOrEqual(before)
    }
  })
})

function services(): Service[] {
  return (['tcp', 'udp'] as const).flatMap((protocol) => [
    service(
      protocol,
      ['11.3.0.1', 80],
      [
        [c1[4], 8080],
        [c2[4], 8080, 2],
      ],
    ),
    service(
      protocol,
      ['fd01:c::301', 80],
      [
        [c1[6], 8080],
        [c2[6], 8080, 0],
      ],
    ),
    service(protocol, ['11.3.0.2', 80], []),
  ])
}

async function expectServed(fixture: DataplaneFixture): Promise<void> {
  for (const client of ['host', 'c2'] as const) {
    for (const vip of [tcp('11.3.0.1', 80), udp('11.3.0.1', 80, false), tcp('fd01:c::301', 80)]) {
      const { exchange } = await fixture.at(client).visit(vip)
      expect(exchange?.source).toEqual({ address: vip.address, port: vip.port })
    }
    expect((await fixture.at(client).visit(tcp('11.3.0.2', 80))).error).toBe('ECONNREFUSED')
  }
}

/** Returns the kernel IDs of the attached programs. */
async function identities({
  kind,
  sandbox: places,
}: DataplaneFixture): Promise<(number | undefined)[]> {
  if (kind !== 'ebpf') return []
  const pins = CGROUP_PROGRAMS.map(
    (program) => `${places.pinDirectory}/${LAYOUT_VERSION}/link-${program}`,
  )
  return (await Promise.all(pins.map(readBpfLinkState))).map((state) => state?.programId)
}

async function openFiles(): Promise<number> {
  return (await readdir('/proc/self/fd')).length
}
