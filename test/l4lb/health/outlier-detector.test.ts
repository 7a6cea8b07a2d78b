import fc from 'fast-check'
import { beforeEach, describe, expect, test } from 'vitest'
import type { HealthCounters } from '../../../src/l4lb/health/outlier-detector.ts'
import {
  type EndpointKey,
  OutlierDetector,
  toEndpointKey,
} from '../../../src/l4lb/health/outlier-detector.ts'
import { ip, port } from '../records.ts'

const TICK_MS = 250
const WEB = toEndpointKey('tcp', { address: ip('10.0.0.1'), port: port(80) })
const OTHER = toEndpointKey('tcp', { address: ip('10.0.0.2'), port: port(80) })

const ZERO: HealthCounters = { connections: 0, failures: 0, pending: 0 }

let detector: OutlierDetector
let nowMs: number
let counters: Map<EndpointKey, HealthCounters>

beforeEach(() => {
  detector = new OutlierDetector()
  nowMs = 1_000
  counters = new Map()
  tick({}, {})
})

/** Advances by one tick, adds to the counters and sets the number of pending connections. */
function tick(...changes: readonly Partial<HealthCounters>[]): readonly EndpointKey[] {
  for (const [index, key] of [WEB, OTHER].entries()) {
    const { connections = 0, failures = 0 } = counters.get(key) ?? {}
    const change = changes[index] ?? {}
    counters.set(key, {
      connections: connections + (change.connections ?? 0),
      failures: failures + (change.failures ?? 0),
      pending: change.pending ?? 0,
    })
  }
  nowMs += TICK_MS
  return detector.observe(new Map(counters), nowMs)
}

test.for([false, true])('refusals do not show that this node is cut off: %s', (isRefusal) => {
  for (const number of [1, 2, 3])
    detector.recordProbe(
      `tcp/10.1.0.${number}:80` as EndpointKey,
      isRefusal ? 'refused' : 'unanswered',
      nowMs,
    )
  expect(detector.isCutOff).toBe(!isRefusal)
})

describe('a backend is ejected', () => {
  test('when connections are refused and hardly any succeeds', () => {
    tick({ connections: 1, failures: 2 }, { connections: 3 })
    expect(detector.ejected.size).toBe(0)
    expect(tick({ failures: 2 }, { connections: 3 })).toEqual([WEB])
    expect(detector.ejected.get(WEB)?.reason).toMatch(/of the last \d+ connections got no answer/)
  })

  test('within a second of the first connection that hangs, long before the kernel gives up', () => {
    const startMs = nowMs
    while (!detector.ejected.has(WEB) && nowMs - startMs < 5_000) tick({ pending: 1 }, {})
    expect(nowMs - startMs).toBeLessThanOrEqual(1_250)
    expect([...detector.ejected.keys()]).toEqual([WEB])
  })

  test('within two polls when it stops responding, regardless of earlier successes', () => {
    for (let turn = 0; turn < 40; turn++) tick({ connections: 50, pending: 1 }, {})
    expect(tick({ connections: 20, pending: 15 }, {})).toEqual([])
    expect(tick({ pending: 30 }, {})).toEqual([WEB])
    expect(detector.ejected.get(WEB)?.reason).toBe('30 connections are pending and none succeeds')
  })

  test('after fewer failures if a peer reports it', () => {
    detector.setPeerReports(new Set([WEB]))
    expect(tick({ failures: 1 }, { failures: 1 })).toEqual([WEB])
  })

  test('when a peer reports it and a probe fails', () => {
    expect(detector.setPeerReports(new Set([WEB, OTHER]))).toEqual([WEB, OTHER])
    detector.recordProbe(WEB, 'unanswered', nowMs)
    detector.recordProbe(OTHER, 'accepted', nowMs)
    expect([...detector.ejected.keys()]).toEqual([WEB])
    expect(detector.setPeerReports(new Set([WEB, OTHER]))).toEqual([])
  })
})

describe('a backend stays active', () => {
  test('while most connections succeed, however many fail', () => {
    for (let turn = 0; turn < 100; turn++) tick({ connections: 20, failures: 10 })
    expect(detector.ejected.size).toBe(0)
  })

  test('when failures are rare', () => {
    for (let turn = 0; turn < 100; turn++) {
      tick({ failures: 1 })
      for (let quiet = 0; quiet < 10; quiet++) tick()
    }
    expect(detector.ejected.size).toBe(0)
  })

  test('when the kernel’s counters are reset', () => {
    tick({ connections: 5, failures: 100 }, {})
    detector = new OutlierDetector()
    counters.set(WEB, { connections: 500, failures: 500, pending: 0 })
    tick()
    counters.set(WEB, { connections: 0, failures: 2, pending: 0 })
    tick()
    expect(detector.ejected.size).toBe(0)
  })
})

