import { expect, test } from 'vitest'
import { Wakeup } from '../../src/base/clock.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'

const { signal } = new AbortController()

async function isSettled(promise: Promise<unknown>): Promise<boolean> {
  let settled = false
  const mark = () => {
    settled = true
  }
  promise.then(mark, mark)
  await new Promise((resolve) => setImmediate(resolve))
  return settled
}

test('many wake-ups before a wait count once', async () => {
  const wakeup = new Wakeup()
  wakeup.wake()
  wakeup.wake()
  await wakeup.wait({ signal })
  expect(await isSettled(wakeup.wait({ signal }))).toBe(false)
})

test('a wait consumes the wake-up', async () => {
  const wakeup = new Wakeup()
  const waiting = wakeup.wait({ signal })
  expect(await isSettled(waiting)).toBe(false)
  wakeup.wake()
  await waiting
  expect(await isSettled(wakeup.wait({ signal }))).toBe(false)
})

test('a timeout ends the wait and does not count as a wake-up', async () => {
  const clock = new VirtualClock()
  const wakeup = new Wakeup()
  const limit = { clock, timeoutMs: 100 }
  const waiting = wakeup.wait({ signal, limit })
  await clock.advance(99)
  expect(await isSettled(waiting)).toBe(false)
  await clock.advance(1)
  await waiting
  expect(await isSettled(wakeup.wait({ signal }))).toBe(false)
})

test('a wake-up cancels the timer of the wait', async () => {
  const clock = new VirtualClock()
  const wakeup = new Wakeup()
  const waiting = wakeup.wait({ signal, limit: { clock, timeoutMs: 100 } })
  expect(clock.sleeperCount).toBe(1)
  wakeup.wake()
  await waiting
  expect(clock.sleeperCount).toBe(0)
})

test('an aborted wait rejects with the reason and loses no wake-up', async () => {
  const wakeup = new Wakeup()
  const abort = new AbortController()
  const waiting = wakeup.wait({ signal: abort.signal })
  abort.abort(new Error('stop'))
  await expect(waiting).rejects.toThrow('stop')
  await expect(wakeup.wait({ signal: abort.signal })).rejects.toThrow('stop')
  wakeup.wake()
  await wakeup.wait({ signal })
})
