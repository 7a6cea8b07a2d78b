import fc from 'fast-check'
import { expect, test } from 'vitest'
import { FingerprintSet, PackedMap } from '../../src/base/packed-map.ts'

const anyKey = fc.oneof(fc.nat(200).map(String), fc.constantFrom('', 'größe', '名前'))
/** Long values make the buffer grow and trigger compactions. An undefined value is a deletion. */
const anyValue = fc.option(
  fc.tuple(fc.constantFrom('a', 'é', '語'), fc.nat(600)).map(([text, count]) => text.repeat(count)),
  { nil: undefined, freq: 3 },
)

test('behaves like a Map under any sequence of writes and deletions', () => {
  const anyWrites = fc.array(fc.tuple(anyKey, anyValue), { maxLength: 400, size: 'max' })
  fc.assert(
    fc.property(anyWrites, (writes) => {
      const [packed, model] = [new PackedMap(), new Map<string, string>()]
      for (const [key, value] of writes) {
        for (const map of [packed, model]) {
          if (value === undefined) map.delete(key)
          else map.set(key, value)
        }
      }
      expect(packed.size).toBe(model.size)
      expect([...packed.keys()].sort()).toEqual([...model.keys()].sort())
      expect(writes.map(([key]) => [packed.has(key), packed.get(key)])).toEqual(
        writes.map(([key]) => [model.has(key), model.get(key)]),
      )
    }),
  )
})

test('can be filled again after it was cleared', () => {
  const packed = new PackedMap()
  for (let index = 0; index < 5000; index++) packed.set(`key ${index}`, 'old')
  packed.clear()
  packed.set('key 7', 'new')
  expect([...packed.keys()]).toEqual(['key 7'])
  expect([packed.size, packed.get('key 7'), packed.get('key 8')]).toEqual([1, 'new', undefined])
})

test('a fingerprint set finds exactly the strings that were added', () => {
  const set = new FingerprintSet()
  const names = Array.from({ length: 2000 }, (_, index) => `name ${index}`)
  const added = names.filter((_, index) => index % 3 === 0)
  for (const name of added) set.add(name)
  expect(names.filter((name) => set.has(name))).toEqual(added)
})
