import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { rebuildTasks } from '../../src/daemon/task-history.ts'
import { publishDnsRecords } from '../../src/dns/dns.ts'
import { encodeBackendsAsGossipRecord } from '../../src/l4lb/backends/codec.ts'
import { buildTaskBackends } from '../../src/l4lb/labels/local-backends.ts'
import type { GossipRecordWithOrigin } from '../../src/model/record.ts'
import { type Task, type TaskKey, taskKeyOf } from '../../src/model/task.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, port, RULES } from '../l4lb/records.ts'

function taskOf(frameworkName: string, vip: string, address: string): Task {
  const vipOptions = [{ vip, option: 'SLOW_START', value: '5m' }]
  return {
    key: taskKeyOf(frameworkName, vip),
    id: vip,
    frameworkId: frameworkName,
    frameworkName,
    agentId: 'cluster-S7',
    name: 'web',
    phase: 'running',
    health: 'healthy',
    runtime: 'mesos',
    agentIp: ip('10.0.0.1'),
    addresses: [ip(address)],
    ports: [{ protocol: 'udp', port: port(53), vips: [vip], vipOptions }],
  }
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
    mesos: [taskOf('marathon', '/web:53', '9.0.0.2')],
    docker: [taskOf('docker', '1.2.3.4:53', '10.0.0.1')],
    nomad: [{ ...taskOf('nomad', '/shop:53', '9.0.0.3'), frameworkName: 'marathon' }],
    services: [
      taskOf('services', '/db:53', 'fd00::5'),
      { ...taskOf('services', '/web:53', '10.0.0.9'), frameworkName: 'marathon' },
    ],
  }
  const records = [
    ...dnsRecordsOf(Object.values(original).flat()),
    ...Object.values(original)
      .flat()
      .flatMap((task) => encodeBackendsAsGossipRecord(backendsOf(task)).record ?? []),
  ]
  const rebuilt = rebuildTasks(
    records.map((each) => ({ ...each, node: nodeId(1) }) as GossipRecordWithOrigin),
  )
  const withoutKeys = (tasks: readonly Task[]) =>
    tasks.flatMap(backendsOf).map((each) => ({ ...each, key: '', taskKey: '' }))
  for (const source of ['mesos', 'nomad', 'docker', 'services'] as const)
    expect(withoutKeys(rebuilt[source])).toEqual(withoutKeys(original[source]))
  for (const source of ['mesos', 'docker', 'services'] as const)
    expect(dnsRecordsOf(rebuilt[source])).toEqual(dnsRecordsOf(original[source]))
})
