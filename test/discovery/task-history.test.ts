import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { rebuildTasks } from '../../src/discovery/task-history.ts'
import { decodePayload, publishDnsRecords } from '../../src/dns/dns.ts'
import { encodeBackends, parseBackends } from '../../src/l4lb/backends/codec.ts'
import { buildTaskBackends } from '../../src/l4lb/labels/local-backends.ts'
import type { ClusterRecord } from '../../src/model/record.ts'
import type { Task, TaskKey, TaskSourceName } from '../../src/model/task.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, port, RULES, task } from '../l4lb/records.ts'

function taskOf(source: TaskSourceName, namespace: string, vip: string, address: string): Task {
  const vipOptions = [{ vip, option: 'SLOW_START', value: '5m' }]
  return task({
    id: vip,
    source,
    namespace,
    mesos: { agentId: 'cluster-S7' },
    addresses: [ip(address)],
    ports: [{ protocol: 'udp', port: port(53), vips: [vip], vipOptions }],
  })
}

const backendsOf = (task: Task) =>
  buildTaskBackends(task, {
    rules: { refusalOf: () => undefined, backendRefusalOf: () => undefined },
  }).records

function dnsRecordsOf(mesosTasks: readonly Task[]) {
  const tasks = new Table<TaskKey, Task>()
  tasks.replace(new Map(mesosTasks.map((task) => [task.key, task])))
  const unset = () => undefined
  const sources = {
    tasks,
    nodeIp: unset,
    hostName: 'h1',
    agentPort: unset,
    masters: unset,
    addressPolicy: RULES,
  }
  return [...publishDnsRecords(testContext(new VirtualClock()), sources).snapshot.rows.values()]
}

test('tasks that are rebuilt from gossip records have their former backends and DNS records', () => {
  const original = {
    mesos: [taskOf('mesos', 'marathon', '/web:53', '9.0.0.2')],
    docker: [taskOf('docker', 'docker', '1.2.3.4:53', '10.0.0.1')],
    nomad: [taskOf('nomad', 'marathon', '/shop:53', '9.0.0.3')],
    services: [
      taskOf('services', 'services', '/db:53', 'fd00::5'),
      taskOf('services', 'marathon', '/web:53', '10.0.0.9'),
    ],
  }
  const records = [
    ...dnsRecordsOf(Object.values(original).flat()),
    ...Object.values(original)
      .flat()
      .flatMap((task) => encodeBackends(backendsOf(task)).record ?? []),
  ]
  const rebuilt = rebuildTasks(
    records.map((each) => ({ ...each, node: nodeId(1) }) as ClusterRecord),
    { decodeBackends: parseBackends, decodeNames: decodePayload },
  )
  const from = (name: TaskSourceName) => rebuilt.filter(({ source }) => source === name)
  const withoutKeys = (tasks: readonly Task[]) =>
    tasks.flatMap(backendsOf).map((each) => ({ ...each, key: '', taskKey: '' }))
  for (const source of ['mesos', 'nomad', 'docker', 'services'] as const)
    expect(withoutKeys(from(source))).toEqual(withoutKeys(original[source]))
  for (const source of ['mesos', 'docker', 'services'] as const)
    expect(dnsRecordsOf(from(source))).toEqual(dnsRecordsOf(original[source]))
})
