import { expect, test } from 'vitest'
import type { NftOperation } from '../../../src/kernel/nftables.ts'
import { diffNftTable } from '../../../src/kernel/nftables-table.ts'
import type { PolicySnapshot } from '../../../src/overlay/policy/model.ts'
import { buildPolicySets, buildPolicyTable } from '../../../src/overlay/policy/ruleset.ts'
import { ip } from '../../l4lb/records.ts'
import { peerOf } from '../cluster.ts'
import { factsWith, network } from './facts.ts'

type Facts = Partial<PolicySnapshot>

/** Plans the change between two states. Without `before`, the table does not exist. */
function plan(before: Facts | undefined, after: Facts): readonly NftOperation[] {
  const elementsOf = (facts: Facts) => buildPolicySets(factsWith(facts), new Map())
  const exists = before !== undefined
  const observed = { exists, isIntact: exists, elements: before ? elementsOf(before) : new Map() }
  return diffNftTable(buildPolicyTable(), elementsOf(after), observed).operations
}

function listHooked(operations: readonly NftOperation[]): string[] {
  return operations.flatMap((each) => (each.kind === 'addChain' && each.hook ? [each.chain] : []))
}

const ISOLATED = { networks: [network('one', '9.1.0.0/16', { isIsolated: true })] }

test('hooks no chain for isolation or port mappings while they are unused', () => {
  expect(listHooked(plan(undefined, {}))).toEqual([
    'prerouting',
    'input',
    'forward',
    'output',
    'postrouting',
    'masquerade',
  ])
})

test('adds and removes the isolation chains together with their elements, and keeps the table', () => {
  const [added, removed] = [plan({}, ISOLATED), plan(ISOLATED, {})]
  const hooked = ['isolate-input', 'isolate-forward', 'isolate-output']
  expect(listHooked(added)).toEqual(hooked)
  expect(added).toContainEqual(expect.objectContaining({ kind: 'addElements', set: 'isolated4' }))
  const deleted = removed.flatMap((each) => (each.kind === 'deleteChain' ? [each.chain] : []))
  expect(deleted).toEqual(['judge4', ...hooked])
  expect([...added, ...removed].map(({ kind }) => kind)).not.toContain('deleteTable')
})

test('changes no rule when the first node joins', () => {
  const peers = [peerOf(2, [], { nodeIp: ip('10.0.0.2') })]
  expect(plan({}, { peers }).map(({ kind }) => kind)).toEqual(['addElements'])
})

test('compares with a single tunnel address, and looks up several', () => {
  const readSenderRules = (...addresses: string[]) =>
    plan(undefined, { tunnelAddresses: addresses.map(ip) }).flatMap((each) =>
      each.kind === 'addRule' && each.chain === 'tunnel-sender' ? each.expressions : [],
    )
  const comparison = expect.objectContaining({ expr: 'cmp', op: 'eq', bytes: '0a000001' })
  const lookup = expect.objectContaining({ expr: 'lookup', set: 'local4' })
  expect(readSenderRules('10.0.0.1')).toContainEqual(comparison)
  expect(readSenderRules('10.0.0.1')).not.toContainEqual(lookup)
  expect(readSenderRules('10.0.0.1', '10.0.0.2')).toContainEqual(lookup)
  expect(readSenderRules()).not.toContainEqual(expect.objectContaining({ code: 'accept' }))
})
