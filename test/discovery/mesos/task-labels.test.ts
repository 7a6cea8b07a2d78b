import { describe, expect, test } from 'vitest'
import type { JsonObject } from '../../../src/discovery/mesos/json.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { portText, read, statusMessage, taskMessage } from './fixtures.ts'

const ALLOCATED = {
  resources: [{ name: 'ports', ranges: { range: [{ begin: 31_000, end: 31_001 }] } }],
}
const port_mappings = [{ host_port: 31_000, container_port: 53, protocol: 'udp' }]
const BRIDGED = { ...ALLOCATED, container: { type: 'DOCKER', docker: { port_mappings } } }
const ON_OVERLAY = { container: { network_infos: [{ name: 'dcos' }] } }

function toLabels(text: string) {
  const pairs = text.split(' ').map((pair) => pair.split('='))
  return { labels: pairs.map(([key, value]) => ({ key, value })) }
}

const discovered = (labels: string) => ({
  ...ALLOCATED,
  discovery: { ports: { ports: [{ number: 8080, protocol: 'tcp', labels: toLabels(labels) }] } },
})
const labelled = (labels: string, fields: JsonObject) =>
  taskMessage({ ...fields, labels: toLabels(labels) })

test.for<[string, JsonObject, string[]]>([
  ['VIP_0=/a:80 VIP_1=/b:80', ALLOCATED, ['tcp 31000 /a:80', 'tcp 31001 /b:80']],
  ['VIP_0=/a:53 VIP_0_PROTOCOL=TCP,udp', ALLOCATED, ['tcp 31000 /a:53', 'udp 31000 /a:53']],
  ['VIP_0=/a:53', BRIDGED, ['udp 53 host 31000 /a:53']],
  ['VIP_7=/a:53 VIP_7_PORT=53', BRIDGED, ['udp 53 host 31000 /a:53']],
  ['VIP_0=/a:53 VIP_0_PORT=5353/udp', ON_OVERLAY, ['udp 5353 /a:53']],
  ['VIP_0=/a:80', ON_OVERLAY, ['tcp 80 /a:80']],
  ['VIP_0=/a:80', discovered('a=b'), ['tcp 8080 /a:80']],
  ['vipAddress=a:80', ALLOCATED, []],
])('the task labels %s select a port', ([labels, fields, expected]) => {
  const { task, skipped } = read(labelled(labels, fields))
  expect({ ports: task?.ports.map(portText), skipped }).toEqual({ ports: expected, skipped: [] })
})

test('the options of a task label apply to its VIP', () => {
  const { task } = read(
    labelled('VIP_0=/a:80 VIP_0_RETRY=5s VIP_0_PROTOCOL=tcp VIP_1=/b:80', ALLOCATED),
  )
  expect(task?.ports.map(({ vipOptions }) => vipOptions)).toEqual([
    [{ vip: '/a:80', option: 'RETRY', value: '5s' }],
    undefined,
  ])
})

test.for<[string, string, JsonObject]>([
  ['VIP_2=/a:80', 'is beyond', { ...ALLOCATED, ...ON_OVERLAY }],
  ['VIP_0=/a:22', 'is beyond', {}],
  ['VIP_0=/a:80 VIP_0_PORT=http', 'has the port "http"', ALLOCATED],
  ['VIP_0=/a:80 VIP_0_PROTOCOL=sctp', 'has the protocol "sctp"', ALLOCATED],
  ['VIP_0=/a:80', 'has no effect', discovered('VIP_0=/b:80')],
  ['VIP_web=/a:80', 'does not have the form', ALLOCATED],
  ['VIP_0', 'has no text', ALLOCATED],
])('%s is skipped, because it %s', ([labels, reason, fields]) => {
  const { task, skipped } = read(labelled(labels, fields))
  expect(skipped).toMatchObject([{ detail: expect.stringContaining(reason) }])
  expect(task?.ports.flatMap(({ vips }) => vips).join()).not.toContain('/a')
})

describe('a task’s address', () => {
  const at = (address: string) =>
    labelled('VIP_PORT0=tcp:///a:80', { ...ALLOCATED, statuses: [statusMessage({}, [address])] })

  test('loses the prefix length with which Mesos reports it', () => {
    expect(read(at('fd01:b::5/80')).task?.addresses).toEqual(['fd01:b::5'])
  })

  test('on another link of the host means the host’s network', () => {
    const { task } = read(at('10.1.0.1'), { ownAddresses: new Set(['10.1.0.1' as Ip]) })
    expect(task?.ports.map(portText)).toEqual(['tcp 31000 /a:80'])
  })

  test('on loopback is replaced by the node’s if the agent has no other', () => {
    const { task } = read(at('127.0.1.1'), { nodeIp: undefined })
    expect(task).toMatchObject({ addresses: [], ports: [{ hostPort: 31_000 }] })
  })
})
