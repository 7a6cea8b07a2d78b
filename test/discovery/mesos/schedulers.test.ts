import { hostname } from 'node:os'
import { expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { Schedulers } from '../../../src/discovery/mesos/schedulers.ts'
import type { ReportedTask, TaskKey } from '../../../src/model/task.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { AGENT_IP, read, taskMessage } from './fixtures.ts'

async function setUp(schedulerHost: string, answers: string[]) {
  const clock = new VirtualClock()
  const { state: _, ...ctx } = testContext(clock)
  const tasks = new Table<TaskKey, ReportedTask>()
  const schedulers = new Schedulers(ctx, {
    tasks,
    nodeIp: () => AGENT_IP,
    lookUp: async () => answers,
  })
  const frameworks = new Map([['f-0001', { name: 'marathon', schedulerHost }]])
  const task = read(taskMessage(), { frameworks }).task ?? expect.unreachable()
  tasks.replace(new Map([[task.key, task]]))
  await clock.advance(0)
  return { clock, tasks, list: () => schedulers.list().map(({ address }) => address) }
}

test.for([
  { kind: 'an address', host: '10.0.0.8', answer: '10.0.0.9', expected: ['10.0.0.8'] },
  { kind: 'a host name', host: 'scheduler', answer: '10.0.0.9', expected: ['10.0.0.9'] },
  { kind: 'this host’s name', host: hostname(), answer: '127.0.1.1', expected: [AGENT_IP] },
  { kind: 'another loopback name', host: 'ip6-loopback', answer: '::1', expected: [] },
])('a scheduler with $kind is at $expected', async ({ host, answer, expected }) => {
  expect((await setUp(host, [answer])).list()).toEqual(expected)
})

test('a scheduler’s address follows its name, survives a failed lookup, and ends with its tasks', async () => {
  const answers = ['10.0.0.9']
  const { clock, tasks, list } = await setUp('scheduler', answers)
  answers[0] = '10.0.0.7'
  await clock.advance(30_000)
  answers.pop()
  await clock.advance(30_000)
  expect(list()).toEqual(['10.0.0.7'])
  tasks.replace(new Map())
  expect(list()).toEqual([])
})
