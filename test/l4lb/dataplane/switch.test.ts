import { beforeEach, describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import type {
  Dataplane,
  DataplaneOperation,
  KernelDrift,
} from '../../../src/l4lb/dataplane/dataplane.ts'
import { SwitchableDataplane, type SwitchRequest } from '../../../src/l4lb/dataplane/switch.ts'
import type { Service, ServiceKey } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { service, servicesOf } from '../services.ts'
import { FakeEbpf } from './fake-ebpf.ts'
import { FakeNetwork } from './fake-nftables.ts'
import { converge, expectExactly } from './rounds.ts'

const WEB = service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080')
const API = service('tcp/11.0.0.2/443', '10.0.0.1:8080')

let clock: VirtualClock
let ebpf: FakeEbpf
let network: FakeNetwork
let services: Table<ServiceKey, Service>
let changes: KernelDrift[]
let steps: string[]
let dataplane: SwitchableDataplane

beforeEach(async () => {
  clock = new VirtualClock()
  ebpf = new FakeEbpf()
  network = new FakeNetwork()
  services = new Table()
  services.replace(servicesOf(WEB, API))
  changes = []
  steps = []
  dataplane = new SwitchableDataplane(noted(ebpf.dataplane()), clock)
  dataplane.onChange((change) => changes.push(change))
  await converge(dataplane, servicesOf(WEB, API))
  steps = []
})

describe('a switchable dataplane', () => {
  test('programs the new dataplane fully before activating it, then retires the old one', async () => {
    await switchTo(network.dataplane())
    expect(dataplane.kind).toBe('nftables')
    expect(steps).toEqual([
      'nftables observe',
      'nftables apply',
      'nftables observe',
      'ebpf is retired while nftables serves',
      'ebpf close',
    ])
    await expectExactly(network.dataplane(), servicesOf(WEB, API))
    expect(changes).toEqual([{ subject: 'dataplane nftables', isOwn: false }])
  })

  test('waits for packets in flight before retiring the old dataplane', async () => {
    const switching = dataplane.switchTo(order(network.dataplane()))
    await clock.advance(100)
    expect(dataplane.kind).toBe('nftables')
    expect(steps).not.toContain('ebpf is retired while nftables serves')
    await clock.advance(200)
    await switching
    expect(steps).toContain('ebpf is retired while nftables serves')
  })

  test('keeps the old dataplane and rolls back the new one if programming fails', async () => {
    const next = network.dataplane()
    next.apply = async (operations) => operations.map((operation) => ({ operation, error: FAILED }))
    const switching = switchTo(next)
    await expect(switching).rejects.toMatchObject({
      code: 'DATAPLANE_SWITCH_FAILED',
      cause: FAILED,
    })
    expect(dataplane.kind).toBe('ebpf')
    expect(steps).toEqual(['nftables observe', 'nftables apply', 'nftables close'])
    expect(changes).toEqual([])
    expect(await dataplane.audit()).toBe(true)
    await expectExactly(ebpf.dataplane(), servicesOf(WEB, API))
  })

  test.each([
    {
      what: 'cannot be read',
      break: (next: Dataplane) => (next.observe = () => Promise.reject(FAILED)),
    },
    {
      what: 'does not store the services',
      break: (next: Dataplane) => (next.apply = async () => []),
    },
  ])('does not switch if the new dataplane $what', async ({ break: breaks }) => {
    const next = network.dataplane()
    breaks(next)
    await expect(switchTo(next)).rejects.toMatchObject({ code: 'DATAPLANE_SWITCH_FAILED' })
    expect(dataplane.kind).toBe('ebpf')
  })

  test('does not switch while the desired services are incomplete', async () => {
    services = new Table()
    services.update([])
    await expect(switchTo(network.dataplane())).rejects.toMatchObject({
      code: 'DATAPLANE_SWITCH_FAILED',
    })
    expect(dataplane.kind).toBe('ebpf')
  })

  test('removes stale services that the new dataplane had from earlier use', async () => {
    await converge(network.dataplane(), servicesOf(service('tcp/11.0.0.9/80', '10.0.0.9:80')))
    await switchTo(network.dataplane())
    await expectExactly(network.dataplane(), servicesOf(WEB, API))
  })

  test('applies changes that arrive during a switch to the new dataplane', async () => {
    const later = service('tcp/11.0.0.3/80', '10.0.0.3:80')
    const key = 'tcp/11.0.0.3/80' as ServiceKey
    const switching = dataplane.switchTo(order(network.dataplane()))
    await Promise.resolve()
    const applying = dataplane.apply([{ kind: 'put', key, service: later }])
    await clock.advance(1_000)
    await Promise.all([switching, applying])
    await expectExactly(network.dataplane(), servicesOf(WEB, API, later))
  })

  test('can switch back to a retired dataplane, one switch at a time', async () => {
    const there = dataplane.switchTo(order(network.dataplane()))
    const back = dataplane.switchTo(order(ebpf.dataplane()))
    await clock.advance(1_000)
    await Promise.all([there, back])
    expect(dataplane.kind).toBe('ebpf')
    expect(steps.filter((step) => step.includes('retired'))).toEqual([
      'ebpf is retired while nftables serves',
    ])
  })

  test('forwards change events of the active dataplane only', async () => {
    await switchTo(network.dataplane())
    changes = []
    network.tell({ kind: 'nftables', subject: 'navstar', isRemoval: false })
    expect(changes).toEqual([{ subject: 'nftables navstar', isOwn: true }])
    await switchTo(ebpf.dataplane())
    changes = []
    network.tell({ kind: 'nftables', subject: 'navstar', isRemoval: false })
    expect(changes).toEqual([])
  })
})

const FAILED = new Error('the kernel says no') as never

function order(next: Dataplane): SwitchRequest {
  return {
    next: noted(next),
    desired: () => services.snapshot,
    retire: async (kind) => void steps.push(`${kind} is retired while ${dataplane.kind} serves`),
    signal: new AbortController().signal,
  }
}

async function switchTo(next: Dataplane): Promise<void> {
  const switching = dataplane.switchTo(order(next))
  switching.catch(() => undefined) // The caller awaits the result after advancing the clock.
  await clock.advance(1_000)
  await switching
}

/** Records the calls to the dataplane. */
function noted<T extends Dataplane>(it: T): T {
  const { observe, apply, close } = it
  it.observe = () => {
    steps.push(`${it.kind} observe`)
    return observe.call(it)
  }
  it.apply = (operations: readonly DataplaneOperation[]) => {
    steps.push(`${it.kind} apply`)
    return apply.call(it, operations)
  }
  it.close = () => {
    steps.push(`${it.kind} close`)
    return close.call(it)
  }
  return it
}
