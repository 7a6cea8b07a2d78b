import { describe, expect, test } from 'vitest'
import { parseAgentIdentity, resolveAgentIp } from '../../../../src/discovery/mesos/agent/locate.ts'

const neverAsked = () => Promise.reject(new Error('the resolver was asked'))

function agent(hostname: unknown, pid?: string): string {
  return JSON.stringify({
    type: 'GET_AGENT',
    get_agent: { agent_info: { hostname, port: 5051 }, ...(pid === undefined ? {} : { pid }) },
  })
}

async function addressIn(text: string, lookup: () => Promise<readonly string[]>): Promise<string> {
  return await resolveAgentIp(parseAgentIdentity(text), lookup)
}

describe('the address of an agent', () => {
  test.for([
    ['a host name that is an address', agent('10.0.0.7'), '10.0.0.7'],
    ['an IPv6 host name', agent('FD00::7'), 'fd00::7'],
    ['the pid before the host name', agent('h', 'slave(1)@10.0.0.8:5051'), '10.0.0.8'],
    ['no wildcard from a pid', agent('10.0.0.7', 'slave(1)@0.0.0.0:5051'), '10.0.0.7'],
  ] as const)('uses %s without a DNS lookup', async ([, text, expected]) => {
    expect(await addressIn(text, neverAsked)).toBe(expected)
  })

  test.for([
    ['10.0.0.7', ['10.0.0.7']],
    ['10.0.0.7', ['fd00::7', '10.0.0.7']],
    ['fd00::7', ['127.0.1.1', '::1', 'fd00::7']],
    ['127.0.1.1', ['::1', '127.0.1.1']],
    ['10.0.0.9', ['junk', '10.0.0.9']],
  ] as const)('is %s of %j', async ([expected, found]) => {
    expect(await addressIn(agent('agent.example'), async () => found)).toBe(expected)
  })

  test.for([
    ['a name that does not resolve', neverAsked],
    ['a name without addresses', async () => []],
  ] as const)('%s is MESOS_UNREACHABLE with a hint', async ([, lookup]) => {
    await expect(addressIn(agent('agent.example'), lookup)).rejects.toMatchObject({
      code: 'MESOS_UNREACHABLE',
      hint: expect.stringContaining('--agent-ip'),
    })
  })

  test.for([
    ['another answer', '{"type":"GET_STATE","get_state":{}}'],
    ['no host name', '{"type":"GET_AGENT","get_agent":{"agent_info":{}}}'],
    ['a host name that is no text', agent(7)],
  ] as const)('%s is MESOS_RESPONSE_INVALID', async ([, text]) => {
    const invalid = { code: 'MESOS_RESPONSE_INVALID' }
    await expect(addressIn(text, neverAsked)).rejects.toMatchObject(invalid)
  })
})

test('an agent has an id once it is registered', () => {
  const registered = agent('h').replace('"port"', '"id":{"value":"a-S1"},"port"')
  expect([agent('h'), registered].map((text) => parseAgentIdentity(text).id)).toEqual([
    undefined,
    'a-S1',
  ])
})
