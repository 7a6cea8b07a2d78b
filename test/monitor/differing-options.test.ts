import { expect, test } from 'vitest'
import type { MemberState, NodeId } from '../../src/model/node.ts'
import { describeDifferingOptions } from '../../src/monitor/health/differing-options.ts'
import { decodeSummary, encodeSummary } from '../../src/monitor/node-summary.ts'

/** Compares the nodes host1, host2 and so on, as their gossiped summaries show them. */
function compare(...all: (readonly [options: string | undefined, state?: MemberState])[]) {
  const inventory = { nodes: new Map(), summaries: new Map() }
  for (const [at, [options, state = 'alive']] of all.entries()) {
    const hostname = `host${at + 1}` as NodeId
    const record = encodeSummary({ hostname, options, problems: [], failing: [], drains: [] })
    inventory.nodes.set(hostname, { host: `10.0.0.${at + 1}`, state })
    inventory.summaries.set(hostname, decodeSummary(record, 0))
  }
  return describeDifferingOptions(inventory)
}

test('names each differing option, with the hosts grouped by its value', () => {
  expect(compare(['a=1 b=1 c=1'], ['a=2 b=1 c=1'], ['a=2 c=1'])).toBe(
    'a differs: host1 | host2, host3; b differs: host1, host2 | host3',
  )
})

test('ignores nodes that do not run or have not published their options yet', () => {
  expect(compare(['a=1'], ['a=1'], ['a=2', 'left'], ['a=3', 'dead'], [undefined])).toBeUndefined()
})

test('compares a node that has only defaults', () => {
  expect(compare([''], ['a=1'])).toBe('a differs: host1 | host2')
})
