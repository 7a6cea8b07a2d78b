import { describe, expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { AcceleratedDataplane } from '../../../src/l4lb/dataplane/accelerated.ts'
import type { KernelDrift } from '../../../src/l4lb/dataplane/dataplane.ts'
import { bpfMapMatchesVipRanges } from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { removeIdleTable } from '../../../src/l4lb/dataplane/nftables/retire.ts'
import { parseCidr, type RangeInUse } from '../../../src/model/cidr.ts'
import { FakeBpfMap } from '../../../testbed/fakes/bpf-map.ts'
import { service, servicesOf } from '../services.ts'
import { FakeEbpf, RANGES } from './fake-ebpf.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { converge, expectExactly, round, testRounds } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const API = service('tcp/11.0.0.2/443', '10.0.0.1:8080')
const BOTH = servicesOf(WEB, API)

/** An in-memory host with BPF maps and nftables. */
class FakeHost {
  readonly ebpf = new FakeEbpf()
  readonly network = new FakeNetwork()
  readonly rangesInUse = new Table<string, RangeInUse>()
  isForwarding = true
  hasNftables = true
  onNetconf: () => void = () => undefined

  get hasTable(): boolean {
    return this.network.nftables.tableNames.includes('navstar')
  }

  dataplane(): AcceleratedDataplane {
    const { nftables, routes, conntrack } = this.network
    const kernel = { nftables, routes, conntrack }
    return new AcceleratedDataplane(
      this.ebpf.dataplane(this.rangesInUse),
      {
        isForwarding: async () => this.isForwarding,
        watchForwarding: (listener) => {
          this.onNetconf = listener
        },
        hasTable: async () => this.hasTable,
        openTable: async () => {
          if (!this.hasNftables) throw new Error('nf_tables is missing')
          return {
            dataplane: this.network.dataplane({ isListening: false }),
            sweep: (services) => removeIdleTable(kernel, services),
          }
        },
        trackOpenConnections: async () => undefined,
        close: () => undefined,
      },
      { isHostOnly: false, log: silentLog },
    )
  }
}

describe('the socket hooks in front of nftables', () => {
  testRounds(() => new FakeHost())

  test('creates the table once the host forwards, and removes it afterwards', async () => {
    const host = Object.assign(new FakeHost(), { isForwarding: false })
    const dataplane = host.dataplane()
    const changes: KernelDrift[] = []
    dataplane.onChange((change) => changes.push(change))
    await converge(dataplane, BOTH)
    expect(host.hasTable).toBe(false)
    host.isForwarding = true
    host.onNetconf()
    await expect.poll(() => changes).toMatchObject([{ isOwn: false }])
    await converge(dataplane, BOTH)
    await expectExactly(host.network.dataplane(), BOTH)
    host.isForwarding = false
    host.onNetconf()
    await dataplane.poll()
    expect(host.hasTable).toBe(false)
    expect(await round(dataplane, BOTH)).toEqual([])
  })

  test('finds a detached program in a poll, and an edited map only in an audit', async () => {
    const host = new FakeHost()
    const dataplane = host.dataplane()
    dataplane.onChange(() => undefined)
    await converge(dataplane, BOTH)
    host.ebpf.contents.slots.entries.clear()
    expect([await dataplane.poll(), await dataplane.audit()]).toEqual([true, false])
    // A change of the host alone would not cause a dump of the maps.
    host.network.tell({ kind: 'link', subject: 'eth0', isRemoval: false })
    await converge(dataplane, BOTH)
    await expectExactly(host.ebpf.dataplane(), BOTH)
    host.ebpf.attached.delete('connect4')
    expect(await dataplane.poll()).toBe(false)
  })

  test('deletes the entry of a socket that has not sent its SYN between two audits', async () => {
    const host = new FakeHost()
    const dataplane = host.dataplane()
    await converge(dataplane, BOTH)
    const { connections } = host.ebpf.contents
    connections.edit(new Uint8Array(8), new Uint8Array(56))
    await dataplane.audit()
    expect(connections.entries.size).toBe(1)
    await dataplane.audit()
    expect(connections.entries.size).toBe(0)
  })

  test('keeps an inherited table until the hooks have all of its services', async () => {
    const host = Object.assign(new FakeHost(), { isForwarding: false })
    await converge(host.network.dataplane(), BOTH)
    const dataplane = host.dataplane()
    await round(dataplane, servicesOf(WEB), false)
    await dataplane.poll()
    await expectExactly(host.network.dataplane(), BOTH)
    await converge(dataplane, BOTH)
    await dataplane.poll()
    expect(host.hasTable).toBe(false)
  })

  test('balances local sockets without nf_tables, and reports the clients that it cannot serve', async () => {
    const host = Object.assign(new FakeHost(), { hasNftables: false })
    const dataplane = host.dataplane()
    await converge(dataplane, BOTH)
    await expectExactly(host.ebpf.dataplane(), BOTH)
    expect(dataplane.problems()).toMatchObject([{ code: 'FORWARDED_TRAFFIC_NOT_BALANCED' }])
  })

  test('stops refusing sockets in a VIP range once the host uses a part of it', async () => {
    const host = new FakeHost()
    const dataplane = host.dataplane()
    const changes: KernelDrift[] = []
    dataplane.onChange((change) => changes.push(change))
    await converge(dataplane, BOTH)
    const cidr = parseCidr('11.5.0.0/24') ?? expect.fail()
    host.rangesInUse.replace(new Map([['vpn', { name: 'a route', cidr, kind: 'route' }]]))
    await expect.poll(() => changes).toMatchObject([{ isOwn: false }])
    await converge(dataplane, BOTH)
    const { values } = await new FakeBpfMap(host.ebpf.contents.ranges).dump()
    expect(bpfMapMatchesVipRanges(values, RANGES.slice(1))).toBe(true)
  })

  test('repairs a deleted table', async () => {
    const host = new FakeHost()
    const dataplane = host.dataplane()
    dataplane.onChange(() => undefined)
    await converge(dataplane, BOTH)
    await host.network.write({ kind: 'deleteTable', table: 'navstar' })
    await converge(dataplane, BOTH)
    await expectExactly(host.network.dataplane(), BOTH)
  })
})
