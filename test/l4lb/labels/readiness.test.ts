import { expect, test } from 'vitest'
import {
  dependsOnSockets,
  drainReasonOf,
  selectFamilies,
} from '../../../src/l4lb/labels/readiness.ts'
import { task } from '../records.ts'

test.for([
  ['mesos', 'healthy', undefined, false, undefined],
  ['mesos', 'healthy', 'open', false, undefined],
  ['nomad', 'healthy', 'closed', false, 'unbound'],
  ['docker', 'healthy', 'unread', false, 'unbound'],
  ['services', 'healthy', 'stalled', false, 'stalled'],
  ['docker', 'unchecked', 'open', false, 'starting'],
  ['docker', 'unchecked', 'open', true, 'unchecked'],
  ['docker', 'unchecked', 'closed', false, 'unchecked'],
  ['docker', 'unchecked', undefined, false, 'unchecked'],
  ['mesos', 'unchecked', 'open', false, 'unchecked'],
  ['docker', 'unhealthy', 'open', false, 'unhealthy'],
  ['mesos', 'unhealthy', undefined, true, 'standby'],
] as const)('a task of %s that is %s, with sockets %s and standby %s, drains as %s', (row) => {
  const [source, health, listenState, standby, reason] = row
  expect(drainReasonOf({ source, health, phase: 'running' }, listenState, { standby })).toBe(reason)
  expect(drainReasonOf({ source, health, phase: 'killing' }, listenState, { standby })).toBe(
    'killing',
  )
})

test('a dual-stack port has no IPv6 backend until it listens there, unless its check has passed', () => {
  expect(selectFamilies({ state: 'closed', families: [] }, 'unbound')).toEqual([4])
  expect(selectFamilies({ state: 'open', families: [4] }, undefined)).toEqual([4])
  expect(selectFamilies({ state: 'closed', families: [] }, undefined)).toBeUndefined()
  expect(selectFamilies({ state: undefined, families: [] }, 'unchecked')).toBeUndefined()
})

test.for([
  [{}, true],
  [{ phase: 'killing' }, false],
  [{ hasHealthCheck: true, health: 'unchecked' }, false],
  [{ hasHealthCheck: true, health: 'unchecked', source: 'docker' }, true],
  [{ hasHealthCheck: true, health: 'healthy', source: 'docker' }, false],
] as const)('sockets decide on the readiness of a task with %o: %s', ([fields, expected]) => {
  expect(dependsOnSockets(task(fields))).toBe(expected)
})
