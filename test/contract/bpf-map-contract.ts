/**
 * Contract tests for `BpfMap`, run against both the fake and the kernel, which is the reference.
 */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import type { BpfMap } from '../../src/kernel/bpf.ts'

export const HASH_SHAPE = { keySize: 24, valueSize: 20, maxEntries: 16 } as const
export const ARRAY_SHAPE = { keySize: 4, valueSize: 40, maxEntries: 8 } as const

/** An empty hash map with two handles, and a zero-filled array map. */
interface OpenedMaps {
  readonly hash: BpfMap
  readonly foreign: BpfMap
  readonly array: BpfMap
}

const [ENOENT, E2BIG, EINVAL] = [2, 7, 22]

/** @param open creates new maps for each test */
export function bpfMapContract(
  title: string,
  open: (ctx: TestContext) => Promise<OpenedMaps>,
): void {
  describe(title, () => {
    let maps: OpenedMaps
    beforeEach(async (ctx) => {
      maps = await open(ctx)
    })

    test('stores, replaces and deletes entries', async () => {
      const { hash } = maps
      expect(await hash.update(keys(1, 2, 3), values(1, 2, 3))).toEqual([])
      expect(await hash.update(keys(2), values(9))).toEqual([])
      expect(await hash.delete(keys(1))).toEqual([])
      expect(await entriesOf(hash)).toEqual(pairs([2, 9], [3, 3]))
    })

    test('keeps the last of two writes to the same key', async () => {
      expect(await maps.hash.update(keys(1, 1), values(1, 2))).toEqual([])
      expect(await entriesOf(maps.hash)).toEqual(pairs([1, 2]))
    })

    test('returns ENOENT for a missing key and still deletes the remaining keys', async () => {
      const { hash } = maps
      await hash.update(keys(1, 2, 3), values(1, 2, 3))
      expect(await hash.delete(keys(1, 7, 3, 8))).toEqual([0, ENOENT, 0, ENOENT])
      expect(await entriesOf(hash)).toEqual(pairs([2, 2]))
    })

    test('returns E2BIG when full, but still replaces existing entries', async () => {
      const { hash } = maps
      const numbers = Array.from({ length: HASH_SHAPE.maxEntries + 2 }, (_, index) => index)
      const errnos = await hash.update(keys(...numbers), values(...numbers))
      expect(errnos).toEqual([...numbers.slice(2).map(() => 0), E2BIG, E2BIG])
      expect(await hash.update(keys(3), values(77))).toEqual([])
      expect((await entriesOf(hash)).size).toBe(HASH_SHAPE.maxEntries)
    })

    test('accepts empty batches', async () => {
      expect(await maps.hash.update(keys(), values())).toEqual([])
      expect(await maps.hash.delete(keys())).toEqual([])
      expect(await entriesOf(maps.hash)).toEqual(new Map())
    })

    test.each([
      [8, 19],
      [7, 20],
      [16, 20],
      [8, 40],
      [0, 20],
    ])(
      'rejects %i key bytes with %i value bytes without changing the map',
      async (keyBytes, valueBytes) => {
        const write = maps.hash.update(new Uint8Array(keyBytes), new Uint8Array(valueBytes))
        await expect(write).rejects.toMatchObject({ code: 'BPF_SHAPE' })
        expect(await entriesOf(maps.hash)).toEqual(new Map())
      },
    )

    test('rejects the deletion of a partial key', async () => {
      const deletion = maps.hash.delete(new Uint8Array(9))
      await expect(deletion).rejects.toMatchObject({ code: 'BPF_SHAPE' })
    })

    test('an array map always contains all of its entries', async () => {
      const { array } = maps
      const { maxEntries, keySize, valueSize } = ARRAY_SHAPE
      const zeros = await array.dump()
      expect(new Uint32Array(Uint8Array.from(zeros.keys).buffer)).toEqual(
        Uint32Array.from({ length: maxEntries }, (_, index) => index),
      )
      expect([...zeros.values]).toEqual(Array(maxEntries * valueSize).fill(0))
      const [first, beyond] = [new Uint8Array(keySize), new Uint8Array([maxEntries, 0, 0, 0])]
      const value = new Uint8Array(valueSize).fill(7)
      expect(await array.update(first, value)).toEqual([])
      expect(await array.update(beyond, value)).toEqual([E2BIG])
      expect(await array.delete(first)).toEqual([EINVAL])
      expect((await array.dump()).values.subarray(0, valueSize)).toEqual(value)
    })

    test('rejects operations on a closed handle, and allows closing it twice', async () => {
      const { hash, foreign } = maps
      hash.close()
      hash.close()
      for (const call of [hash.dump(), hash.delete(keys(1))]) {
        await expect(call).rejects.toMatchObject({ code: 'BPF_CLOSED' })
      }
      expect(await foreign.update(keys(1), values(1))).toEqual([])
    })
  })
}

function keys(...numbers: readonly number[]): Uint8Array {
  const words = numbers.flatMap((number) => [7, 7, 7, 7, 7, number])
  return new Uint8Array(Uint32Array.from(words).buffer)
}

function values(...numbers: readonly number[]): Uint8Array {
  return new Uint8Array(Uint32Array.from(numbers.flatMap((n) => [n, 0, 0, 0, 0])).buffer)
}

function pairs(...entries: readonly (readonly [number, number])[]): Map<string, string> {
  return new Map(entries.map(([key, value]) => [hex(keys(key)), hex(values(value))]))
}

async function entriesOf(map: BpfMap): Promise<Map<string, string>> {
  const dump = await map.dump()
  const { keySize, valueSize } = HASH_SHAPE
  const count = dump.keys.length / keySize
  const entries = Array.from({ length: count }, (_, index): [string, string] => [
    hex(dump.keys.subarray(index * keySize, (index + 1) * keySize)),
    hex(dump.values.subarray(index * valueSize, (index + 1) * valueSize)),
  ])
  return new Map(entries.sort(([left], [right]) => (left < right ? -1 : 1)))
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
