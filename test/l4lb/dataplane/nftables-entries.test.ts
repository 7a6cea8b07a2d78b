import { expect, test } from 'vitest'
import { toNftEntries } from '../../../src/l4lb/dataplane/nftables/entries.ts'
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
