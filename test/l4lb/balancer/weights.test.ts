import fc from 'fast-check'
import { beforeEach, describe, expect, test } from 'vitest'
import { WeightCalculator } from '../../../src/l4lb/balancer/weights.ts'
import { toEndpointKey, type Verdict } from '../../../src/l4lb/health/outlier-detector.ts'
import type { VipOptions } from '../../../src/model/vip.ts'
import { type Backend, type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ip, port } from '../records.ts'

type Brief = readonly [weight: number, near?: 'node' | 'zone']

let calculator: WeightCalculator

beforeEach(() => {
  calculator = new WeightCalculator()
})

function backend(index: number, [weight, near]: Brief): Backend {
  return { address: ip('10.0.0.1'), port: port(8000 + index), weight, ...(near && { near }) }
}

function serviceWith(backends: readonly Brief[], options?: VipOptions): Service {
  return {
    address: ip('11.0.0.1'),
    port: port(80),
    protocol: 'tcp',
    backends: backends.map((brief, index) => backend(index, brief)),
    ...(options && { options }),
  }
}

const KEY = serviceKeyOf(serviceWith([]))

function give(service: Service | undefined, nowMs = 0): number[] | undefined {
  return weightsIn(calculator.update(new Map([[KEY, service]]), nowMs))
}

function weightsIn(changes: ReturnType<WeightCalculator['tick']>): number[] | undefined {
  return changes.get(KEY)?.backends.map(({ weight }) => weight)
}

function fail(...indexes: readonly number[]) {
  return new Map(
    indexes.map((index) => [toEndpointKey('tcp', backend(index, [1])), 'suspected' as const]),
  )
}

test('without options and failures a service stays the same object', () => {
  const service = serviceWith([[1], [3], [0]])
  calculator.finishInitialSync()
  expect(calculator.update(new Map([[KEY, service]]), 5).get(KEY)).toBe(service)
  expect(give(undefined)).toBeUndefined()
  expect(calculator.get(KEY)).toBeUndefined()
})

describe('health', () => {
  test('ejects and restores a failing backend without affecting other services', () => {
    const other = { ...serviceWith([[1]]), port: port(81) }
    calculator.update(new Map([[serviceKeyOf(other), other]]), 0)
    give(serviceWith([[1], [1], [1]]))
    const out = calculator.setFailing(fail(1), 1)
    expect([...out.keys()]).toEqual([KEY])
    expect(weightsIn(out)).toEqual([1, 0, 1])
    expect(weightsIn(calculator.setFailing(fail(), 2))).toEqual([1, 1, 1])
    expect(calculator.setFailing(fail(), 3).size).toBe(0)
  })

  test('starts no drain until a probe has confirmed a suspicion', () => {
    give(serviceWith([[1], [1]]))
    const eject = (verdict: Verdict) =>
      calculator.setFailing(new Map([[toEndpointKey('tcp', backend(0, [1])), verdict]]), 1).get(KEY)
        ?.backends[0]
    expect(eject('suspected')).toMatchObject({ weight: 0, drainReason: 'suspect' })
    expect(eject('unanswered')).toEqual(backend(0, [0]))
  })

  test('ejects no backend when most are only suspected, and reports panic mode', () => {
    give(serviceWith([[1], [1], [1]]))
    calculator.setFailing(fail(0), 1)
    expect(weightsIn(calculator.setFailing(fail(0, 1), 2))).toEqual([1, 1, 1])
    expect(calculator.get(KEY)?.isInPanicMode).toBe(true)
  })

  test.for<[Verdict[], number[]]>([
    [
      ['unanswered', 'unanswered'],
      [0, 0, 1],
    ],
    [
      ['refused', 'unanswered', 'suspected'],
      [0, 0, 1],
    ],
    [
      ['refused', 'unanswered', 'unanswered'],
      [0, 1, 1],
    ],
    [
      ['refused', 'refused', 'refused'],
      [1, 1, 1],
    ],
  ])('gives three backends with the verdicts %j the weights %j', ([verdicts, weights]) => {
    calculator.setFailing(
      new Map(verdicts.map((each, at) => [toEndpointKey('tcp', backend(at, [1])), each])),
      0,
    )
    expect(give(serviceWith([[1], [1], [1]]))).toEqual(weights)
  })

  test('does not count draining backends towards the panic threshold', () => {
    give(serviceWith([[1], [0], [0], [1]]))
    expect(weightsIn(calculator.setFailing(fail(0, 1), 1))).toEqual([0, 0, 0, 1])
  })

  test('applies ejections to services that are updated later', () => {
    calculator.setFailing(fail(0), 0)
    expect(give(serviceWith([[1], [1]]))).toEqual([0, 1])
  })
})

