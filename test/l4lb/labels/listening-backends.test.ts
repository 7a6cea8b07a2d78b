import { expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { ListenWatcher } from '../../../src/l4lb/labels/listen-watcher.ts'
import { LocalBackends } from '../../../src/l4lb/labels/local-backends.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import type { ReportedPort, ReportedTask, Task, TaskKey } from '../../../src/model/task.ts'
import { formatEndpoint } from '../../../src/model/vip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { ip, port, RULES, task } from '../records.ts'

const HTTP: ReportedPort = { protocol: 'tcp', port: port(80), vips: ['/web:80'] }

/** A node with one container. Each method returns the backends, with the reason if one is drained. */
function createNode({ isStarting = false } = {}) {
  const tasks = new Table<TaskKey, Task>()
  let listeners: readonly Endpoint[] = []
  const sockets = new ListenWatcher(new VirtualClock(), {
    locate: async () => new Map([[ip('9.0.0.2'), ['web']]]),
    read: async () => [...listeners],
  })
  tasks.update([], !isStarting)
  const { records } = new LocalBackends({ log: silentLog }, {}, { tasks, policy: RULES, sockets })
  const list = () =>
    [...records.snapshot.rows.values()].map(
      (each) => `${formatEndpoint(each)} ${each.weight > 0 ? 'active' : each.drainReason}`,
    )
  return {
    run(fields: Partial<ReportedTask> = {}) {
      const web = task({ source: 'docker', addresses: [ip('9.0.0.2')], ports: [HTTP], ...fields })
      tasks.update([[web.key, web]])
      return list()
    },
    stop: () => tasks.replace(new Map()),
    async listenOn(...ports: readonly number[]) {
      listeners = ports.map((each) => ({ address: ip('0.0.0.0'), port: port(each) }))
      await sockets.poll()
      return list()
    },
  }
}

test.for([
  ['docker', ['9.0.0.2:80 unbound']],
  ['mesos', []],
] as const)(
  'a new task of %s gets no connections until its port listens',
  async ([source, unread]) => {
    const node = createNode()
    expect(node.run({ source })).toEqual(unread)
    expect(await node.listenOn()).toEqual(['9.0.0.2:80 unbound'])
    expect(node.run({ source })).toEqual(['9.0.0.2:80 unbound'])
    expect(await node.listenOn(80)).toEqual(['9.0.0.2:80 active'])
    expect(node.run({ source })).toEqual(['9.0.0.2:80 active'])
  },
)

test('a task that a starting daemon finds stays in service until its sockets are read', async () => {
  const node = createNode({ isStarting: true })
  expect(node.run()).toEqual(['9.0.0.2:80 active'])
  expect(await node.listenOn()).toEqual(['9.0.0.2:80 unbound'])
})

test.for<[string, Partial<ReportedTask>]>([
  ['a UDP port', { ports: [{ ...HTTP, protocol: 'udp' }] }],
  ['another machine in the services file', { source: 'services' }],
  ['a task whose health check passes', { hasHealthCheck: true }],
  [
    'such a task with two addresses',
    { hasHealthCheck: true, addresses: ['9.0.0.2', 'fd01::2'].map(ip) },
  ],
])('%s does not wait for a listener', async ([, fields]) => {
  const node = createNode()
  expect(node.run(fields)).toContain('9.0.0.2:80 active')
  expect(await node.listenOn()).toContain('9.0.0.2:80 active')
})

test('a local port in the services file waits for a listener', () => {
  expect(createNode().run({ source: 'services', addresses: [ip('10.0.0.1')] })).toEqual([])
})

test.for(['killing', 'gone'])('a dual-stack task that was %s must listen again', async (state) => {
  const [node, addresses] = [createNode(), ['9.0.0.2', 'fd01::2'].map(ip)]
  node.run({ addresses })
  expect(await node.listenOn(80)).toEqual(['9.0.0.2:80 active'])
  if (state === 'gone') node.stop()
  else node.run({ addresses, phase: 'killing' })
  expect(node.run({ addresses })).toEqual(['9.0.0.2:80 unbound'])
})

test('a closed port is dropped once another one listens, if it is optional', async () => {
  const node = createNode()
  const optional = [81, 82].map((each) => ({
    ...HTTP,
    port: port(each),
    isOptional: true as const,
  }))
  node.run({ ports: [HTTP, ...optional] })
  expect(await node.listenOn()).toHaveLength(3)
  expect(await node.listenOn(81)).toEqual(['9.0.0.2:80 unbound', '9.0.0.2:81 active'])
})
