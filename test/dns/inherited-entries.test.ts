import { expect, test } from 'vitest'
import { InheritedEntries } from '../../src/dns/server/inherited-entries.ts'

function inherit(key: string, value: string) {
  const entries = new InheritedEntries()
  entries.add(key, value)
  const merge = (desired?: string) =>
    entries.merge(key, desired === undefined ? undefined : { table: '', key, value: desired })
      ?.value
  return { entries, merge }
}

test('an inherited RRset is unchanged during the join, and then keeps its unknown records', () => {
  const { entries, merge } = inherit('record web.mesos A', '5 a,b')
  expect(merge('5 a,c')).toBe('5 a,b')
  entries.isSettled = true
  expect(merge('5 a,c d')).toBe('5 a,b,c d')
  expect(merge()).toBe('5 b')
  expect(merge('5 b')).toBe('5 b')
  expect(merge()).toBeUndefined()
})

test('a complete zone is not replaced by one that is still loading', () => {
  const { entries, merge } = inherit('zone mesos', '5 soa complete')
  entries.isSettled = true
  expect(merge('5 soa filling')).toBe('5 soa complete')
})

test.for(['record db.internal CNAME', 'view 10.56.0.0/16'])(
  '%s is kept until another value replaces it',
  (key) => {
    const { entries, merge } = inherit(key, '5 a')
    entries.isSettled = true
    expect([merge(), merge('5 b'), merge()]).toEqual(['5 a', '5 b', undefined])
  },
)

test('entries from the configuration are not protected', () => {
  expect(inherit('rule .', '10.0.0.1:53').merge('10.0.0.2:53')).toBe('10.0.0.2:53')
})

test.for([
  ['record 5.1.0.9.in-addr.arpa PTR', '5 b'],
  ['record web.mesos A', '5 a,b'],
] as const)('%s is no longer protected once it is published as %s', ([key, value]) => {
  const { entries, merge } = inherit(key, '5 a')
  entries.isSettled = true
  expect([merge(value), merge()]).toEqual([value, undefined])
})
