import { expect, test } from 'vitest'
import { pollCooldownMs } from '../../../../src/discovery/mesos/agent/poller.ts'

test.for([
  { name: 'before the first poll', polls: [], restMs: 25 },
  { name: 'after short polls', polls: [3, 4, 5], restMs: 25 },
  { name: 'after polls that all take long', polls: [300, 310, 290], restMs: 300 },
  { name: 'after one that was held up', polls: [8, 9, 8, 500], restMs: 25 },
  { name: 'after an agent has grown', polls: [8, 8, 300, 300, 300], restMs: 300 },
  { name: 'after an agent has shrunk', polls: [300, 300, 8, 8, 8], restMs: 25 },
])('the cooldown $name', ({ polls, restMs }) => {
  expect(pollCooldownMs(polls)).toBe(restMs)
})
