/** The behaviour that every implementation of the overlay's key-value store must have. */
import { describe, expect, it, type TestContext } from 'vitest'
import type { KeyValueStore } from '../../src/overlay/store/store.ts'

/** Two clients of the same new, empty store. */
export interface OpenedStores {
  readonly stores: readonly [KeyValueStore, KeyValueStore]
  close(): Promise<void>
}

/** Registers the contract's tests for one implementation. */
export function claimStoreContract(
  name: string,
  open: (ctx: TestContext) => Promise<OpenedStores>,
): void {
  const check = (
    what: string,
    run: (store: KeyValueStore, other: KeyValueStore) => Promise<void>,
  ): void =>
    it(what, async (ctx) => {
      const { stores, close } = await open(ctx)
      await run(...stores).finally(close)
    })

  describe(name, () => {
    describe('a value', () => {
      check('is read back unchanged by another client', async (store, other) => {
        for (const value of ['x', '', 'ä€😀\n\0"', 'long '.repeat(50_000)]) {
          const path = `values/${value.length}`
          const created = await store.create(path, value)
          expect(created).toEqual({ value, version: expect.any(Number) })
          expect(await other.read(path)).toEqual(created)
        }
      })

      check('reads as undefined if it does not exist', async (store) => {
        expect(await store.read('a')).toBeUndefined()
        expect(await store.read('a/b/c')).toBeUndefined()
        expect(await store.readAll('a/b')).toEqual(new Map())
      })

      check('can be created only once', async (store, other) => {
        const first = await store.create('a/b', 'first')
        expect(await other.create('a/b', 'second')).toBeUndefined()
        expect(await other.read('a/b')).toEqual(first)
      })

      check('is created by exactly one of many concurrent requests', async (store, other) => {
        const made = await Promise.all(
          Array.from({ length: 20 }, (_, index) =>
            (index % 2 === 0 ? store : other).create('a/b/c', String(index)),
          ),
        )
        const winners = made.filter((claim) => claim !== undefined)
        expect(winners).toHaveLength(1)
        expect(await store.read('a/b/c')).toEqual(winners[0])
      })

      check('is replaced only with its current version', async (store, other) => {
        const created = await store.create('a', 'one')
        const version = created?.version ?? Number.NaN
        const replaced = await other.replace('a', 'two', version)
        expect(replaced?.value).toBe('two')
        expect(replaced?.version).toBeGreaterThan(version)
        expect(await store.replace('a', 'three', version)).toBeUndefined()
        expect(await store.read('a')).toEqual(replaced)
        expect(await store.replace('b', 'three', version)).toBeUndefined()
        expect(await store.read('b')).toBeUndefined()
      })

      check('is replaced by exactly one of many concurrent requests', async (store, other) => {
        const version = (await store.create('a', 'old'))?.version ?? Number.NaN
        const made = await Promise.all(
          Array.from({ length: 20 }, (_, index) =>
            (index % 2 === 0 ? store : other).replace('a', String(index), version),
          ),
        )
        const winners = made.filter((claim) => claim !== undefined)
        expect(winners).toHaveLength(1)
        expect(await store.read('a')).toEqual(winners[0])
      })

      check(
        'is removed with its descendants, only with its current version',
        async (store, other) => {
          const created = await store.create('a/b', 'old')
          await store.create('a/b/c/d', 'x')
          await store.create('a/bc', 'stays')
          const version = created?.version ?? Number.NaN
          const { version: newer = Number.NaN } = (await store.replace('a/b', 'new', version)) ?? {}
          expect(await other.remove('a/b', version)).toBe(false)
          expect((await other.read('a/b/c/d'))?.value).toBe('x')
          expect(await other.remove('a/b', newer)).toBe(true)
          expect(await store.remove('a/b', newer)).toBe(false)
          for (const path of ['a/b', 'a/b/c', 'a/b/c/d'])
            expect(await store.read(path), path).toBeUndefined()
          expect([...(await store.readAll('a')).keys()]).toEqual(['bc'])
          expect(await store.create('a/b', 'again')).toBeDefined()
        },
      )
    })

    describe('parents', () => {
      check('are created empty on demand and outlive their children', async (store, other) => {
        const { version = Number.NaN } = (await store.create('a/b/c', 'x')) ?? {}
        expect((await other.read('a/b'))?.value).toBe('')
        expect(await other.create('a/b', 'y')).toBeUndefined()
        await store.remove('a/b/c', version)
        expect((await other.read('a/b'))?.value).toBe('')
      })

      check('list their direct children only', async (store, other) => {
        const first = await store.create('a/1', 'one')
        await store.create('a/2/x', 'deep')
        await store.create('ab/3', 'beside')
        const all = await other.readAll('a')
        expect([...all.keys()].sort()).toEqual(['1', '2'])
        expect(all.get('1')).toEqual(first)
        expect(all.get('2')?.value).toBe('')
        expect([...(await other.readAll('')).keys()].sort()).toEqual(['a', 'ab'])
      })
    })

    describe('a watch', () => {
      check('fires for each change of a direct child, by any client', async (store, other) => {
        let calls = 0
        const end = store.watch('a', () => calls++)
        const heard = async (what: string, change: () => Promise<unknown>) => {
          const before = calls
          expect(await change(), what).toBeTruthy()
          await expect.poll(() => calls, { message: what }).toBeGreaterThan(before)
        }
        for (const [who, by] of Object.entries({ other, store })) {
          const path = `a/${who}`
          await heard(`${who} creates`, () => by.create(path, 'one'))
          const { version = Number.NaN } = (await by.read(path)) ?? {}
          await heard(`${who} replaces`, () => by.replace(path, 'two', version))
          const { version: newer = Number.NaN } = (await by.read(path)) ?? {}
          await heard(`${who} removes`, () => by.remove(path, newer))
        }
        end()
      })

      check('stops firing once it is cancelled', async (store, other) => {
        let ended = 0
        let going = 0
        const end = store.watch('a', () => ended++)
        store.watch('a', () => going++)
        await other.create('a/1', 'x')
        await expect.poll(() => Math.min(ended, going)).toBeGreaterThan(0)
        end()
        const [endedBefore, goingBefore] = [ended, going]
        await other.create('a/2', 'x')
        await expect.poll(() => going).toBeGreaterThan(goingBefore)
        expect(ended).toBe(endedBefore)
      })
    })
  })
}
