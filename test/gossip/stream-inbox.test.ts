import { setImmediate as nextIteration } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { Scope } from '../../src/base/scope.ts'
import { StreamInbox } from '../../src/gossip/stream-inbox.ts'
import type { Message } from '../../src/gossip/wire/messages.ts'

const SMALL_FRAME: readonly Message[] = [{ kind: 'sync-end' }]
const LARGE_FRAME: readonly Message[] = Array.from({ length: 10 }, () => ({ kind: 'sync-end' }))

function openInbox() {
  const scope = new Scope((error) => expect.unreachable(String(error)))
  const verification = Promise.withResolvers<void>()
  const inbox = new StreamInbox(scope, () => verification.promise)
  const delivered: number[] = []
  let count = 0
  const add = (frame: readonly Message[], isJoining = true) => {
    const number = count++
    inbox.add(frame, isJoining, () => delivered.push(number))
  }
  return { scope, add, delivered, finishVerifying: verification.resolve }
}

test('only large frames of a joining node wait for verification, and later frames stay behind them', async () => {
  const { add, delivered, finishVerifying } = openInbox()
  add(SMALL_FRAME)
  add(LARGE_FRAME, false)
  add(LARGE_FRAME)
  add(SMALL_FRAME, false)
  await nextIteration()
  expect(delivered).toEqual([0, 1])
  finishVerifying()
  await nextIteration()
  expect(delivered).toEqual([0, 1, 2, 3])
})

test('a full inbox delivers its oldest frames at once, and each frame exactly once', async () => {
  const { add, delivered, finishVerifying } = openInbox()
  for (let count = 0; count < 66; count++) add(LARGE_FRAME)
  expect(delivered).toEqual([0, 1])
  finishVerifying()
  await nextIteration()
  expect(delivered).toEqual([...Array(66).keys()])
})

test('no frame is delivered after the scope has closed', async () => {
  const { scope, add, delivered, finishVerifying } = openInbox()
  add(LARGE_FRAME)
  const closing = scope.close()
  finishVerifying()
  await closing
  expect(delivered).toEqual([])
})
