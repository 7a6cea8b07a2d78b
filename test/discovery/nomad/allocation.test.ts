import { expect, test } from 'vitest'
import {
  allocationToTasks,
  type CheckResult,
  parseAllocation,
} from '../../../src/discovery/nomad/allocation.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { vipKeyOf } from '../../../src/model/backend.ts'
import { formatEndpoint } from '../../../src/model/vip.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { ip, RULES } from '../../l4lb/records.ts'
import {
  type AllocationChanges,
  allocationOf,
  CHECKED,
  checkResult,
  RUNNING,
  STARTED_SECONDS,
} from './fake-nomad.ts'

function tasksOf(changes: AllocationChanges, results: readonly CheckResult[] = []) {
  return allocationToTasks(parseAllocation(allocationOf(changes)), results, new Map())
}

function backendsOf(changes: AllocationChanges) {
  const all = tasksOf(changes).map((task) =>
    buildTaskBackends(parseTask(task, ip('10.0.0.1')), { rules: RULES }),
  )
  const records = all.flatMap((each) => each.records)
  return { records, problems: all.flatMap((each) => each.problems.map(({ message }) => message)) }
}

test.for<[string, AllocationChanges, string[]]>([
  ['host', {}, ['10.0.0.1:20000']],
  ['host, with a numeric port', { service: { PortLabel: '81' } }, ['10.0.0.1:81']],
  ['bridge', { mode: 'bridge' }, ['10.0.0.1:20000 locally 9.0.1.5:8080']],
  [
    'bridge, by its allocation address',
    { mode: 'bridge', service: { AddressMode: 'alloc' } },
    ['10.0.0.1:20000 locally 9.0.1.5:8080'],
  ],
  ['CNI', { mode: 'cni/dcos' }, ['10.0.0.1:20000 locally 9.0.1.5:8080']],
  [
    'CNI, by its allocation address',
    { mode: 'cni/dcos', service: { AddressMode: 'alloc' } },
    ['9.0.1.5:8080', '[fd01:b::5]:8080'],
  ],
  [
    'CNI, with a numeric port',
    { mode: 'cni/dcos', service: { PortLabel: '81' } },
    ['9.0.1.5:81', '[fd01:b::5]:81'],
  ],
  ['host, with its own address', { service: { Address: '10.7.0.7' } }, ['10.7.0.7:20000']],
])('finds the backends of a service on the network %s', ([, changes, expected]) => {
  const describe = backendsOf(changes).records.map(
    (each) => formatEndpoint(each) + (each.local ? ` locally ${formatEndpoint(each.local)}` : ''),
  )
  expect(describe).toEqual(expected)
})

test('an unmapped port on Nomad’s bridge is not offered to other hosts', () => {
  const { records } = backendsOf({ mode: 'bridge', service: { PortLabel: '81' } })
  expect(records.map(({ isHostLocal }) => isHostLocal)).toEqual([true, true])
})

test.for<[object, string]>([
  [{ PortLabel: 'other' }, "port 'other' is not in"],
  [{ AddressMode: 'driver' }, 'address_mode "driver"'],
  [{ Address: 'db.example' }, 'not an IP address'],
  [{ Address: '169.254.169.254' }, 'metadata'],
  [{ Tags: ['VIP_0=/web:80', 'VIP_0_PROTOCOL=sctp'] }, 'neither tcp nor udp'],
  [{ Tags: [`VIP_0=/$\{node.datacenter}:80`] }, 'variable'],
])('reports the service %j', ([service, problem]) => {
  expect(backendsOf({ service })).toEqual({
    records: [],
    problems: [expect.stringContaining(problem)],
  })
})

const CANARY = { DeploymentStatus: { Canary: true } }

test.for<[string, AllocationChanges, string[]]>([
  ['other tags', { service: { Tags: ['vip', 'traefik.enable=true', 'vip-customers'] } }, []],
  ['a namespace', { allocation: { Namespace: 'prod' } }, ['tcp/named:/web@prod.nomad:80']],
  [
    'both protocols',
    { service: { Tags: ['VIP=10.1.2.3:53', 'VIP_PROTOCOL=tcp,UDP'] } },
    ['tcp/address:10.1.2.3:53', 'udp/address:10.1.2.3:53'],
  ],
  [
    'variables',
    {
      service: {
        Tags: [
          `VIP_0=/$\{NOMAD_JOB_NAME}-$\{NOMAD_META_tier}$\{NOMAD_ALLOC_INDEX}:$\{NOMAD_PORT_http}`,
        ],
      },
    },
    ['tcp/named:/shop-gold3@nomad:8080'],
  ],
  ['a canary without tags of its own', { allocation: CANARY }, ['tcp/named:/web@nomad:80']],
  ['a canary', { allocation: CANARY, service: { CanaryTags: ['canary'] } }, []],
  ['a promoted canary', { service: { CanaryTags: ['canary'] } }, ['tcp/named:/web@nomad:80']],
])('derives the VIPs from %s', ([, changes, expected]) => {
  const { records, problems } = backendsOf(changes)
  expect([records.map(vipKeyOf), problems]).toEqual([expected, []])
})