describe('an ejected backend', () => {
  beforeEach(() => {
    tick({ failures: 5 })
    expect([...detector.ejected.keys()]).toEqual([WEB])
  })

  test('is probed soon, and then with backoff', () => {
    const gaps: number[] = []
    for (let probe = 0; probe < 6; probe++) {
      const { nextProbeMs = 0 } = detector.ejected.get(WEB) ?? {}
      gaps.push(nextProbeMs - nowMs)
      nowMs = nextProbeMs
      expect(detector.dueProbes(nowMs - 1)).toEqual([])
      expect(detector.dueProbes(nowMs)).toEqual([WEB])
      detector.recordProbe(WEB, 'unanswered', nowMs)
    }
    expect(gaps).toEqual([250, 500, 1_000, 2_000, 2_000, 2_000])
  })

  test('is restored by the first successful probe, with an empty history', () => {
    detector.recordProbe(WEB, 'accepted', nowMs)
    expect(detector.ejected.size).toBe(0)
    tick({ failures: 2 })
    expect(detector.ejected.size).toBe(0)
    detector.recordProbe(WEB, 'accepted', nowMs)
  })

  test('stays restored while old connections wait for a retransmission', () => {
    tick({ pending: 9 })
    detector.recordProbe(WEB, 'accepted', nowMs)
    for (let turn = 0; turn < 20; turn++) expect(tick({ pending: 9 })).toEqual([])
    expect(tick({ pending: 4 })).toEqual([])
    expect(tick({ pending: 7 }, {})).toEqual([])
    expect(tick({ pending: 7 }, {})).toEqual([WEB])
  })

  test('is reported to peers after a failed probe, unless most backends are ejected', () => {
    expect([...detector.locallyFailed()]).toEqual([])
    detector.recordProbe(WEB, 'unanswered', nowMs)
    expect([...detector.locallyFailed()]).toEqual([WEB])
    const few = new Map(counters)
    for (const last of [3, 4]) {
      const address = ip(`10.0.0.${last}`)
      few.set(toEndpointKey('tcp', { address, port: port(80) }), ZERO)
    }
    detector.observe(few, nowMs)
    const failing = new Map(
      [...few].map(([key, { failures }]) => [key, { ...ZERO, failures: failures + 9 }]),
    )
    detector.observe(failing, nowMs + TICK_MS)
    expect(detector.ejected.size).toBe(4)
    for (const key of few.keys()) detector.recordProbe(key, 'unanswered', nowMs)
    expect([...detector.locallyFailed()]).toEqual([])
  })

  test('without local evidence is not reported, and is restored when the peer withdraws its report', () => {
    const unused = toEndpointKey('tcp', { address: ip('10.0.0.9'), port: port(80) })
    detector.setPeerReports(new Set([unused]))
    for (const key of [WEB, unused]) detector.recordProbe(key, 'unanswered', nowMs)
    expect([...detector.ejected.keys()]).toEqual([WEB, unused])
    expect([...detector.locallyFailed()]).toEqual([WEB])
    detector.setPeerReports(new Set())
    expect([...detector.ejected.keys()]).toEqual([WEB])
  })

  test('is forgotten with its last VIP', () => {
    detector.observe(new Map(), nowMs)
    expect(detector.ejected.size).toBe(0)
  })
})

test('no backend is ejected without a failure, even if it is busy with many pending connections', () => {
  const anyTick = fc.record({ connections: fc.nat(50), isBusy: fc.boolean() })
  fc.assert(
    fc.property(fc.array(anyTick, { maxLength: 40 }), (ticks) => {
      detector = new OutlierDetector()
      for (const { connections, isBusy } of ticks) {
        tick({ connections, pending: isBusy && connections > 0 ? 9 : 0 })
      }
      expect(detector.ejected.size).toBe(0)
    }),
    { numRuns: 200 },
  )
})

test.each([
  { refusing: [WEB], reason: 'it refuses connections' },
  { refusing: [], reason: 'it does not answer this node' },
])(
  'a backend that fails a probe without pending connections is ejected with the reason: $why',
  ({ refusing, reason }) => {
    const health = new OutlierDetector()
    health.recordUnanswered(new Map(), refusing)
    health.recordProbe(WEB, 'unanswered', 0)
    expect(health.ejected.get(WEB)?.reason).toBe(reason)
  },
)
