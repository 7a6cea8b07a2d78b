import { expect, test } from 'vitest'
import {
  type ExplainInputs,
  explainRoutes,
  explainTask,
} from '../../../src/api/routes/explain-task.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { formatTasks } from '../../../src/cli/commands/tasks.ts'
import { TaskSource } from '../../../src/discovery/source.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, port, RULES, task } from '../../l4lb/records.ts'
import { tickClock } from '../../tick-clock.ts'

const KEY = taskKeyOf('f1', 'web.1')
const WEB: Task = task({
  key: KEY,
  id: 'web.1',
  name: 'web',
  addresses: [ip('9.0.1.5')],
  ports: [{ protocol: 'tcp', port: port(80), vips: ['/web:80'] }],
})
const NODE = 'b'.repeat(32) as NodeId

function buildInputs(given: Partial<ExplainInputs> = {}): ExplainInputs {
  const tasks: ExplainInputs['tasks'] = new Table()
  const backends: ExplainInputs['backends'] = new Table()
  tasks.replace(new Map([[KEY, WEB]]))
  backends.replace(
    new Map(buildTaskBackends(WEB, { rules: RULES }).records.map((record) => [record.key, record])),
  )
  const source = new TaskSource({ clock: tickClock, log: silentLog }, 'mesos', '10.0.0.1:5051')
  source.succeed('current')
  const mesos = {
    skipped: [{ reason: 'protocol', owner: KEY, detail: 'discovery port 53: protocol "sctp"' }],
  } as const
  const members: ExplainInputs['gossip']['members'] = new Table()
  members.replace(new Map([[NODE, { endpoint: { address: ip('10.0.0.7') } } as Member]]))
  return { sources: [source], tasks, mesos, gossip: { members }, backends, rules: RULES, ...given }
}

test.for(['web', 'web.1', 'f1/web.1'])('a task is found as %s', (wanted) => {
  expect(explainTask(wanted, buildInputs()).tasks).toMatchObject([{ key: 'f1/web.1' }])
})

test('names the source of each fact', () => {
  expect(formatTasks('web', explainTask('web', buildInputs()))).toBe(
    [
      'task f1/web.1',
      '  mesos on 10.0.0.1: web of marathon, running, healthy, 9.0.1.5',
      '    port tcp 80 for VIP /web:80: a backend at 9.0.1.5:80: the task runs and is healthy',
      '  ignored: discovery port 53: protocol "sctp"',
      '  its node publishes: 9.0.1.5:80 for web.marathon:80, weight 1',
    ].join('\n'),
  )
})

test('lists the published backends of a remote task', () => {
  const backends: ExplainInputs['backends'] = new Table()
  backends.replace(
    new Map(
      buildTaskBackends(WEB, { rules: RULES }).records.map((record) => [
        record.key,
        { ...record, node: NODE },
      ]),
    ),
  )
  const parts = buildInputs({ tasks: new Table(), backends })
  const text = formatTasks('web.1', explainTask('web.1', parts))
  expect(text).toContain('it runs on another node')
  expect(text).toContain('node bbbbbbbb publishes: 9.0.1.5:80')
})

test('reports an unknown task', () => {
  expect(formatTasks('x', explainTask('x', buildInputs()))).toBe(
    'unknown task x; see navstar tasks list',
  )
})

test('rejects a request without a task', () => {
  const explain = explainRoutes(buildInputs())['/v1/navstar/mesos/tasks']
  expect(() => explain?.(new URLSearchParams(), undefined)).toThrow('which task?')
})

/** Adds local tasks with these ids, all in framework f1. */
function withTasks(...ids: readonly string[]): ExplainInputs {
  const parts = buildInputs()
  const all = ids.map((id) => ({ ...WEB, id, name: id, key: taskKeyOf('f1', id) }))
  parts.tasks.update(all.map((each) => [each.key, each]))
  return parts
}

test('accepts a unique prefix of a task id', () => {
  const parts = withTasks('api.aa1', 'api.aa2', 'db.bb')
  expect(explainTask('db', parts)).toMatchObject({
    tasks: [{ key: 'f1/db.bb' }],
    candidates: [],
  })
  const several = explainTask('api.', parts)
  expect(several).toMatchObject({ tasks: [], candidates: ['f1/api.aa1', 'f1/api.aa2'] })
  expect(formatTasks('api.', several)).toBe(
    'no task is called api.; these have that prefix:\n  f1/api.aa1\n  f1/api.aa2',
  )
  expect(explainTask('api.aa1', parts).tasks).toHaveLength(1)
})

test('prefers an exact id to a prefix match', () => {
  const { tasks } = explainTask('web.1', withTasks('web.10'))
  expect(tasks.map(({ key }) => key)).toEqual(['f1/web.1'])
})

test('explains both tasks if two frameworks share an id; a full key selects one', () => {
  const parts = buildInputs()
  const other = { ...WEB, key: taskKeyOf('f2', 'web.1') }
  parts.tasks.update([[other.key, other]])
  expect(explainTask('web.1', parts).tasks.map(({ key }) => key)).toEqual(['f1/web.1', 'f2/web.1'])
  expect(explainTask('f2/web.1', parts).tasks).toHaveLength(1)
})

test('warns that an unreadable source may be running the task', () => {
  const source = new TaskSource({ clock: tickClock, log: silentLog }, 'mesos', '10.0.0.1:5051')
  const text = (name: string, given: Partial<ExplainInputs> = {}) =>
    formatTasks(name, explainTask(name, buildInputs({ sources: [source], ...given })))
  expect(text('x')).toContain(
    'mesos has not responded yet: it may run tasks that are not known here',
  )
  source.fail(new NavstarError('MESOS_UNREACHABLE', { attempt: 'poll' }))
  expect(text('web')).toMatch(/\(as it was before \S+: 10.0.0.1:5051 is not read\)/)
  expect(text('web.1', { tasks: new Table() })).toContain('mesos has been unreadable since')
  source.disable()
  expect(text('web.1', { tasks: new Table() })).not.toContain('may run tasks')
})

test('does not report a task as healthy unless it is running', () => {
  const parts = buildInputs()
  parts.tasks.update([[KEY, { ...WEB, phase: 'other' }]])
  expect(formatTasks('web', explainTask('web', parts))).toContain('web of marathon, not running')
})

test('explains the error in a malformed label', () => {
  const parts = buildInputs()
  const ports = [{ protocol: 'tcp', port: port(80), vips: ['/web'] }] as const
  parts.tasks.update([[KEY, task({ ...WEB, ports })]])
  expect(formatTasks('web', explainTask('web', parts))).toContain(
    'port tcp 80 for VIP /web: no backend: a VIP label is malformed: it has no port',
  )
})
