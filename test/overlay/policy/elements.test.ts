import { expect, test } from 'vitest'
import { buildPolicySets } from '../../../src/overlay/policy/elements.ts'
import { ip } from '../../l4lb/records.ts'
import { peerOf } from '../cluster.ts'
import { factsWith, network } from './facts.ts'

const NONE = new Map()

test('skips a network whose range overlaps an earlier one, and merges adjacent ranges', () => {
  const networks = [
    network('one', '9.0.0.0/8'),
    network('two', '9.1.0.0/16'),
    network('three', '10.0.0.0/8'),
  ]
  const elements = buildPolicySets(factsWith({ networks }), NONE)
  expect([...(elements.get('networks4') ?? NONE).keys()]).toEqual(['090000000affffff'])
})

test('removes no node from the kernel until the peers are complete', () => {
  const held = new Map([['nodes4', new Map([['0a000001', '']])]])
  const peers = [peerOf(2, [], { nodeIp: ip('10.0.0.2') })]
  const before = buildPolicySets(factsWith({ peers, hasAllNodes: false }), held)
  expect([...(before.get('nodes4') ?? NONE).keys()]).toEqual(['0a000001', '0a000002'])
  const after = buildPolicySets(factsWith({ peers }), held)
  expect([...(after.get('nodes4') ?? NONE).keys()]).toEqual(['0a000002'])
})

test('the sets grow with networks and allowed pairs, not with pairs of networks', () => {
  const networks = Array.from({ length: 100 }, (_, index) =>
    network(`n${index}`, `9.${index}.0.0/16`, { isIsolated: true }),
  )
  const elements = buildPolicySets(factsWith({ networks }), NONE)
  expect(elements.get('allowed4')?.size).toBe(100)
  expect(elements.get('isolated4')?.size).toBe(1)
})

test('traffic to an unverified node IP is masqueraded, and its tunnel packets are accepted', () => {
  const peers = [
    peerOf(2, [], { nodeIp: ip('10.0.0.2') }),
    peerOf(3, [], { nodeIp: ip('10.0.0.3'), hasUnverifiedNodeIp: true }),
  ]
  const elements = buildPolicySets(factsWith({ peers }), NONE)
  expect([...(elements.get('unverified4') ?? NONE).keys()]).toEqual(['0a000003'])
  expect([...(elements.get('nodes4') ?? NONE).keys()]).toEqual(['0a000002', '0a000003'])
})
