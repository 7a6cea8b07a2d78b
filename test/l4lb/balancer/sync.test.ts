import { beforeEach, describe, expect, test } from 'vitest'
import { EntryCache } from '../../../src/base/entry-cache.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { silentLog } from '../../../src/base/log.ts'
import type { Reconciler } from '../../../src/base/reconciler.ts'
import { Table } from '../../../src/base/table.ts'
import { ServiceSync } from '../../../src/l4lb/balancer/sync.ts'
import {
  type ApplyOutcome,
  type DataplaneOperation,
  isServiceChange,
  type ServiceBackend,
} from '../../../src/l4lb/dataplane/dataplane.ts'
import { formatService } from '../../../src/l4lb/dataplane/diff.ts'
import type { Service, ServiceKey } from '../../../src/model/vip.ts'
import { serviceKeyOf } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { service, servicesOf } from '../services.ts'

const A = service('tcp/11.0.0.1/80', '10.0.0.1:8080')
const B = service('tcp/11.0.0.2/80', '10.0.0.2:8080')
const A_KEY = 'tcp/11.0.0.1/80' as ServiceKey
const B_KEY = 'tcp/11.0.0.2/80' as ServiceKey
const FAILURE = new NavstarError('KERNEL_OPERATION_FAILED', { attempt: 'test' })

/** A fake dataplane that stores each service as a string. */
class TextDataplane {
  readonly kernel = new Map<ServiceKey, string>()
  readonly refused = new Set<ServiceKey | 'repair'>()
  defects: string[] = []
  readonly programmed = new EntryCache<ServiceKey, Service>((each) => [
    { table: 'texts', key: '', value: formatService(each) },
  ])

  async observe(): Promise<readonly string[]> {
    const texts = [...this.kernel].map(([owner, value]) => ({
      table: 'texts',
      key: '',
      value,
      owner,
    }))
    this.programmed.loadObserved(texts)
    return [...this.defects]
  }

  async apply(operations: readonly DataplaneOperation[]): Promise<readonly ApplyOutcome[]> {
    return operations.map((operation) => {
      const subject = isServiceChange(operation) ? operation.key : 'repair'
      if (this.refused.has(subject)) return { operation, error: FAILURE }
      if (!isServiceChange(operation)) this.defects = []
      else {
        const wanted = operation.kind === 'put' ? operation.service : undefined
        this.programmed.change(operation.key, wanted)
        if (wanted === undefined) this.kernel.delete(operation.key)
        else this.kernel.set(operation.key, formatService(wanted))
      }
      return { operation }
    })
  }

  async audit(): Promise<boolean> {
    return this.defects.length === 0
  }

  async connectedBackends(): Promise<[]> {
    return []
  }

  async terminateConnections(members: readonly ServiceBackend[]): Promise<void> {
    ended.push(...members.map(({ key }) => key))
  }

  async terminateStaleFlows(scanned: readonly Service[]): Promise<void> {
    ended.push(...scanned.map(serviceKeyOf))
  }
  onChange(): void {}
}

let dataplane: TextDataplane
let services: Table<ServiceKey, Service>
let served: ServiceKey[]
let isAllApplied: boolean
let ended: ServiceKey[]
let clock: VirtualClock
let target: ServiceSync

beforeEach(() => {
  dataplane = new TextDataplane()
  services = new Table()
  served = []
  ended = []
  clock = new VirtualClock()
  target = new ServiceSync(
    { clock, log: silentLog },
    {
      dataplane,
      services,
      onServed: (keys, isAll) => {
        served.push(...keys)
        isAllApplied = isAll
      },
    },
  )
  target.subscribe({ wake: () => undefined } as Reconciler<DataplaneOperation>)
})

/** Runs one plan and apply, and returns the operations. */
async function round(): Promise<string[]> {
  served = []
  const operations = target.plan()
  await target.apply(operations)
  return operations.map((each) => (isServiceChange(each) ? `${each.kind} ${each.key}` : each.kind))
}

