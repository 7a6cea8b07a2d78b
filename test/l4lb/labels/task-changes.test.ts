import { expect, test } from 'vitest'
import { type LogFields, silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { L4LB_DEFAULTS } from '../../../src/l4lb/config.ts'
import { LocalBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { AddressPolicy, type ReservedRanges } from '../../../src/l4lb/vips/address-policy.ts'
import { MAX_VIPS_PER_NODE, MAX_VIPS_PER_TASK } from '../../../src/model/limits.ts'
import type { Task, TaskKey } from '../../../src/model/task.ts'
import { ip, port, RULES, task } from '../records.ts'

function web(id: string, ...vips: readonly string[]): Task {
  return task({ id, ports: [{ protocol: 'tcp', port: port(8080), vips }] })
}

function follow(tasks: Table<TaskKey, Task>): {
  advertiser: LocalBackends
  problems: string[]
} {
  const problems: string[] = []
  const warn = (_: string, fields: LogFields = {}) => problems.push(`${fields['task']}`)
  const advertiser = new LocalBackends(
    { log: { ...silentLog, warn } },
    {},
    { tasks, policy: RULES },
  )
  return { advertiser, problems }
}

function labelsOf({ records }: LocalBackends): string[] {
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
  const taken: ReservedRanges = new Table()
  const rules = new AddressPolicy(L4LB_DEFAULTS, taken)
  const advertiser = new LocalBackends({ log: silentLog }, {}, { tasks, policy: rules })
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

function withVips(id: string, count: number): Task {
  return web(id, ...Array.from({ length: count }, (_, at) => `/${id}:${at + 1}`))
}

function run(tasks: Table<TaskKey, Task>, ...added: readonly Task[]): void {
  tasks.update(added.map((each) => [each.key, each]))
}

test('a task gets no more than its quota of VIPs, and an error names the quota', () => {
  const tasks = new Table<TaskKey, Task>()
  const { advertiser } = follow(tasks)
  run(tasks, withVips('many', 60_000))
  expect(advertiser.records.snapshot.rows.size).toBe(MAX_VIPS_PER_TASK)
  expect(advertiser.problems()).toMatchObject([
    { code: 'QUOTA_EXCEEDED', message: expect.stringContaining('more than 256 VIP labels') },
  ])
})

test('large tasks leave room for small ones, and a refused task gets the room that is freed', () => {
  const tasks = new Table<TaskKey, Task>()
  const { advertiser } = follow(tasks)
  const large = Array.from({ length: 33 }, (_, at) => withVips(`large${at}`, MAX_VIPS_PER_TASK))
  run(tasks, ...large)
  run(tasks, withVips('small', 1))
  expect(labelsOf(advertiser)).toContain('named:/small@marathon:1')
  expect(labelsOf(advertiser)).not.toContain('named:/large32@marathon:1')
  expect(advertiser.problems()).toMatchObject([{ code: 'QUOTA_EXCEEDED' }])
  tasks.update(large.slice(0, 1).map(({ key }) => [key, undefined]))
  expect(labelsOf(advertiser)).toContain('named:/large32@marathon:1')
  expect(advertiser.problems()).toEqual([])
})

test('a node at its quota of VIPs refuses new VIPs and keeps serving the existing ones', () => {
  const tasks = new Table<TaskKey, Task>()
  const { advertiser } = follow(tasks)
  run(tasks, ...Array.from({ length: MAX_VIPS_PER_NODE / 16 }, (_, at) => withVips(`t${at}`, 16)))
  run(tasks, withVips('late', 1), { ...withVips('t0', 16), health: 'unhealthy' })
  run(tasks, web('second-instance', '/t1:1'))
  expect(advertiser.records.snapshot.rows.size).toBe(MAX_VIPS_PER_NODE + 1)
  expect(advertiser.problems()).toMatchObject([
    { code: 'QUOTA_EXCEEDED', message: expect.stringContaining('task late') },
  ])
})

test.for([
  ['a long name', `/${'b.'.repeat(300)}b:80`],
  ['a name that is too long with its framework', `${'b.'.repeat(124)}b:80`],
  ['a long run of dropped characters', `${'!'.repeat(1_000_000)}b:80`],
  ['a lone surrogate', '/b\ud800:80'],
] as const)('a label with %s affects only its own VIP', ([, label]) => {
  const tasks = new Table<TaskKey, Task>()
  const { advertiser } = follow(tasks)
  run(tasks, web('1', label, '/web:80'))
  expect(labelsOf(advertiser)).toEqual(['named:/web@marathon:80'])
  expect(advertiser.problems()).toMatchObject([{ code: 'LABEL_INVALID' }])
})

test('a task can enter only two labels into the contest for one name', () => {
  const spellings = Array.from({ length: 100 }, (_, at) => `a${'!'.repeat(at)}:80`)
  const { ports, exceededLimits } = web('1', ...spellings, 'a:81', '/b:80')
  expect(ports[0]?.vips.map(({ label }) => label)).toEqual(['a:80', 'a!:80', 'a:81', '/b:80'])
  expect(exceededLimits).toHaveLength(1)
})
