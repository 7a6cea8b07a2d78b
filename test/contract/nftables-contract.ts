/**
 * Contract tests for `Nftables`, run against both the fake and the kernel, which is the reference.
 */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import type { NftablesApi, NftOperation } from '../../src/kernel/nftables.ts'
import { CASES, PREPARATION, SCRIPT } from './nftables-cases.ts'
import * as nft from './nftables-steps.ts'

/** @param open returns the nf_tables of a new namespace for each test */
export function nftablesContract(
  title: string,
  open: (ctx: TestContext) => Promise<NftablesApi>,
): void {
  describe(title, () => {
    let nftables: NftablesApi
    beforeEach(async (ctx) => {
      nftables = await open(ctx)
      await nftables.load(nft.TABLE, SCRIPT)
      expect(await answersTo(nftables, PREPARATION)).toMatch(/^(OK ?)+$/)
    })

    test.for(Object.entries(CASES))('%s', async ([, [answers, ...steps]]) => {
      const before = await everythingOf(nftables)
      const results = await nftables.transaction(steps)
      expect(results.map(({ name }) => name).join(' ')).toBe(answers)
      const isFine = results.every(({ errno }) => errno === 0)
      expect(results.map(({ applied }) => applied)).toEqual(results.map(() => isFine))
      if (!isFine) expect(await everythingOf(nftables)).toEqual(before)
    })

    test('returns undefined for a missing table', async () => {
      expect(await nftables.table('nsv-absent')).toBeUndefined()
      expect(await answersTo(nftables, [nft.deleteTable])).toBe('OK')
      expect(await nftables.table(nft.TABLE)).toBeUndefined()
      expect(await answersTo(nftables, [nft.deleteTable])).toBe('ENOENT')
    })

    test('lists a table as it was created', async () => {
      const table = await nftables.table(nft.TABLE)
      expect(table).toMatchObject({ chains: [{ name: 'a' }], rules: [{ chain: 'a' }] })
      const layouts = [nft.MAP, nft.SET, nft.INTERVALS].map(({ declaration: _, ...rest }) => rest)
      expect(table?.sets).toMatchObject(layouts)
    })

    test('a script replaces rules and deletes by handle, and keeps the other elements', async () => {
      const table = `inet ${nft.TABLE}`
      const before = await nftables.table(nft.TABLE)
      const script = `flush table ${table}
        delete set ${table} handle ${before?.sets[2]?.handle}
        table ${table} { chain a { drop; }; }\n`
      const after = await nftables.load(nft.TABLE, script)
      expect(after).toMatchObject({ chains: before?.chains, sets: before?.sets.slice(0, 2) })
      expect(after.rules).toHaveLength(1)
      expect(after.rules).not.toEqual(before?.rules)
      expect(await everythingOf(nftables)).toMatchObject({ ...after, elements: { s: ['1'] } })
    })

    test('reads elements with their values', async () => {
      expect(await everythingOf(nftables)).toMatchObject({
        elements: { m: ['1 10', '2 20'], s: ['1'] },
      })
      await nftables.transaction([nft.deleteKeys('m', 1), nft.addPairs('m', [1, 11], [3, 30])])
      await nftables.transaction([nft.flushSet('s')])
      expect(await everythingOf(nftables)).toMatchObject({
        elements: { m: ['1 11', '2 20', '3 30'], s: [] },
      })
    })

    test.each([
      ['nsv-absent', 'm', 4, 4],
      [nft.TABLE, 'absent', 4, 4],
      [nft.TABLE, 'm', 4, 0],
      [nft.TABLE, 'm', 8, 4],
      [nft.TABLE, 's', 4, 4],
    ])(
      '%s %s cannot be read with %i-byte keys and %i-byte values',
      async (...[table, set, keyLength, valueLength]) => {
        const reading = nftables.elements({ table, set, keyLength, valueLength })
        await expect(reading).rejects.toMatchObject({ code: 'KERNEL_READ_FAILED' })
      },
    )

    test('rejects partial elements before sending anything', async () => {
      const whole = { kind: 'addElements', table: nft.TABLE, set: 'm', setSpec: nft.MAP } as const
      const broken: readonly NftOperation[] = [
        { ...whole, keys: new Uint8Array(6), values: nft.numbers(1) },
        { ...whole, keys: nft.numbers(1, 2, 3), values: nft.numbers(1) },
      ]
      for (const operation of broken) {
        const sending = nftables.transaction([nft.deleteTable, operation])
        await expect(sending).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
      }
      expect(await nftables.table(nft.TABLE)).toBeDefined()
    })

    test('accepts an empty transaction', async () => {
      expect(await nftables.transaction([])).toEqual([])
    })
  })
}

async function answersTo(nftables: NftablesApi, steps: readonly NftOperation[]): Promise<string> {
  return (await nftables.transaction(steps)).map(({ name }) => name).join(' ')
}

/** Returns the table and, as text, its elements. */
async function everythingOf(nftables: NftablesApi): Promise<object> {
  const table = await nftables.table(nft.TABLE)
  const elements: Record<string, string[]> = {}
  for (const [set, valueLength] of [
    ['m', 4],
    ['s', 0],
  ] as const) {
    const request = { table: nft.TABLE, set, keyLength: 4, valueLength }
    const { keys, values } = await nftables.elements(request)
    const [keyNumbers, valueNumbers] = [numbersOf(keys), numbersOf(values)]
    elements[set] = keyNumbers
      .map((key, index) => [key, valueNumbers[index]])
      .map((parts) => parts.filter((part) => part !== undefined).join(' '))
      .sort()
  }
  return { ...table, elements }
}

function numbersOf(bytes: Uint8Array): number[] {
  return [...new Uint32Array(Uint8Array.from(bytes).buffer)]
}
