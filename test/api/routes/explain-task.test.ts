import { expect, test } from 'vitest'
import {
  createExplainTaskRoutes,
  type ExplainTaskDependencies,
  explainTaskBackendStatus,
} from '../../../src/api/routes/explain-task.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { formatTaskExplanations } from '../../../src/cli/commands/tasks.ts'
import { TaskSource } from '../../../src/discovery/source.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { type Task, taskKeyOf } from '../../../src/model/task.ts'
import { ip, port, RULES, task } from '../../l4lb/records.ts'

const KEY = taskKeyOf('f1', 'web.1')
const WEB: Task = task({
  key: KEY,
  id: 'web.1',
  frameworkId: 'f1',
  name: 'web',
  addresses: [ip('9.0.1.5')],
  ports: [{ protocol: 'tcp', port: port(80), vips: ['/web:80'] }],
})
const NODE = 'b'.repeat(32) as NodeId

function buildInputs(given: Partial<ExplainTaskDependencies> = {}): ExplainTaskDependencies {
  const tasks: ExplainTaskDependencies['tasks'] = new Table()
  const backends: ExplainTaskDependencies['backends'] = new Table()
  tasks.replace(new Map([[KEY, WEB]]))
  backends.replace(
    new Map(buildTaskBackends(WEB, { rules: RULES }).records.map((record) => [record.key, record])),
  )
  const off = new TaskSource(systemClock, silentLog).disable()
  const nomad = Object.assign(off, { origin: 'none' })
  const others = {
    config: { docker: undefined, services: undefined },
    nomad,
    docker: off,
    services: off,
  }
  const status: ExplainTaskDependencies['mesos']['status'] = () => ({
    lastSuccessMs: 1,
    staleSinceWallMs: undefined,
    consecutiveFailures: 0,
    lastError: undefined,
    skipped: [{ reason: 'protocol', owner: KEY, detail: 'discovery port 53: protocol "sctp"' }],
  })
  const members: ExplainTaskDependencies['gossip']['members'] = new Table()
  members.replace(new Map([[NODE, { endpoint: { address: ip('10.0.0.7') } } as Member]]))
  const mesos = { status, agentUrl: () => 'http://10.0.0.1:5051' }
  return { ...others, tasks, mesos, gossip: { members }, backends, rules: RULES, ...given }
}

test.for(['web', 'web.1', 'f1/web.1'])('a task is found as %s', (wanted) => {
  expect(explainTaskBackendStatus(wanted, buildInputs()).tasks).toMatchObject([{ key: 'f1/web.1' }])
})

test('names the source of each fact', () => {
  expect(formatTaskExplanations('web', explainTaskBackendStatus('web', buildInputs()))).toBe(
    [
      'task f1/web.1',
      '  agent 10.0.0.1: web of marathon, running, healthy, mesos, 9.0.1.5',
      '    port tcp 80 for VIP /web:80: a backend at 9.0.1.5:80: the task runs and is healthy',
      '  ignored: discovery port 53: protocol "sctp"',
      '  its node publishes: 9.0.1.5:80 for web.marathon:80, weight 1',
    ].join('\n'),
  )
})

test('lists the published backends of a remote task', () => {
  const backends: ExplainTaskDependencies['backends'] = new Table()
  backends.replace(
    new Map(
      buildTaskBackends(WEB, { rules: RULES }).records.map((record) => [
        record.key,
        { ...record, node: NODE },
      ]),
    ),
  )
  const parts = buildInputs({ tasks: new Table(), backends })
  const text = formatTaskExplanations('web.1', explainTaskBackendStatus('web.1', parts))
  expect(text).toContain('it runs on another node')
  expect(text).toContain('node bbbbbbbb publishes: 9.0.1.5:80')
})

test('reports an unknown task', () => {
  expect(formatTaskExplanations('x', explainTaskBackendStatus('x', buildInputs()))).toBe(
    'unknown task x; see navstar tasks list',
  )
})

test('rejects a request without a task', () => {
  const explain = createExplainTaskRoutes(buildInputs())['/v1/navstar/mesos/tasks']
  expect(() => explain?.(new URLSearchParams(), undefined)).toThrow('which task?')
})

