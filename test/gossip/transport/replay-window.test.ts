import fc from 'fast-check'
import { expect, test } from 'vitest'
import { REPLAY_WINDOW_PACKETS, ReplayWindow } from '../../../src/gossip/transport/sessions.ts'

test('accepts a counter once, and never below the window', () => {
  const near = fc.array(fc.nat(3000), { minLength: 100, maxLength: 400 })
  const far = fc.array(fc.oneof(fc.nat(3000), fc.nat(40), fc.nat(2 ** 40)), { maxLength: 400 })
  const steps = fc.oneof(near, far)
  fc.assert(
    fc.property(steps, (counters) => {
      const window = new ReplayWindow()
      const taken = new Set<number>()
      let next = 0
      for (const counter of counters) {
        const isNew = !taken.has(counter) && counter >= next - REPLAY_WINDOW_PACKETS
        expect(window.isFresh(counter)).toBe(isNew)
        expect(window.take(counter)).toBe(isNew)
        taken.add(counter)
        next = Math.max(next, counter + 1)
      }
    }),
  )
})

test('accepts a whole window in reverse order', () => {
  const window = new ReplayWindow()
  for (let counter = REPLAY_WINDOW_PACKETS - 1; counter >= 0; counter--)
    expect(window.take(counter)).toBe(true)
  expect(window.take(REPLAY_WINDOW_PACKETS)).toBe(true)
  for (let counter = 0; counter <= REPLAY_WINDOW_PACKETS; counter++)
    expect(window.take(counter)).toBe(false)
})

test.each([[[5, 1000, 1030]], [[5, 2000]]])(
  'accepts a late counter one window above a received one, after %j',
  (counters) => {
    const window = new ReplayWindow()
    for (const counter of counters) window.take(counter)
    expect(window.take(5 + 1024)).toBe(true)
  },
)
