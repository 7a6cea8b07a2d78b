import { describe, expect, test } from 'vitest'
import type { TaskSource } from '../../../../src/discovery/source.ts'
import { stateOf, taskMessage } from '../fixtures.ts'
import { type PolledAgent, setUp, unreachable } from '../polled-agent.ts'

const STATE = stateOf(taskMessage())
const causeOf = ({ status }: TaskSource) => (status.state === 'stale' ? status.error.message : '')

const GONE = { agent: 'a-S1', by: 'node b' }

/** Returns a poller that has read one task from its agent. */
async function polled(agentId: string | undefined): Promise<PolledAgent> {
  const set = setUp()
  set.agent.state = STATE
  set.agent.agentId = agentId
  await set.poll()
  return set
}

function tasksOf({ poller }: PolledAgent): number {
  return poller.tasks.snapshot.rows.size
}

/** The steps of a scenario. All except `notice` and `later` end with a poll. */
const STEPS = {
  notice: ({ poller }: PolledAgent) => poller.agentGone(GONE),
  later: ({ agent }: PolledAgent) => agent.clock.advance(600_000),
  responds: ({ poll }: PolledAgent) => poll(),
  recovers: ({ agent, poll }: PolledAgent) => {
    agent.state = unreachable('MESOS_UNAVAILABLE')
    return poll()
  },
  down: ({ agent, poll }: PolledAgent) => {
    agent.state = unreachable()
    return poll()
  },
  replaced: ({ agent, poll }: PolledAgent) => {
    agent.agentId = 'a-S2'
    return poll()
  },
}

async function take(set: PolledAgent, steps: string): Promise<void> {
  for (const step of steps.split(' ')) await STEPS[step as keyof typeof STEPS](set)
}

describe('an agent that is reported as gone', () => {
  test.each([
    ['does not respond', 'a-S1', 'down notice down'],
    ['reports no id, and does not respond', undefined, 'down notice down'],
    ['ends soon after', 'a-S1', 'notice responds responds responds down'],
    ['was only not ready and then does not respond', 'a-S1', 'notice recovers down'],
  ])('loses its tasks when it %s', async (_, agentId, steps) => {
    const set = await polled(agentId)
    await take(set, steps.replace(/ down$/, ''))
    expect(tasksOf(set)).toBe(1)
    await take(set, 'down')
    expect(tasksOf(set)).toBe(0)
    expect(set.poller.tasks.snapshot.isComplete).toBe(true)
    expect(causeOf(set.poller)).toContain(`agent ${GONE.agent} was removed permanently`)
    const logged = (part: string) => set.lines.filter(({ message }) => message.includes(part))
    expect(logged('withdrawing')).toHaveLength(1)
    expect(logged('but still responds')).toHaveLength(steps.includes('responds') ? 1 : 0)
  })

  test.each([
    ['ends much later', 'a-S1', 'notice responds later down'],
    ['still responds much later, and then ends', 'a-S1', 'notice responds later responds down'],
    ['answered, and reports no id', undefined, 'notice responds responds down'],
    ['is not the present one', 'a-S2', 'notice down'],
    ['was replaced by another', 'a-S1', 'notice replaced down'],
  ])('keeps its tasks when it %s', async (_, agentId, steps) => {
    const set = await polled(agentId)
    await take(set, steps)
    expect(tasksOf(set)).toBe(1)
    expect(causeOf(set.poller)).not.toContain('removed')
  })

  test('regains its tasks with the next response, even if that is unchanged', async () => {
    const set = await polled('a-S1')
    await take(set, 'notice down')
    expect(tasksOf(set)).toBe(0)
    set.agent.state = STATE
    await set.poll()
    expect(tasksOf(set)).toBe(1)
    expect(causeOf(set.poller)).not.toContain('removed')
  })

  test('is polled immediately', async () => {
    const set = await polled('a-S1')
    set.start()
    await set.agent.clock.advance(1000)
    set.agent.askedAtMs.splice(0)
    set.poller.agentGone(GONE)
    await set.agent.clock.advance(30)
    expect(set.agent.askedAtMs.length).toBeGreaterThan(0)
  })

  test('leaves the table incomplete if it has never responded', async () => {
    const set = setUp()
    await take(set, 'notice down')
    expect(set.poller.tasks.snapshot.isComplete).toBe(false)
    expect(causeOf(set.poller)).not.toContain('removed')
  })
})
