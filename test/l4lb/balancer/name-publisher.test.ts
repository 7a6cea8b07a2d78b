import { queryObjects } from 'node:v8'
import fc from 'fast-check'
import { beforeEach, describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { VipNames } from '../../../src/l4lb/balancer/balancer.ts'
import type { Ip } from '../../../src/model/ip.ts'
import {
  type Backend,
  type Service,
  type ServiceKey,
  serviceKeyOf,
} from '../../../src/model/vip.ts'
import { service } from '../services.ts'

function named(name: string | undefined, key: string): Service {
  return { ...service(key), ...(name !== undefined && { name }) }
}

const WEB = named('web.marathon', 'tcp/11.0.0.1/80')

let publisher: VipNames
let services: Table<ServiceKey, Service>

beforeEach(() => {
  publisher = new VipNames()
  services = new Table()
  services.onChange(({ keys, snapshot }) => publisher.publish(keys, snapshot))
})

function serve(...given: readonly Service[]): void {
  services.update(given.map((each) => [serviceKeyOf(each), each]))
}

/** Formats the names as in `web.marathon 11.0.0.1`. */
function published(): string[] {
  const rows = [...publisher.names.snapshot.rows.values()]
  return rows.map(({ name, addresses }) => `${name} ${addresses.join(' ')}`).sort()
}

describe('names', () => {
  test('keep their previous address until the new one is programmed', () => {
    const seen = new Set<string>()
    publisher.names.onChange(() => seen.add(published().join()))
    const former: Service = { ...WEB, isPrevious: true }
    serve(WEB)
    serve(former)
    serve(named('web.marathon', 'tcp/11.0.0.2/80'))
    services.update([[serviceKeyOf(former), undefined]])
    expect([...seen]).toEqual(['web.marathon 11.0.0.1', 'web.marathon 11.0.0.2'])
    expect(published()).toEqual(['web.marathon 11.0.0.2'])
  })

  test('do not change for new backends', () => {
    serve(WEB)
    const { revision } = publisher.names.snapshot
    serve({ ...WEB })
    expect(publisher.names.snapshot.revision).toBe(revision)
  })

  test('release their references to replaced backends', () => {
    class Backends extends Array<Backend> {}
    serve({ ...WEB, backends: new Backends() })
    serve(WEB)
    expect(queryObjects(Backends, { format: 'count' })).toBe(0)
  })

  test('always match the programmed services', () => {
    const anyService = fc
      .tuple(
        fc.constantFrom('web.marathon', 'api.marathon', undefined),
        fc.constantFrom(
          'tcp/11.0.0.1/80',
          'tcp/11.0.0.1/443',
          'tcp/11.0.0.2/80',
          'tcp/fd01:c::1/80',
        ),
      )
      .map((fields) => named(...fields))
    const anyBatch = fc.array(fc.tuple(anyService, fc.boolean()), { maxLength: 3 })
    fc.assert(
      fc.property(fc.array(anyBatch, { maxLength: 20 }), (batches) => {
        for (const batch of batches) {
          services.update(
            batch.map(([each, isServed]) => [serviceKeyOf(each), isServed ? each : undefined]),
          )
          expect(published()).toEqual(expectedNames(services.snapshot.rows.values()))
        }
      }),
      { numRuns: 200 },
    )
  })
})

function expectedNames(served: Iterable<Service>): string[] {
  const addresses = new Map<string, Set<Ip>>()
  for (const { name, address } of served) {
    if (name !== undefined) addresses.set(name, (addresses.get(name) ?? new Set()).add(address))
  }
  return [...addresses].map(([name, set]) => `${name} ${[...set].sort().join(' ')}`).sort()
}

test('a name does not resolve to an address in quarantine', () => {
  serve({ ...WEB, isQuarantined: true })
  expect(published()).toEqual([])
  serve(WEB)
  expect(published()).toEqual(['web.marathon 11.0.0.1'])
})