describe('the service sync', () => {
  test('compares all services after reading the kernel, and afterwards only changed ones', async () => {
    services.replace(servicesOf(A, B))
    dataplane.kernel.set(A_KEY, formatService(A))
    await target.observe()
    expect(await round()).toEqual([`put ${B_KEY}`])
    expect(served).toContain(A_KEY)
    expect(served).toContain(B_KEY)
    services.update([[B_KEY, { ...B, backends: [] }]])
    expect(await round()).toEqual([`put ${B_KEY}`])
    expect(served).toEqual([B_KEY])
    services.update([[A_KEY, undefined]])
    expect(await round()).toEqual([`remove ${A_KEY}`])
    expect(await round()).toEqual([])
  })

  test('does not report a service as served before it is programmed', async () => {
    services.replace(servicesOf(A, B))
    dataplane.refused.add(B_KEY)
    await target.observe()
    await round()
    expect(served).toEqual([A_KEY])
    expect([...target.failed.keys()]).toEqual([B_KEY])
    expect(target.isServed(B_KEY)).toBe(false)
    dataplane.refused.clear()
    await target.observe()
    await round()
    expect(served).toContain(B_KEY)
    expect(target.failed.size).toBe(0)
    expect(target.isServed(B_KEY)).toBe(true)
  })

  test('forgets the error of a deleted service', async () => {
    services.replace(servicesOf(A))
    dataplane.refused.add(A_KEY)
    await target.observe()
    await round()
    services.update([[A_KEY, undefined]])
    await target.observe()
    await round()
    expect(target.failed.size).toBe(0)
  })

  test('reports the deletion of a service that the kernel had already lost', async () => {
    services.replace(servicesOf(A, B))
    await target.observe()
    await round()
    services.update([[B_KEY, undefined]])
    dataplane.kernel.clear()
    dataplane.defects = ['table missing']
    dataplane.refused.add('repair')
    await target.observe()
    expect(await round()).toEqual(['repair', `put ${A_KEY}`])
    expect(served).toEqual([])
    dataplane.refused.clear()
    await target.observe()
    await round()
    expect(served).toContain(B_KEY)
  })

  test('terminates no connections of an inherited service until the desired set is complete', async () => {
    dataplane.kernel.set(A_KEY, formatService(A))
    services.update(servicesOf(B), false)
    await target.observe()
    expect(await round()).toEqual([`put ${B_KEY}`])
    await clock.advance(1_000)
    expect(ended).toEqual([])
    services.replace(servicesOf(B))
    expect(await round()).toEqual([`remove ${A_KEY}`])
  })

  test('reports that all services are applied only after the kernel was written', async () => {
    services.replace(servicesOf(A))
    await target.observe()
    const operations = target.plan()
    expect(isAllApplied).toBe(false)
    await target.apply(operations)
    expect(isAllApplied).toBe(true)
  })

  test('removes a withdrawn service even while the desired set is incomplete', async () => {
    const options = { drain: 'reset' } as const
    services.replace(servicesOf({ ...A, options }, B))
    await target.observe()
    await round()
    services.update([[A_KEY, undefined]], false)
    expect(await round()).toEqual([`remove ${A_KEY}`])
    await clock.advance(1_000)
    expect(new Set(ended)).toEqual(new Set([A_KEY]))
  })

  test('does not report a service as served while it is being programmed', async () => {
    services.replace(servicesOf(A))
    await target.observe()
    const applying = target.apply(target.plan())
    expect(target.isServed(A_KEY)).toBe(false)
    await applying
    expect(target.isServed(A_KEY)).toBe(true)
  })

  test('defers changes that arrive during an apply to the next plan', async () => {
    services.replace(servicesOf(A))
    await target.observe()
    const operations = target.plan()
    services.update([[B_KEY, B]])
    await target.apply(operations)
    expect(await round()).toEqual([`put ${B_KEY}`])
  })
})

test('deletes the stale UDP flows of a service that a previous daemon has programmed', async () => {
  const udp = service('udp/11.0.0.1/53', '10.0.0.1:53')
  dataplane.kernel.set(serviceKeyOf(udp), formatService(udp))
  services.replace(servicesOf(udp))
  await target.observe()
  expect(target.plan()).toEqual([])
  await clock.advance(100)
  expect(ended).toContain(serviceKeyOf(udp))
})

test('removes each of several services that are withdrawn while the desired set is incomplete', async () => {
  services.update(servicesOf(A, B), false)
  expect(target.isServed(A_KEY)).toBe(false)
  await target.observe()
  await round()
  for (const key of [A_KEY, B_KEY]) services.update([[key, undefined]])
  expect(await round()).toEqual([`remove ${A_KEY}`, `remove ${B_KEY}`])
})
