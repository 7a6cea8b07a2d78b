import { describe, expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { buildTaskBackends, LocalBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { AddressPolicy, type ReservedRanges } from '../../../src/l4lb/vips/address-policy.ts'
import { indexReserved, toReservedRange } from '../../../src/l4lb/vips/host-addresses.ts'
import type { BackendRecord } from '../../../src/model/backend.ts'
import type {
  ReportedPort,
  ReportedTask,
  Task,
  TaskHealth,
  TaskKey,
  TaskPhase,
} from '../../../src/model/task.ts'
import { formatEndpoint } from '../../../src/model/vip.ts'
import { ip, port, RULES, task } from '../records.ts'

/** A task's phase and health, and its expected weight if it is a backend. */
const STATES: readonly (readonly [TaskPhase, TaskHealth, number | undefined])[] = [
  ['running', 'healthy', 1],
  ['running', 'unhealthy', 0],
  ['running', 'unchecked', 0],
  ['killing', 'healthy', 0],
  ['killing', 'unhealthy', 0],
  ['other', 'healthy', undefined],
]

test.each(STATES)('a task that is %s and %s has weight %s', (phase, health, weight) => {
  const ports = [tcp({ port: port(8080) }, '/web:80')]
  const { records, problems } = buildTaskBackends(task({ phase, health, ports }), { rules: RULES })
  expect(problems).toEqual([])
  expect(records.map((record) => record.weight)).toEqual(weight === undefined ? [] : [weight])
})

test('rejects a literal VIP that the address policy forbids', () => {
  const ports = [tcp({ port: port(8080) }, '127.0.0.1:80', '10.1.2.3:80')]
  const { records, problems } = buildTaskBackends(task({ ports }), { rules: RULES })
  expect(records.map(({ vip }) => vip)).toEqual([{ kind: 'address', address: '10.1.2.3' }])
  expect(problems).toMatchObject([{ code: 'VIP_ADDRESS_REFUSED' }])
  expect(problems[0]?.message).toContain("VIP label '127.0.0.1:80'): 127.0.0.0/8 is for loopback")
})

function tcp(fields: Partial<ReportedPort>, ...vips: readonly string[]): ReportedPort {
  return { protocol: 'tcp', vips, ...fields }
}

function at(...addresses: readonly string[]): Partial<ReportedTask> {
  return { addresses: addresses.map(ip) }
}

const DUAL = at('9.0.1.5', 'fd00::5')
const INNER = { port: port(80) }
const HOST = { hostPort: port(31000) }
const MAPPED = { ...INNER, ...HOST }

/** A task, its port and the expected endpoints, including the `local` one used on its own node. */
const CASES: readonly [
  name: string,
  Partial<ReportedTask>,
  Partial<ReportedPort>,
  endpoints: string,
][] = [
  ['host network', {}, INNER, '10.0.0.1:80'],
  ['host network, given as host port', {}, HOST, '10.0.0.1:31000'],
  ['container network', at('9.0.1.5'), INNER, '9.0.1.5:80'],
  ['mapped port (UCR)', at('9.0.1.5'), MAPPED, '10.0.0.1:31000 local 9.0.1.5:80'],
  [
    'mapped port (Docker)',
    { ...at('9.0.1.5'), runtime: 'docker' },
    MAPPED,
    '10.0.0.1:31000 local 9.0.1.5:80',
  ],
  [
    'mapped port of an unknown runtime',
    { ...at('9.0.1.5'), runtime: 'unknown' },
    MAPPED,
    '10.0.0.1:31000 local 9.0.1.5:80',
  ],
  ['mapped port without a known inner one', at('9.0.1.5'), HOST, '10.0.0.1:31000'],
  ['mapped port of a task without addresses', at(), MAPPED, '10.0.0.1:31000'],
  ['host port on the agent’s own address', {}, MAPPED, '10.0.0.1:31000'],
  ['two stacks', DUAL, INNER, '9.0.1.5:80, [fd00::5]:80'],
  ['two stacks with a mapped port', DUAL, MAPPED, '10.0.0.1:31000 local 9.0.1.5:80'],
  [
    'an agent on IPv6 with a mapped port',
    { ...DUAL, nodeIp: ip('fd0a::1') },
    MAPPED,
    '[fd0a::1]:31000 local [fd00::5]:80',
  ],
  ['a pod on two networks', at('9.0.1.5', '9.1.1.5'), INNER, '9.0.1.5:80, 9.1.1.5:80'],
]

describe('a task yields', () => {
  test.for(CASES)('%s', ([, fields, taskPort, endpoints]) => {
    const { records, problems } = buildTaskBackends(
      task({ ...fields, ports: [tcp(taskPort, '/web:80')] }),
      {
        rules: RULES,
      },
    )
    expect(problems).toEqual([])
    expect(records.map(textOf).join(', ')).toBe(endpoints)
  })

  test.each([
    ['10.1.2.3:80', INNER, '9.0.1.5:80'],
    ['fd01:c::5:80', INNER, '[fd00::5]:80'],
    ['10.1.2.3:80', MAPPED, '10.0.0.1:31000 local 9.0.1.5:80'],
  ])('only endpoints of the same family for literal VIP %s', (vip, taskPort, endpoint) => {
    const { records } = buildTaskBackends(task({ ...DUAL, ports: [tcp(taskPort, vip)] }), {
      rules: RULES,
    })
    expect(records.map(textOf)).toEqual([endpoint])
  })

  test.each([
    ['an IPv6 literal before IPv4 tasks', at('9.0.1.5'), INNER, 'fd01:c::5:80'],
    ['an IPv4 literal before IPv6 tasks', at('fd00::5'), INNER, '10.1.2.3:80'],
    ['an IPv6 literal before a mapped port', DUAL, MAPPED, 'fd01:c::5:80'],
    ['a task without addresses', at(), INNER, '/web:80'],
    ['a port without a number', at('9.0.1.5'), {}, '/web:80'],
  ])('no backend for %s', (...[, fields, taskPort, vip]) => {
    const { records, problems } = buildTaskBackends(
      task({ ...fields, ports: [tcp(taskPort, vip)] }),
      {
        rules: RULES,
      },
    )
    expect(records).toEqual([])
    expect(problems).toMatchObject([{ code: 'BACKEND_FAMILY_MISMATCH' }])
  })

  test('the backends of its valid labels even if another label is invalid', () => {
    const ports = [
      tcp({ port: port(8080) }, '/web:80', '/web', '/api:8080', '/web:0'),
      { ...tcp({ port: port(53) }, '/dns:53'), protocol: 'udp' } as const,
    ]
    const { records, problems } = buildTaskBackends(task({ ports }), { rules: RULES })
    expect(records.map(({ key }) => key)).toEqual([
      'tcp/named:/web@marathon:80/10.0.0.1:8080/f/web.1',
      'tcp/named:/api@marathon:8080/10.0.0.1:8080/f/web.1',
      'udp/named:/dns@marathon:53/10.0.0.1:53/f/web.1',
    ])
    expect(problems.map(({ code }) => code)).toEqual(['LABEL_INVALID', 'LABEL_INVALID'])
  })

  test('one record if two ports have the same endpoint', () => {
    const ports = [tcp({ port: port(80) }, '/web:80'), tcp({ hostPort: port(80) }, '/web:80')]
    expect(buildTaskBackends(task({ ports }), { rules: RULES }).records).toHaveLength(1)
  })
})

function textOf({ address, port, local }: BackendRecord): string {
  const outside = formatEndpoint({ address, port })
  return local === undefined ? outside : `${outside} local ${formatEndpoint(local)}`
}

test.for([
  ['mesos', INNER, ['BACKEND_ADDRESS_REFUSED']],
  ['mesos', MAPPED, ['BACKEND_ADDRESS_REFUSED']],
  ['services', INNER, []],
] as const)(
  'only the services file may name a loopback backend: %s, %o',
  ([source, fields, codes]) => {
    const loopback = task({ source, ...at('127.0.0.1'), ports: [tcp(fields, '/web:80')] })
    const { records, problems } = buildTaskBackends(loopback, { rules: RULES })
    expect(problems.map(({ code }) => code)).toEqual(codes)
    expect(records).toHaveLength(1 - codes.length)
  },
)

test('withdraws a backend while its address belongs to a server', () => {
  const [tasks, web] = [
    new Table<TaskKey, Task>(),
    task({ ...DUAL, ports: [tcp(INNER, '/web:80')] }),
  ]
  const reserved: ReservedRanges = new Table()
  const policy = new AddressPolicy({ ranges: [], allowed: [] }, reserved)
  const { records } = new LocalBackends({ log: silentLog }, {}, { tasks, policy })
  tasks.update([[web.key, web]])
  reserved.replace(indexReserved([toReservedRange('a Mesos master', ip('9.0.1.5'))]))
  expect([...records.snapshot.rows.values()].map(textOf)).toEqual(['[fd00::5]:80'])
  reserved.replace(new Map())
  expect(records.snapshot.rows.size).toBe(2)
})
