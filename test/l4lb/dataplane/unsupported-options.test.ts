import { expect, test } from 'vitest'
import { findUnsupportedOptions } from '../../../src/l4lb/dataplane/unsupported-options.ts'

const abilities = { algorithms: ['random', 'rr'], optionNames: ['affinitySeconds'] } as const

test('reports the options that a dataplane does not support', () => {
  const options = { algorithm: 'maglev', affinitySeconds: 5, retrySeconds: 3 } as const
  expect(findUnsupportedOptions(options, abilities)).toEqual([
    { name: 'algorithm', reason: 'the dataplane supports only random, rr' },
    { name: 'retrySeconds', reason: 'the dataplane does not support it' },
  ])
})

test('never reports default behaviour or options that the balancer implements', () => {
  const options = {
    algorithm: 'rr',
    drain: 'graceful',
    locality: 'node',
    slowStartSeconds: 9,
  } as const
  expect(findUnsupportedOptions(options, abilities)).toEqual([])
  expect(findUnsupportedOptions(undefined, abilities)).toEqual([])
  expect(findUnsupportedOptions({ drain: 'reset' }, abilities)).toHaveLength(1)
})
