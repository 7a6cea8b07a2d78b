import { describe, expect, test } from 'vitest'
import {
  type AgentEvent,
  EVENT_KINDS,
  parseMasterEvent,
} from '../../../../src/discovery/mesos/master/events.ts'
import { agentRemovedEvent, taskAddedEvent, taskUpdatedEvent } from './scripted-master.ts'

function read(event: unknown) {
  return parseMasterEvent(Buffer.from(JSON.stringify(event)))
}

const AGENT_ADDED = {
  type: 'AGENT_ADDED',
  agent_added: { agent: { agent_info: { id: { value: 'S1' } } } },
}
const changed: AgentEvent = { agentId: 'S1', isGone: false }
const gone: AgentEvent = { agentId: 'S1', isGone: true }

describe('an event of a master', () => {
  test.for<[string, object, AgentEvent | undefined]>([
    ['TASK_ADDED', taskAddedEvent(), changed],
    ['TASK_UPDATED', taskUpdatedEvent('TASK_RUNNING'), changed],
    ['TASK_UPDATED', taskUpdatedEvent('TASK_LOST'), changed],
    ['TASK_UPDATED', taskUpdatedEvent('TASK_GONE_BY_OPERATOR'), gone],
    ['TASK_UPDATED', taskUpdatedEvent('TASK_LOST', 'REASON_AGENT_REMOVED_BY_OPERATOR'), gone],
    ['TASK_UPDATED', { type: 'TASK_UPDATED', task_updated: { status: {} } }, undefined],
    ['AGENT_ADDED', AGENT_ADDED, changed],
    ['AGENT_REMOVED', agentRemovedEvent(), gone],
    ['FRAMEWORK_ADDED', { type: 'FRAMEWORK_ADDED' }, undefined],
    ['FRAMEWORK_UPDATED', { type: 'FRAMEWORK_UPDATED' }, undefined],
    ['FRAMEWORK_REMOVED', { type: 'FRAMEWORK_REMOVED' }, undefined],
    ['SUBSCRIBED', { type: 'SUBSCRIBED' }, undefined],
    ['HEARTBEAT', { type: 'HEARTBEAT' }, undefined],
    ['other', { type: 'TASK_REMOVED' }, undefined],
    ['other', {}, undefined],
  ])('%s identifies the affected agent', ([kind, event, agentEvent]) => {
    expect(read(event)).toEqual(agentEvent === undefined ? { kind } : { kind, agentEvent })
    expect(EVENT_KINDS).toContain(kind)
  })

  test.for([
    ['no JSON', '{'],
    ['nothing', ''],
    ['a list', '[]'],
    ['a task without an agent', '{"type":"TASK_ADDED","task_added":{"task":{}}}'],
    ['an agent that is none', '{"type":"AGENT_REMOVED","agent_removed":7}'],
  ])('is rejected if it is %s', ([, text]) => {
    const invalid = expect.objectContaining({ code: 'MESOS_RESPONSE_INVALID' })
    expect(() => parseMasterEvent(Buffer.from(text ?? ''))).toThrow(invalid)
  })
})
