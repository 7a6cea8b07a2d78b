import { describe, expect, test } from 'vitest'
import { InheritedServices } from '../../../src/l4lb/balancer/inherited-services.ts'
import { formatEndpoint, type ServiceKey } from '../../../src/model/vip.ts'
import { record } from '../records.ts'
import { service } from '../services.ts'

const KEY = 'tcp/11.0.0.1/80' as ServiceKey
const [LOCAL, A, B] = ['10.0.0.1:8080', '10.0.0.2:8080', '10.0.0.3:8080']
const CONTAINER = '172.17.0.2:80'
const JOINING = { isSettled: false, isComplete: false, areLocalTasksKnown: true }
const ALONE = { ...JOINING, isSettled: true }
const COMPLETE = { ...ALONE, isComplete: true }

/** Returns a function that sets the desired backends and returns those to program. */
function inherit(...inKernel: string[]) {
  const inherited = new InheritedServices(
    inKernel.length > 0 ? [[KEY, service(KEY, ...inKernel).backends]] : [],
    [record()],
    (backend) => [LOCAL, CONTAINER].includes(formatEndpoint(backend)),
  )
  return (progress: typeof JOINING, backends?: string[]) => {
    const desired = backends?.length ? service(KEY, ...backends) : undefined
    const merged = inherited.merge(new Map(backends ? [[KEY, desired]] : []), progress)
    return merged.has(KEY) ? (merged.get(KEY)?.backends.map(formatEndpoint) ?? []) : 'unchanged'
  }
}

describe('a service from before a restart', () => {
  test('keeps unknown backends through local changes, until the records are complete', () => {
    const merge = inherit(A)
    expect(merge(ALONE, [LOCAL])).toEqual([LOCAL, A])
    expect(merge(ALONE, [])).toEqual([A])
    expect(merge(COMPLETE)).toEqual([])
  })

  test('does not regain a remote backend from outdated records', () => {
    const merge = inherit(B)
    expect(merge(JOINING, [LOCAL, A])).toEqual([LOCAL, B])
    expect(merge(COMPLETE)).toEqual([LOCAL, A])
  })

  test('loses a backend that a record has listed and withdrawn', () => {
    const merge = inherit(A, B)
    merge(ALONE, [A])
    expect(merge(ALONE, [])).toEqual([B])
  })

  test('loses the backend of an ended local container once the local tasks are known', () => {
    const merge = inherit(A, CONTAINER)
    expect(merge({ ...ALONE, areLocalTasksKnown: false }, [A])).toEqual([A, CONTAINER])
    expect(merge(ALONE)).toEqual([A])
  })

  test('loses an ended local backend even if no record mentions the service', () => {
    expect(inherit(A, CONTAINER)(ALONE)).toEqual([A])
    expect(inherit(CONTAINER)(ALONE)).toEqual([])
  })

  test('gets no saved backend of a peer after a reboot until the join has settled', () => {
    const merge = inherit()
    expect(merge(JOINING, [A])).toEqual([])
    expect(merge(JOINING, [LOCAL, A])).toEqual([LOCAL])
    expect(merge(ALONE)).toEqual([LOCAL, A])
  })

  test('keeps its last backend until the join has settled', () => {
    const merge = inherit(A)
    merge(JOINING, [A])
    expect(merge(JOINING, [])).toEqual([A])
    expect(merge(ALONE)).toEqual([])
  })
})

describe('during the start', () => {
  test('a backend that a peer adds later is served', () => {
    const merge = inherit(A)
    merge(ALONE, [A])
    expect(merge(ALONE, [A, B])).toEqual([A, B])
  })

  test('a later change is not undone when the records become complete', () => {
    const merge = inherit(A)
    merge(ALONE, [LOCAL])
    expect(merge(ALONE, [A])).toEqual([A])
    expect(merge(COMPLETE)).toBe('unchanged')
    expect(merge(JOINING, [B])).toEqual([B])
  })

  test('a service that no record mentions is left alone, unless its local task has ended', () => {
    expect(inherit(CONTAINER)(JOINING)).toBe('unchanged')
    expect(inherit(CONTAINER)({ ...ALONE, areLocalTasksKnown: false })).toBe('unchanged')
    expect(inherit(A)(ALONE)).toBe('unchanged')
    expect(inherit(LOCAL)(ALONE, [LOCAL])).toEqual([LOCAL])
  })

  test('a service whose only task has ended refuses connections, and is not deleted', () => {
    const inherited = new InheritedServices([[KEY, service(KEY, LOCAL).backends]], [], () => true)
    expect(inherited.merge(new Map(), ALONE).get(KEY)).toEqual(service(KEY))
  })

  test('a service that the kernel has without backends gets the saved ones', () => {
    const inherited = new InheritedServices([[KEY, []]], [], () => false)
    expect(inherited.merge(new Map([[KEY, service(KEY, A)]]), ALONE).get(KEY)).toEqual(
      service(KEY, A),
    )
  })

  test('a deleted service keeps its known and unknown backends until the join has settled', () => {
    const merge = inherit(A, B)
    merge(JOINING, [A])
    expect(merge(JOINING, [])).toEqual([A, B])
    expect(merge(ALONE)).toEqual([B])
  })
})

test('after a reboot, a service with only remote backends does not refuse connections during the join', () => {
  const inherited = new InheritedServices([], [], () => false)
  expect(inherited.merge(new Map([[KEY, service(KEY, A)]]), JOINING).get(KEY)).toBeUndefined()
})
