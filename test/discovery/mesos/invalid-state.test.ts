import fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { parseAgentState } from '../../../src/discovery/mesos/agent/state.ts'
import type { JsonObject } from '../../../src/discovery/mesos/json.ts'
import { AGENT_IP, read, stateOf, statusMessage, taskMessage } from './fixtures.ts'

/** A task that has every field which the parser reads. */
const full = taskMessage({
  resources: [{ name: 'ports', ranges: { range: [{ begin: 31000, end: 31001 }] } }],
  statuses: [
    statusMessage({
      healthy: true,
      container_status: {
        network_infos: [{ ip_addresses: [{ ip_address: '9.0.0.5' }], port_mappings: [] }],
      },
    }),
  ],
  labels: { labels: [{ key: 'VIP_PORT0', value: 'tcp://1.2.3.4:5' }] },
  discovery: {
    name: 'web',
    ports: {
      ports: [
        {
          number: 80,
          name: 'http',
          protocol: 'tcp',
          labels: { labels: [{ key: 'VIP_0', value: '/web:80' }] },
        },
      ],
    },
  },
  container: {
    type: 'MESOS',
    network_infos: [{ port_mappings: [{ host_port: 31000, container_port: 80, protocol: 'tcp' }] }],
    docker: { port_mappings: [] },
  },
  health_check: { type: 'COMMAND' },
})

const MALFORMED = expect.objectContaining({ reason: 'task_malformed' })

type Path = readonly (string | number)[]

function pathsOf(value: unknown, path: Path = []): readonly Path[] {
  if (typeof value !== 'object' || value === null) return [path]
  return [path, ...Object.entries(value).flatMap(([key, item]) => pathsOf(item, [...path, key]))]
}

function withValue(value: unknown, path: Path, junk: unknown): unknown {
  const [key, ...rest] = path
  if (key === undefined) return junk
  const copy = (Array.isArray(value) ? [...value] : { ...(value as object) }) as JsonObject
  return Object.assign(copy, { [key]: withValue(copy[key], rest, junk) })
}

describe('unexpected values', () => {
  test('any JSON value in any field affects only its own task, and a skip is reported', () => {
    const before = { ...full, task_id: { value: 'before' } }
    const after = { ...full, task_id: { value: 'after' } }
    const neighbours = [...parseAgentState(stateOf(before, after), AGENT_IP).tasks.values()]
    fc.assert(
      fc.property(fc.constantFrom(...pathsOf(full)), fc.jsonValue(), (path, junk) => {
        const text = stateOf(before, withValue(full, path, junk), after)
        const { tasks, skipped } = parseAgentState(text, AGENT_IP)
        const found = Object.groupBy(tasks.values(), ({ id }) =>
          id === 'before' || id === 'after' ? 'neighbours' : 'changed',
        )
        expect(found.neighbours).toEqual(neighbours)
        const [task] = found.changed ?? []
        if (task === undefined) expect(skipped).toContainEqual(MALFORMED)
        else expect(task.ports.every((port) => port.port ?? port.hostPort)).toBe(true)
      }),
      { numRuns: 2000 },
    )
  })

  test('accepts arbitrary label keys and values', () => {
    const text = fc.oneof(
      fc.string({ unit: 'binary', maxLength: 40 }),
      fc.constantFrom('VIP', 'vip_0', 'network-scope', '__proto__', 'constructor', 'VIP_PORT99999'),
    )
    const label = fc.record({ key: text, value: fc.oneof(text, fc.jsonValue()) })
    fc.assert(
      fc.property(fc.array(label), (labels) => {
        const port = { number: 80, protocol: 'tcp', labels: { labels } }
        const { task } = read(
          taskMessage({ labels: { labels }, discovery: { ports: { ports: [port] } } }),
        )
        expect(task).toBeDefined()
        const vips = labels.flatMap(({ key, value }) =>
          /^(VIP|vip)/.test(key) && typeof value === 'string' ? [value] : [],
        )
        const isVoid = labels.some(
          ({ key, value }) => key === 'network-scope' && value !== 'container' && value !== 'host',
        )
        const hasManyScopes = labels.filter(({ key }) => key === 'network-scope').length > 1
        const expected = isVoid || hasManyScopes ? [] : [...new Set(vips)].sort()
        expect(task?.ports.flatMap((entry) => entry.vips)).toEqual(expected)
      }),
    )
  })

  test('rejects a value that is nested 100,000 levels deep', () => {
    const deep = `${'['.repeat(100_000)}${']'.repeat(100_000)}`
    const nested = `${'{"a":'.repeat(100_000)}1${'}'.repeat(100_000)}`
    for (const junk of [deep, nested]) {
      const text = stateOf(full, 'JUNK').replace('"JUNK"', junk)
      const { tasks, skipped } = parseAgentState(text, AGENT_IP)
      expect(tasks.size).toBe(1)
      expect(skipped).toMatchObject([{ reason: 'task_malformed' }])
      const inside = stateOf(full).replace('"/web:80"', junk)
      expect(parseAgentState(inside, AGENT_IP).skipped).toMatchObject([{ reason: 'label_value' }])
    }
  })

  test.for([
    ['nothing', ''],
    ['no JSON', '<html>'],
    ['cut JSON', '{"type":"GET_STATE","get_state":{"get_tasks":{"launched_tasks":['],
    ['no object', '[]'],
    ['another answer', '{"type":"GET_TASKS","get_tasks":{}}'],
    ['no state', '{"type":"GET_STATE"}'],
    ['no tasks message', '{"type":"GET_STATE","get_state":{}}'],
    ['no list of tasks', '{"type":"GET_STATE","get_state":{"get_tasks":{"launched_tasks":7}}}'],
    ['only depth', '['.repeat(1_000_000)],
  ] as const)('%s is MESOS_RESPONSE_INVALID, never an empty state', ([, text]) => {
    const invalid = expect.objectContaining({ code: 'MESOS_RESPONSE_INVALID' })
    expect(() => parseAgentState(text, AGENT_IP)).toThrow(invalid)
  })

  test('a malformed framework loses only its name', () => {
    const text = stateOf(full).replace('"name":"marathon"', '"name":{}')
    const { tasks, skipped } = parseAgentState(text, AGENT_IP)
    expect([...tasks.values()]).toMatchObject([{ namespace: 'f-0001' }])
    expect(skipped).toMatchObject([{ reason: 'framework_malformed' }])
  })

  test('an empty tasks message means no tasks', () => {
    const text = '{"type":"GET_STATE","get_state":{"get_tasks":{},"get_frameworks":{}}}'
    expect(parseAgentState(text, AGENT_IP)).toMatchObject({
      tasks: new Map(),
      skipped: [],
    })
  })

  test('prefers the live task of two with the same key, in either order', () => {
    const dead = { ...full, state: 'TASK_FINISHED' }
    for (const text of [stateOf(full, dead), stateOf(dead, full)]) {
      const { tasks } = parseAgentState(text, AGENT_IP)
      expect([...tasks.values()]).toMatchObject([{ phase: 'running' }])
    }
  })

  test('ignores pending and terminated tasks', () => {
    const get_tasks = { queued_tasks: [full], terminated_tasks: [full], completed_tasks: [full] }
    const text = JSON.stringify({ type: 'GET_STATE', get_state: { get_tasks } })
    expect(parseAgentState(text, AGENT_IP).tasks.size).toBe(0)
  })
})
