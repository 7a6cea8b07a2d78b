import { describe, expect, test } from 'vitest'
import { parseAgentState } from '../../../src/discovery/mesos/agent/state.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { ReportedTask } from '../../../src/model/task.ts'
import { captureText, portText } from './fixtures.ts'

const MODES = '6bd07876-31d8-4c11-b94c-e4dd51915ae3-0001'

/** Each case has a capture, its agent's address, and its tasks as formatted by {@link textOf}. */
const CASES: readonly (readonly [file: string, nodeIp: string, tasks: readonly string[]])[] = [
  [
    'agent-api/get_state-normal.json',
    '10.0.2.24',
    ['framework.id/task.id: task of framework, mesos running healthy, at 10.0.2.24'],
  ],
  [
    'agent-api/get_tasks-networkModes.json',
    '198.0.2.1',
    [
      `${MODES}/test-host-mode.instance-e465ae75-993b-11e9-83f2-06bbd400330a._app.36: test-host-mode of marathon, mesos running healthy, at 198.0.2.1, tcp 7070 http`,
      `${MODES}/test-container-mode.instance-e8314b83-9932-11e9-83f2-06bbd400330a._app.1: test-container-mode of marathon, mesos running healthy, at 198.0.2.3, tcp 9090 prometheus`,
      `${MODES}/test-bridged-mode.instance-8a6f2224-993b-11e9-83f2-06bbd400330a._app.1: test-bridged-mode of marathon, mesos running healthy, at 198.0.2.2, tcp 8080 host 8080 http`,
    ],
  ],
  // The master's form of GET_STATE, which uses `tasks`.
  [
    'operator-api/tcp-and-udp.5a51b2e0.jsonl',
    '10.0.0.1',
    [
      expect.stringMatching(
        /: app of marathon, docker running healthy, at 172\.17\.0\.3, tcp 6416 http \/app:80, tcp 6417 foobar, udp 6416 http \/app:80, udp 6417 foobar$/,
      ),
    ],
  ],
]

function textOf(task: ReportedTask): string {
  const { key, name, namespace, runtime, phase, health, addresses } = task
  const state = `${runtime} ${phase} ${health}, at ${addresses.join(' ')}`
  return [`${key}: ${name} of ${namespace}, ${state}`, ...task.ports.map(portText)].join(', ')
}

/** Wraps a GET_TASKS response in a GET_STATE response. */
function stateOf(capture: string): string {
  const { type, get_tasks } = JSON.parse(capture) as { type: string; get_tasks?: object }
  if (type === 'GET_STATE') return capture
  const framework_info = { id: { value: MODES }, name: 'marathon' }
  const get_frameworks = { frameworks: [{ framework_info }] }
  return JSON.stringify({ type: 'GET_STATE', get_state: { get_tasks, get_frameworks } })
}

describe('captured state', () => {
  test.for(CASES)('parses the tasks of %s', ([file, nodeIp, tasks], ctx) => {
    const state = parseAgentState(stateOf(captureText(ctx, file)), nodeIp as Ip)
    expect([...state.tasks.values()].map(textOf)).toEqual(tasks)
    expect(state.skipped).toEqual([])
  })
})
