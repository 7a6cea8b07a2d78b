import { expect, test } from 'vitest'
import { runChaos } from '../../../testbed/chaos/chaos.ts'
import { FAULTS } from '../../../testbed/chaos/faults.ts'

test('every kind of fault, once: no request fails during control-plane faults', async () => {
  const faults = Object.keys(FAULTS).length
  const result = await runChaos({
    seed: Number(process.env['SEED'] ?? 1),
    faults,
    hosts: 4,
    dataplane: 'auto',
    // Two of the faults move the store to a host and back, so one run covers both kinds of store.
    store: 'zookeeper',
    logDirectory: '.build/logs/chaos',
    print: console.log,
  })
  expect(result).toMatchObject({ faults, violations: [] })
  expect(result.requests).toBeGreaterThan(10_000)
  expect(result.excusedFailures, 'the clients notice a power loss').toBeGreaterThan(0)
})
