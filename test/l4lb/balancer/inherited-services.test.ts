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