test('each service and each main task has a name', () => {
  const Tasks = [{ Name: 'server' }, { Name: 'front' }, { Name: 'proxy', Lifecycle: {} }]
  const TaskStates = { server: RUNNING, front: RUNNING, proxy: RUNNING }
  const names = tasksOf({ group: { Tasks }, allocation: { TaskStates } }).map(({ name }) => name)
  expect(names).toEqual(['web', 'shop-front-server', 'shop-front'])
})

const after = (State: string, Type: string) => ({
  server: { ...RUNNING, State, Events: [{ Type }] },
})

test.for<[string, object, string | undefined]>([
  ['is stopped, during the group’s shutdown_delay', { DesiredStatus: 'stop' }, 'killing'],
  [
    'is in the task’s shutdown_delay',
    { TaskStates: after('pending', 'Waiting for shutdown delay') },
    'killing',
  ],
  ['is restarted by an operator', { TaskStates: after('running', 'Restart Signaled') }, 'killing'],
  ['waits for a restart', { TaskStates: after('pending', 'Restarting') }, undefined],
  ['has exited', { TaskStates: after('dead', 'Killing') }, undefined],
  ['has not started', { TaskStates: null }, undefined],
  ['has lost contact with the servers', { ClientStatus: 'unknown' }, 'running'],
])('finds the phase of an allocation that %s', ([, allocation, phase]) => {
  expect(tasksOf({ allocation })[0]?.phase).toBe(phase)
})

test.for<[string, CheckResult[], string]>([
  ['no result', [], 'unchecked'],
  ['a pending check', [checkResult('success'), checkResult('pending')], 'unchecked'],
  ['a failed check', [checkResult('success'), checkResult('failure')], 'unhealthy'],
  [
    'a failed check of another service',
    [checkResult('success'), { ...checkResult('failure'), Service: 'db' }],
    'healthy',
  ],
  ['a result from before its restart', [checkResult('success', STARTED_SECONDS - 1)], 'unchecked'],
])('finds the health of a service with %s', ([, results, health]) => {
  expect(tasksOf({ service: CHECKED }, results)[0]?.health).toBe(health)
})

test.for([
  ['http', 'healthy'],
  ['metrics', 'unhealthy'],
  [`$\{node.datacenter}`, 'unhealthy'],
])('services of one name are told apart by their checks: %s is %s', ([Name, health]) => {
  const results = [
    { ...checkResult('success'), Check: 'http' },
    { ...checkResult('failure'), Check: 'metrics' },
  ]
  expect(tasksOf({ service: { Checks: [{ Name, Interval: 1e9 }] } }, results)[0]?.health).toBe(
    health,
  )
})

test.for([
  [null, 'unchecked'],
  [{ Healthy: true }, 'healthy'],
  [{ Healthy: false }, 'unhealthy'],
] as const)(
  'a service with Consul checks follows its deployment status %j',
  ([DeploymentStatus, health]) => {
    const service = { ...CHECKED, Provider: 'consul' }
    expect(
      tasksOf({ service, allocation: { DeploymentID: 'd', DeploymentStatus } })[0]?.health,
    ).toBe(health)
  },
)

test('a service that is renamed in place keeps its health until its new check has a result', () => {
  const before = tasksOf({ service: CHECKED }, [checkResult('success')])
  const renamed = parseAllocation(allocationOf({ service: { ...CHECKED, Name: 'www' } }))
  const [task] = allocationToTasks(renamed, [], new Map(before.map((each) => [each.key, each])))
  expect(task).toMatchObject({ name: 'www', health: 'healthy' })
})

test('a group service waits for all main tasks to start, and survives the crash of one', () => {
  const group = { Tasks: [{ Name: 'server' }, { Name: 'logs' }] }
  const healthWith = (logs: object) =>
    tasksOf({ group, allocation: { TaskStates: { server: RUNNING, logs } } })[0]?.health
  expect(healthWith({ State: 'pending', StartedAt: '0001-01-01T00:00:00Z' })).toBe('unchecked')
  expect(healthWith({ ...RUNNING, State: 'pending' })).toBe('healthy')
})