describe('locality', () => {
  test.each<[VipOptions['locality'], string, readonly Brief[], readonly number[]]>([
    ['none', 'takes all', [[1, 'node'], [1, 'zone'], [1], [0]], [1, 1, 1, 0]],
    ['node', 'takes those on the node', [[1, 'node'], [1, 'zone'], [1], [0]], [1, 0, 0, 0]],
    ['zone', 'takes those in the zone', [[1, 'node'], [1, 'zone'], [1], [0]], [1, 1, 0, 0]],
    ['node', 'spills over to the zone', [[0, 'node'], [1, 'zone'], [1]], [0, 1, 0]],
    ['node', 'then spills over everywhere', [[0, 'node'], [0, 'zone'], [1]], [0, 0, 1]],
  ])('%s %s', (...[locality, , backends, weights]) => {
    expect(give(serviceWith(backends, locality && { locality }))).toEqual(weights)
  })

  test('falls back to distant backends when the nearby ones fail', () => {
    give(serviceWith([[1, 'node'], [1], [1]], { locality: 'node' }))
    expect(weightsIn(calculator.setFailing(fail(0), 1))).toEqual([0, 1, 1])
  })
})

describe('slow start', () => {
  const options = { slowStartSeconds: 8 }

  test('raises a new backend’s share to its full weight', () => {
    give(serviceWith([[1]], options))
    calculator.finishInitialSync()
    expect(give(serviceWith([[1], [1]], options), 1_000)).toEqual([8, 1])
    const seen: (number | undefined)[] = []
    let nowMs = 1_000
    while (calculator.tickMs < Number.POSITIVE_INFINITY && nowMs < 60_000) {
      nowMs += calculator.tickMs
      seen.push(weightsIn(calculator.tick(nowMs))?.[1])
    }
    expect(nowMs).toBe(9_000)
    expect(seen.filter((weight) => weight !== undefined)).toEqual([2, 3, 4, 5, 6, 7, 1])
  })

  test('does not apply to backends from the initial sync', () => {
    expect(give(serviceWith([[1], [1]], options))).toEqual([1, 1])
    expect(calculator.tickMs).toBe(Number.POSITIVE_INFINITY)
  })

  test('applies to a backend that becomes healthy', () => {
    give(serviceWith([[1], [0]], options))
    calculator.finishInitialSync()
    expect(give(serviceWith([[1], [1]], options), 100)).toEqual([8, 1])
    expect(calculator.get(KEY)?.transitionsMs).toEqual([undefined, 100])
  })
})

test('a service with an active backend still has one after all weight adjustments', () => {
  const anyBrief = fc.tuple(fc.nat(2), fc.constantFrom('node' as const, 'zone' as const, undefined))
  const anyOptions = fc.record(
    {
      locality: fc.constantFrom('node' as const, 'zone' as const, 'none' as const),
      slowStartSeconds: fc.integer({ min: 1, max: 60 }),
    },
    { requiredKeys: [] },
  )
  const anyCourse = fc.record({
    backends: fc.array(anyBrief, { minLength: 1, maxLength: 8 }),
    options: anyOptions,
    failing: fc.array(fc.nat(7)),
    nowMs: fc.nat(120_000),
  })
  fc.assert(
    fc.property(anyCourse, ({ backends, options, failing, nowMs }) => {
      calculator = new WeightCalculator()
      calculator.finishInitialSync()
      const desired = serviceWith(
        backends.map(([weight, near]) => (near === undefined ? [weight] : [weight, near])),
        options,
      )
      calculator.setFailing(fail(...failing), 0)
      const first = give(desired, 0)
      const later = weightsIn(calculator.tick(nowMs)) ?? first
      const couldTake = backends.some(([weight]) => weight > 0)
      expect(later?.some((weight) => weight > 0)).toBe(couldTake)
      for (const [index, [weight]] of backends.entries()) {
        if (weight === 0) expect(later?.[index]).toBe(0)
      }
    }),
    { numRuns: 500 },
  )
})
