import { expect, test } from 'vitest'
import { toNftEntries } from '../../../src/l4lb/dataplane/nftables/entries.ts'
import { buildNftSlots } from '../../../src/l4lb/dataplane/nftables/selection.ts'
import { service } from '../services.ts'

function selfKeysOf(...backends: readonly string[]): readonly string[] {
  const entries = toNftEntries(service('tcp/11.0.0.1/80', ...backends))
  return entries.filter(({ table }) => table === 'self4').map(({ key }) => key)
}

test.each([
  ['one drains', ['10.0.0.1:80 x1', '10.0.0.2:80 x0']],
  ['all drain', ['10.0.0.1:80 x0', '10.0.0.2:80 x0']],
])('the set of backends keeps their addresses while %s', (_, backends) => {
  expect(selfKeysOf(...backends)).toEqual(selfKeysOf('10.0.0.1:80 x1', '10.0.0.2:80 x1'))
})

test.for([1, 2, 3, 5, 9, 100, 513])('%i backends fill more than half of the slots', (count) => {
  const backends = Array.from({ length: count }, (_, at) => `10.0.0.1:${1000 + at}`)
  const served = service('tcp/11.0.0.1/80', ...backends)
  const { size, slots } = buildNftSlots({ ...served, options: { algorithm: 'rr' } })
  const filled = new Set(slots.map(([slot]) => slot))
  expect([filled.size, filled.has(0), size < 2 * count]).toEqual([count, true, true])
  // A round-robin counter must find a backend with its second draw.
  for (let slot = 0; slot < size; slot++)
    expect(filled.has(slot) || filled.has((slot + 1) % size)).toBe(true)
})