/** Adds local tasks with these ids, all in framework f1. */
function withTasks(...ids: readonly string[]): ExplainTaskDependencies {
  const parts = buildInputs()
  const all = ids.map((id) => ({ ...WEB, id, name: id, key: taskKeyOf('f1', id) }))
  parts.tasks.update(all.map((each) => [each.key, each]))
  return parts
}

test('accepts a unique prefix of a task id', () => {
  const parts = withTasks('api.aa1', 'api.aa2', 'db.bb')
  expect(explainTaskBackendStatus('db', parts)).toMatchObject({
    tasks: [{ key: 'f1/db.bb' }],
    candidates: [],
  })
  const several = explainTaskBackendStatus('api.', parts)
  expect(several).toMatchObject({ tasks: [], candidates: ['f1/api.aa1', 'f1/api.aa2'] })
  expect(formatTaskExplanations('api.', several)).toBe(
    'no task is called api.; these have that prefix:\n  f1/api.aa1\n  f1/api.aa2',
  )
  expect(explainTaskBackendStatus('api.aa1', parts).tasks).toHaveLength(1)
})

test('prefers an exact id to a prefix match', () => {
  const { tasks } = explainTaskBackendStatus('web.1', withTasks('web.10'))
  expect(tasks.map(({ key }) => key)).toEqual(['f1/web.1'])
})

test('explains both tasks if two frameworks share an id; a full key selects one', () => {
  const parts = buildInputs()
  const other = { ...WEB, frameworkId: 'f2', key: taskKeyOf('f2', 'web.1') }
  parts.tasks.update([[other.key, other]])
  expect(explainTaskBackendStatus('web.1', parts).tasks.map(({ key }) => key)).toEqual([
    'f1/web.1',
    'f2/web.1',
  ])
  expect(explainTaskBackendStatus('f2/web.1', parts).tasks).toHaveLength(1)
})

const SINCE = '2026-01-31T00:00:00.000Z'

/** Returns inputs in which the local agent is unreachable. */
function withUnreachableAgent(
  lastSuccessMs: number | undefined,
  given: Partial<ExplainTaskDependencies> = {},
) {
  const parts = buildInputs(given)
  const status = () => ({
    ...parts.mesos.status(),
    lastSuccessMs,
    staleSinceWallMs: Date.parse(SINCE),
  })
  return { ...parts, mesos: { ...parts.mesos, status } }
}

test('warns that an unreachable agent may be running the task', () => {
  const text = (parts: ExplainTaskDependencies, task: string) =>
    formatTaskExplanations(task, explainTaskBackendStatus(task, parts))
  expect(text(withUnreachableAgent(5), 'web')).toContain(
    `(as it was before ${SINCE}: the agent is not read)`,
  )
  expect(text(withUnreachableAgent(undefined), 'x')).toContain(
    `this node’s agent has not responded yet, since ${SINCE}: it may run tasks that are not known here`,
  )
  const tasks: ExplainTaskDependencies['tasks'] = new Table()
  const parts = withUnreachableAgent(5)
  const empty = { ...parts, tasks }
  expect(text(empty, 'web.1')).toContain(`this node’s agent has been unreadable since ${SINCE}`)
  const none = { ...empty, mesos: { ...parts.mesos, agentUrl: () => undefined } }
  expect(text(none, 'web.1')).toContain('no agent runs on this node')
})

test('does not report a task as healthy unless it is running', () => {
  const parts = buildInputs()
  parts.tasks.update([[KEY, { ...WEB, phase: 'other' }]])
  expect(formatTaskExplanations('web', explainTaskBackendStatus('web', parts))).toContain(
    'web of marathon, not running, mesos',
  )
})

test('explains the error in a malformed label', () => {
  const parts = buildInputs()
  const ports = [{ protocol: 'tcp', port: port(80), vips: ['/web'] }] as const
  parts.tasks.update([[KEY, { ...WEB, ports }]])
  expect(formatTaskExplanations('web', explainTaskBackendStatus('web', parts))).toContain(
    'port tcp 80 for VIP /web: no backend: a VIP label is malformed: it has no port',
  )
})
