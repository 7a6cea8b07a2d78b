import { expect, test } from 'vitest'
import { IdleDetector } from '../../src/gossip/idle-detector.ts'

/** A host's packets in one second, of which `own` are from gossip. All pass a bond and its port. */
type Second = { readonly own: number; readonly others: number }

function verdicts(seconds: readonly Second[]): boolean[] {
  const traffic = new IdleDetector()
  let count = 1_000_000
  return seconds.map(({ own, others }, second) => {
    for (let packet = 0; packet < own; packet++) traffic.countGossipPacket()
    count += own + others
    return traffic.isIdleAt(new Map(['bond0', 'eth0'].map((link) => [link, count])), second * 1000)
  })
}

function times(count: number, second: (at: number) => Second): Second[] {
  return Array.from({ length: count }, (_, at) => second(at))
}

test.for<[string, (at: number) => Second, boolean]>([
  ['gossip at full pace', () => ({ own: 16, others: 0 }), true],
  ['a scrape every 15 s', (at) => ({ own: 2, others: at % 15 === 0 ? 30 : 0 }), true],
  ['two short connections a second', () => ({ own: 2, others: 10 }), false],
])('classifies a host with %s consistently', ([, second, isIdle]) => {
  expect(new Set(verdicts(times(120, second)).slice(20))).toEqual(new Set([isIdle]))
})

test('a host is busy at first, and from a burst until the burst has decayed', () => {
  const found = verdicts(times(60, (at) => ({ own: 2, others: at === 10 ? 500 : 0 })))
  expect([0, 1, 9, 10, 30, 40].map((at) => found[at])).toEqual([
    false,
    true,
    true,
    false,
    false,
    true,
  ])
})
