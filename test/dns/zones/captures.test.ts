import { expect, test } from 'vitest'
import { parseAgentState } from '../../../src/discovery/mesos/agent/state.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { captureText } from '../../discovery/mesos/fixtures.ts'
import { DnsTestCluster } from './named-cluster.ts'

/**
 * The addresses that DC/OS' DNS returned for each task in a recorded Mesos event stream, under the
 * `agentip`, `containerip` and `autoip` names.
 *
 * **Source:** dcos-net `apps/dcos_dns/test/dcos_dns_mesos_tests.erl`
 */
const ANSWERS: Readonly<Record<string, readonly [agent: string, container: string, auto: string]>> =
  {
    'none-on-host': ['172.17.0.4', '172.17.0.4', '172.17.0.4'],
    'none-on-dcos': ['172.17.0.4', '9.0.2.5', '9.0.2.5'],
    'ucr-on-host': ['172.17.0.3', '172.17.0.3', '172.17.0.3'],
    'ucr-on-bridge': ['172.17.0.3', '172.31.254.3', '172.17.0.3'],
    'ucr-on-dcos': ['172.17.0.3', '9.0.1.6', '9.0.1.6'],
    'docker-on-host': ['172.17.0.4', '172.17.0.4', '172.17.0.4'],
    'docker-on-bridge': ['172.17.0.4', '172.18.0.2', '172.17.0.4'],
    'docker-on-dcos': ['172.17.0.4', '9.0.2.130', '9.0.2.130'],
  }

interface Message {
  readonly task_id: { readonly value: string }
  readonly agent_id: { readonly value: string }
  readonly statuses?: readonly object[]
}

/** Replays a recorded Mesos event stream. Returns each agent's address with its final state. */
function agentStates(stream: string): readonly (readonly [nodeIp: Ip, state: string])[] {
  const events = stream
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line))
  const tasks = new Map<string, Message>()
  for (const { task_added, task_updated } of events) {
    if (task_added) tasks.set(task_added.task.task_id.value, { ...task_added.task, statuses: [] })
    const { status, state } = task_updated ?? {}
    const task = tasks.get(status?.task_id.value)
    if (task)
      tasks.set(task.task_id.value, {
        ...task,
        state,
        statuses: [...(task.statuses ?? []), status],
      } as Message)
  }
  const [{ subscribed }] = events
  const frameworks = events.flatMap(({ framework_updated: updated }) => updated?.framework ?? [])
  return subscribed.get_state.get_agents.agents.map(
    ({ agent_info }: { agent_info: { id: { value: string }; hostname: Ip } }) => {
      const launched_tasks = [...tasks.values()].filter(
        ({ agent_id }) => agent_id.value === agent_info.id.value,
      )
      const get_state = { get_tasks: { launched_tasks }, get_frameworks: { frameworks } }
      return [agent_info.hostname, JSON.stringify({ type: 'GET_STATE', get_state })]
    },
  )
}

test('tasks captured from a real cluster get the same names as in DC/OS', async (ctx) => {
  const states = agentStates(captureText(ctx, 'operator-api/operator-api.5abfd7f8.jsonl'))
  const cluster = new DnsTestCluster()
  for (const [index, [nodeIp, state]] of states.entries()) {
    await cluster.receive(
      index + 2,
      ...[...parseAgentState(state, nodeIp).tasks.values()].map((each) => parseTask(each, nodeIp)),
    )
  }
  const answers = Object.keys(ANSWERS).map((name) => {
    const kinds = ['agentip', 'containerip', 'autoip']
    return [
      name,
      kinds.flatMap((kind) => cluster.answers(`${name}.marathon.${kind}.dcos.thisdcos.directory`)),
    ]
  })
  expect(Object.fromEntries(answers)).toEqual(ANSWERS)
  expect(cluster.answers('marathon.mesos')).toEqual(['172.17.0.2'])
  const [single] = cluster.entriesOf('ucr-on-host-')
  expect(single?.key).toMatch(/^ucr-on-host-[a-z1-9]{5}-s1\.marathon\.mesos A$/)
  await cluster.close()
})
