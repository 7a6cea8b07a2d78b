import { expect, test } from 'vitest'
import { runChaos } from '../../../testbed/chaos/chaos.ts'
import { FAULTS } from '../../../testbed/chaos/faults.ts'

test('each kind of fault, once: no request fails during control-plane faults', async () => {
  // The loss of the store's node takes long, and `e2e/embedded-store.test.ts` covers it.
  const kinds = Object.keys(FAULTS).filter((kind) => kind !== 'store-node-lost')
  const faults = kinds.length
  const result = await runChaos({
    seed: Number(process.env['SEED'] ?? 1),
    faults,
    kinds,
    hosts: 4,
    dataplane: 'auto',
    // One fault moves the store to two hosts and back, so one run covers both kinds of store.
    store: 'zookeeper',
    logDirectory: '.build/logs/chaos',
    print: console.log,
  })
  expect(result).toMatchObject({ faults, violations: [] })
  expect(result.requests).toBeGreaterThan(10_000)
  expect(result.outsideRequests).toBeGreaterThan(1000)
  expect(result.excusedFailures, 'the clients notice a power loss').toBeGreaterThan(0)
})
