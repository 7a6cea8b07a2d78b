import { describe, expect, test } from 'vitest'
import {
  type OnParseError,
  parseAgentOverlay,
  parseMasterOverlay,
} from '../../../src/discovery/mesos/dcos-overlay.ts'

/** An entry of `overlays` with both families, as DC/OS 2.1 sends it. */
const DUAL = {
  info: { name: 'both', subnet: '9.0.0.0/8', prefix: 24, subnet6: 'fd01:b::/64', prefix6: 80 },
  subnet: '9.0.3.0/24',
  subnet6: 'fd01:b::3:0:0:0/80',
  backend: {
    vxlan: {
      vni: 1024,
      vtep_name: 'vtep1024',
      vtep_ip: '44.128.0.3/20',
      vtep_ip6: 'fd01:a::3/64',
      vtep_mac: '70:B3:D5:80:00:03',
      vtep_mtu: 1420,
    },
  },
  state: { status: 'STATUS_OK' },
}

/** Returns the parsed result and the skipped entries. */
function reading<T>(read: (json: unknown, skip: OnParseError) => T, json: unknown) {
  const skipped: { subject: string; problem: string }[] = []
  const found = read(json, (subject, problem) => skipped.push({ subject, problem }))
  return { found, skipped }
}

const cidr = (base: string, prefixLength: number) => ({ base, prefixLength })

describe('the response of an agent’s overlay module', () => {
  test('yields its networks, subnets and VTEP', () => {
    expect(reading(parseAgentOverlay, { ip: '10.0.0.3:5051', overlays: [DUAL] })).toEqual({
      found: {
        nodeIp: '10.0.0.3',
        networks: [
          {
            id: expect.stringMatching(/^[0-9a-f]{16}$/),
            name: 'both',
            mtu: 1420,
            ranges: [
              { cidr: cidr('9.0.0.0', 8), blockLength: 24 },
              { cidr: cidr('fd01:b::', 64), blockLength: 80 },
            ],
          },
        ],
        leases: [
          {
            network: 'both',
            networkId: expect.any(String),
            version: 0,
            index: 3,
            subnets: [cidr('9.0.3.0', 24), cidr('fd01:b:0:0:3::', 80)],
          },
        ],
        vtep: { address: '44.128.0.3', address6: 'fd01:a::3', mac: '70:b3:d5:80:00:03' },
      },
      skipped: [],
    })
  })

  test('yields only the address before the node has registered', () => {
    const { found: node } = reading(parseAgentOverlay, { ip: '10.0.0.3' })
    expect(node).toEqual({ nodeIp: '10.0.0.3', networks: [], leases: [] })
  })

  test.for([
    ['is being configured', { state: { status: 'STATUS_CONFIGURING' } }],
    ['failed', { state: { status: 'STATUS_FAILED', error: 'docker' } }],
    ['has no block here', { subnet: undefined, subnet6: undefined }],
  ] as const)('omits a network that %s', ([, change]) => {
    const overlays = [{ ...DUAL, ...change }, DUAL]
    const { found: node, skipped } = reading(parseAgentOverlay, {
      ip: '10.0.0.3',
      overlays,
    })
    expect(node.networks).toHaveLength(1)
    expect(skipped).toEqual([])
  })

  test.for([
    ['a block outside of its network', { subnet: '8.0.3.0/24' }],
    ['a block of another size', { subnet: '9.0.3.0/25' }],
    ['a name that no bridge can have', { info: { ...DUAL.info, name: 'a/b' } }],
    ['no VTEP', { backend: {} }],
    ['a number for text', { subnet6: 5 }],
  ] as const)('skips %s and keeps the rest', ([, change]) => {
    const overlays = [{ ...DUAL, ...change }, DUAL]
    const { found: node, skipped } = reading(parseAgentOverlay, {
      ip: '10.0.0.3',
      overlays,
    })
    expect(node.leases).toHaveLength(1)
    expect(skipped).toEqual([
      { subject: expect.stringContaining('10.0.0.3'), problem: expect.any(String) },
    ])
  })
})

test('skips a malformed node and keeps the other nodes', () => {
  const { found: nodes, skipped } = reading(parseMasterOverlay, {
    agents: [{ ip: 'x' }, { ip: '10.0.0.3' }],
  })
  expect(nodes.map(({ nodeIp }) => nodeIp)).toEqual(['10.0.0.3'])
  expect(skipped).toEqual([{ subject: 'agents[0]', problem: 'ip is not an IP address' }])
})
