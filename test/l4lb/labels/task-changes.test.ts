import { expect, test } from 'vitest'
import { type LogFields, silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { L4LB_DEFAULTS } from '../../../src/l4lb/config.ts'
import { LocalTaskBackendTracker } from '../../../src/l4lb/labels/local-backends.ts'
import {
  FixedVipAddressPolicy,
  type RangesForbiddenForVipsTable,
} from '../../../src/l4lb/vips/address-policy.ts'
import type { Task, TaskKey } from '../../../src/model/task.ts'
import { ip, port, RULES, task } from '../records.ts'

function web(id: string, ...vips: readonly string[]): Task {
  return task({ id, ports: [{ protocol: 'tcp', port: port(8080), vips }] })
}

function follow(tasks: Table<TaskKey, Task>): {
  advertiser: LocalTaskBackendTracker
  problems: string[]
} {
  const problems: string[] = []
  const warn = (_: string, fields: LogFields = {}) => problems.push(`${fields['task']}`)
  const advertiser = new LocalTaskBackendTracker(
    { log: { ...silentLog, warn } },
    {},
    { tasks, policy: RULES },
  )
  return { advertiser, problems }
}

function labelsOf({ records }: LocalTaskBackendTracker): string[] {
  return [...records.snapshot.rows.keys()].map((key) => key.split('/').slice(1, 3).join('/')).sort()
}

test('updates the records as tasks are added, changed and removed', () => {
  const tasks = new Table<TaskKey, Task>()
  const [one, two] = [web('1', '/web:80'), web('2', '/api:80')]
  tasks.update([[one.key, one]])
  const { advertiser } = follow(tasks)
  expect(labelsOf(advertiser)).toEqual(['named:/web@marathon:80'])
  expect(advertiser.records.snapshot.isComplete).toBe(false)
  tasks.update(
    [
      [two.key, two],
      [one.key, web('1', '/web:443')],
    ],
    true,
  )
  expect(advertiser.records.snapshot.isComplete).toBe(true)
  expect(labelsOf(advertiser)).toEqual(['named:/api@marathon:80', 'named:/web@marathon:443'])
  tasks.update([[one.key, undefined]])
  expect(labelsOf(advertiser)).toEqual(['named:/api@marathon:80'])
  advertiser.close()
  tasks.update([[two.key, undefined]])
  expect(labelsOf(advertiser)).toEqual(['named:/api@marathon:80'])
})

test('withdraws a VIP while its address is reserved', () => {
  const tasks = new Table<TaskKey, Task>()
  const taken: RangesForbiddenForVipsTable = new Table()
  const rules = new FixedVipAddressPolicy(L4LB_DEFAULTS, taken)
  const advertiser = new LocalTaskBackendTracker({ log: silentLog }, {}, { tasks, policy: rules })
  const own = web('1', '10.0.0.8:80', '/web:80')
  tasks.update([[own.key, own]])
  expect(labelsOf(advertiser)).toEqual([
    'address:10.0.0.8:80/10.0.0.1:8080',
    'named:/web@marathon:80',
  ])
  const cidr = { base: ip('10.0.0.8'), prefixLength: 32 }
  taken.update([['10.0.0.8/32', { name: 'node 10.0.0.8', cidr }]])
  expect(labelsOf(advertiser)).toEqual(['named:/web@marathon:80'])
  expect(advertiser.problems()).toMatchObject([{ code: 'VIP_ADDRESS_REFUSED' }])
  taken.update([['10.0.0.8/32', undefined]])
  expect(labelsOf(advertiser)).toEqual([
    'address:10.0.0.8:80/10.0.0.1:8080',
    'named:/web@marathon:80',
  ])
})

test('logs a persistent problem only once', () => {
  const tasks = new Table<TaskKey, Task>()
  const { advertiser, problems } = follow(tasks)
  const broken = web('1', '/web', '/api:80')
  tasks.update([[broken.key, broken]])
  tasks.update([[broken.key, { ...broken }]])
  expect(problems).toEqual(['1'])
  expect(advertiser.problems()).toHaveLength(1)
  tasks.update([[broken.key, web('1', '/web:80')]])
  expect(advertiser.problems()).toEqual([])
  tasks.update([[broken.key, broken]])
  expect(problems).toEqual(['1', '1'])
  tasks.update([[broken.key, undefined]])
  expect(advertiser.problems()).toEqual([])
})
