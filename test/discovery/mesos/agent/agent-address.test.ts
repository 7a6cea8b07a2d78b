import { describe, expect, test } from 'vitest'
import { findAgentIp, parseAgentIdentity } from '../../../../src/discovery/mesos/agent/locate.ts'
import type { Ip } from '../../../../src/model/ip.ts'

const OWN = new Set(['127.0.0.1', '10.0.0.7', '10.1.0.7', 'fd00::7'] as Ip[])

function agent(hostname: unknown): string {
  return JSON.stringify({ type: 'GET_AGENT', get_agent: { agent_info: { hostname, port: 5051 } } })
}

describe('the address of an agent', () => {
  test.for([
    ['10.1.0.7', '10.0.0.7', '10.1.0.7'],
    ['[fd00::7]', 'host1', 'fd00::7'],
    ['127.0.0.1', '10.0.0.7', '10.0.0.7'],
    ['127.0.0.1', '203.0.113.7', undefined],
    ['127.0.0.1', 'localhost', undefined],
    ['localhost', '127.0.0.1', undefined],
  ])('that answers at %s and calls itself %s is %s', ([host, hostname, expected]) => {
    expect(findAgentIp(`http://${host}:5051`, parseAgentIdentity(agent(hostname)), OWN)).toBe(
      expected,
    )
  })

  test.for([
    ['another answer', '{"type":"GET_STATE","get_state":{}}'],
    ['no host name', '{"type":"GET_AGENT","get_agent":{"agent_info":{}}}'],
    ['a host name that is no text', agent(7)],
  ] as const)('%s is MESOS_RESPONSE_INVALID', ([, text]) => {
    const invalid = { code: 'MESOS_RESPONSE_INVALID' }
    expect(() => parseAgentIdentity(text)).toThrow(expect.objectContaining(invalid))
  })
})

test('an agent has an id once it is registered', () => {
  const registered = agent('h').replace('"port"', '"id":{"value":"a-S1"},"port"')
  expect([agent('h'), registered].map((text) => parseAgentIdentity(text).id)).toEqual([
    undefined,
    'a-S1',
  ])
})
