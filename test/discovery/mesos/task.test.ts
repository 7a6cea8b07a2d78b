import { describe, expect, test } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import { AGENT_IP, portText, read, statusMessage, taskMessage } from './fixtures.ts'

const STARTING = statusMessage({ state: 'TASK_STARTING', timestamp: 1 }, [AGENT_IP])
const KILLING = { state: 'TASK_KILLING', timestamp: 30, container_status: {} }
const health_check = { type: 'COMMAND', command: {} }

/** Builds a sequence of statuses with these addresses. */
const at = (...addresses: readonly string[]) => ({
  statuses: addresses.map((each) => statusMessage({ timestamp: undefined }, each.split(' '))),
})

const mapping = { host_port: 31000, container_port: 80, protocol: 'TCP' }
const inPod = {
  ip_addresses: [{ ip_address: '9.0.0.7' }],
  port_mappings: [{ ...mapping, protocol: 'udp' }],
}
const pod = { container_id: { value: 'child', parent: { value: 'pod' } }, network_infos: [inPod] }

/** Each case has task fields and the expected differences from a healthy, running task at 9.0.0.5. */
const CASES: readonly (readonly [name: string, fields: object, expected: object])[] = [
  ['a running task without check or container is healthy, and Mesos’ own', {}, {}],
  ['its state counts, not that of its statuses', { state: 'TASK_KILLING' }, { phase: 'killing' }],
  [
    'a staging task without statuses has no address yet',
    { state: 'TASK_STAGING', statuses: undefined },
    { phase: 'other', addresses: [] },
  ],
  ['an unknown state is no backend', { state: 'TASK_X' }, { phase: 'other' }],
  ['addresses of TASK_STARTING do not count', { statuses: [STARTING] }, { addresses: [] }],
  [
    'the last status applies even if the agent’s clock stepped back',
    { statuses: [STARTING, statusMessage({ timestamp: 20 }), statusMessage({}, ['9.0.0.9'])] },
    { addresses: ['9.0.0.9'] },
  ],
  [
    'the last status applies if there are no timestamps',
    at('9.0.0.1', '9.0.0.2'),
    { addresses: ['9.0.0.2'] },
  ],
  [
    'a TASK_KILLING without networks keeps the address',
    { state: 'TASK_KILLING', statuses: [statusMessage(), KILLING] },
    { phase: 'killing' },
  ],
  [
    'a network without addresses gives none',
    {
      statuses: [
        statusMessage({ container_status: { network_infos: [{}, { ip_addresses: [{}] }] } }),
      ],
    },
    { addresses: [] },
  ],
  [
    'an IPv6 address is recognized by its text, not by the protocol field',
    at('9.0.0.5 FD01:0:0::5 9.0.0.5'),
    { addresses: ['9.0.0.5', 'fd01::5'] },
  ],
  ['a check without result is unchecked', { health_check }, { health: 'unchecked' }],
  [
    'the newest status that carries a result decides on health',
    {
      health_check,
      statuses: [{ healthy: true }, { healthy: false }, {}].map((each) => statusMessage(each)),
    },
    { health: 'unhealthy' },
  ],
  ['the discovery name goes before the task name', { discovery: { name: 'b.a' } }, { name: 'b.a' }],
  ['a task may lack a name', { name: undefined }, { name: '' }],
  [
    'the Docker containerizer is recognized',
    { container: { type: 'DOCKER', docker: {} } },
    { runtime: 'docker' },
  ],
  [
    'an unknown containerizer is reported as unknown',
    { container: { type: 'PODMAN' } },
    { runtime: 'unknown' },
  ],
  [
    'a framework that the principal cannot view is named by its id',
    { framework_id: { value: 'f-0009' } },
    { namespace: 'f-0009', key: 'f-0009/web.1' },
  ],
  [
    'a mapped task without addresses keeps its host port',
    {
      statuses: [],
      container: { type: 'MESOS', network_infos: [{ port_mappings: [mapping] }] },
    },
    { addresses: [], ports: ['tcp 80 host 31000'] },
  ],
  [
    'a pod’s mappings come from its status',
    { statuses: [statusMessage({ container_status: pod })] },
    { addresses: ['9.0.0.7'], ports: ['udp 80 host 31000'] },
  ],
]

describe('tryParseTask', () => {
  test.for(CASES)('%s', ([, fields, expected]) => {
    const { task, skipped } = read(taskMessage({ ...fields }))
    expect(skipped).toEqual([])
    expect({ ...task, ports: task?.ports.map(portText) }).toMatchObject({
      phase: 'running',
      health: 'healthy',
      runtime: 'mesos',
      nodeIp: AGENT_IP,
      addresses: ['9.0.0.5'],
      name: 'web',
      ports: [],
      ...expected,
    })
  })

  test('skips an invalid address and keeps the valid ones', () => {
    const { task, skipped } = read(taskMessage(at('OLD 9.0.0.5')))
    expect(task?.addresses).toEqual(['9.0.0.5'])
    expect(skipped).toMatchObject([{ reason: 'address', owner: 'f-0001/web.1' }])
  })

  test.for([
    ['no task id', { task_id: undefined }, 'task_id.value'],
    ['a task id that is no message', { task_id: 'web' }, 'task_id'],
    ['no framework id', { framework_id: {} }, 'framework_id.value'],
    ['no state', { state: null }, 'state'],
    ['a state as a number', { state: 1 }, 'state'],
    ['statuses that are no list', { statuses: {} }, 'statuses'],
    ['a status that is no message', { statuses: [7] }, 'statuses[0]'],
    ['a health result that is no boolean', { statuses: [{ healthy: 'yes' }] }, 'healthy'],
  ] as const)('%s makes the task TASK_INVALID and names the field', ([, fields, field]) => {
    const { task, skipped } = read(taskMessage(fields))
    expect(task).toBeUndefined()
    expect(skipped).toMatchObject([{ reason: 'task_malformed' }])
    expect(skipped[0]?.error).toBeInstanceOf(NavstarError)
    expect(skipped[0]?.error).toMatchObject({ code: 'TASK_INVALID', cause: { field } })
  })
})
