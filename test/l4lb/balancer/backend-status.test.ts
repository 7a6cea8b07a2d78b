import { expect, test } from 'vitest'
import { listBackendStatuses } from '../../../src/l4lb/balancer/weights.ts'
import { type Ejection, toEndpointKey } from '../../../src/l4lb/health/outlier-detector.ts'
import type { Backend, Service } from '../../../src/model/vip.ts'
import { service } from '../services.ts'

const NOTHING = { ejected: new Map(), reported: new Set<never>() }

/** A service with backends of these weights, at ports 8000, 8001, … */
function serviceOf(...weights: readonly number[]): Service {
  const backends = weights.map((weight, at) => `10.0.0.1:${8000 + at} x${weight}`)
  return service('tcp/11.0.0.1/80', ...backends)
}

function draining({ backends, ...rest }: Service, reasons: Backend['drainReason'][]): Service {
  const marked = backends.map((each, at) => {
    const drainReason = reasons[at]
    return drainReason === undefined ? each : { ...each, drainReason }
  })
  return { ...rest, backends: marked }
}

function ejectionOf(sinceMs: number): Ejection {
  return {
    sinceMs,
    reason: '3 of the last 3 connections got no answer',
    probes: 0,
    nextProbeMs: 0,
    verdict: 'unanswered',
  }
}

test('each backend has a state, a reason and a share', () => {
  const desired = draining(serviceOf(3, 0, 0, 1, 1, 1), [undefined, 'killing', 'suspect'])
  const weighted = serviceOf(24, 0, 0, 2, 0, 0)
  const [, , , , failing] = weighted.backends.map((each) => toEndpointKey('tcp', each))
  const transitionsMs = [undefined, 7]
  const statuses = listBackendStatuses(
    { desired, weighted, transitionsMs, isInPanicMode: false },
    { ...NOTHING, ejected: new Map(failing && [[failing, ejectionOf(9)]]) },
  )
  const texts = statuses.map(({ state, reason, share, sinceMs }) => {
    return `${state}: ${reason}, ${Math.round(share * 26)} of 26 since ${sinceMs}`
  })
  expect(texts).toEqual([
    'active: it is healthy, 24 of 26 since undefined',
    'draining: its task is being killed, 0 of 26 since 7',
    'draining: it or its host does not respond, 0 of 26 since undefined',
    'active: it is new and starts slowly, 2 of 26 since undefined',
    'inactive: 3 of the last 3 connections got no answer, 0 of 26 since 9',
    'inactive: other backends are closer, 0 of 26 since undefined',
  ])
})

test('the last backend takes connections while its task is being killed', () => {
  const desired = draining(serviceOf(1), ['killing'])
  const shaped = { desired, weighted: desired, transitionsMs: [], isInPanicMode: false }
  const reason = 'its task is being killed, but there is no other'
  expect(listBackendStatuses(shaped, NOTHING)).toMatchObject([
    { state: 'active', reason, share: 1 },
  ])
})

test('a failing backend that stays active has a reason', () => {
  const desired = serviceOf(1, 1)
  const shaped = { desired, weighted: desired, transitionsMs: [], isInPanicMode: true }
  const [first, second] = desired.backends.map((each) => toEndpointKey('tcp', each))
  const ejected = new Map(first && [[first, ejectionOf(1)]])
  const statuses = listBackendStatuses(shaped, { ejected, reported: new Set(second && [second]) })
  expect(statuses.map(({ state, reason }) => `${state}: ${reason}`)).toEqual([
    'active: 3 of the last 3 connections got no answer, but most other backends fail too',
    'active: it answers this node, but peers report failures',
  ])
})
