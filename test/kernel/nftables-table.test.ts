import { expect, test, vi } from 'vitest'
import { nftSet } from '../../src/kernel/nftables-sets.ts'
import { formatTable, ManagedNftTable, type NftTableSpec } from '../../src/kernel/nftables-table.ts'
import { nft } from '../../src/kernel/nftables-text.ts'
import { FakeNftables } from '../../testbed/fakes/nftables.ts'
import { RULESETS } from './rulesets.ts'

const DECLARATION: NftTableSpec = {
  name: 'own',
  chains: nft``,
  sets: { ports: nftSet('inet_service') },
}

async function createTable() {
  const nftables = new FakeNftables()
  const table = new ManagedNftTable(nftables, DECLARATION)
  await table.commit(...table.plan(new Map()))
  await table.read()
  return { nftables, table }
}

test('does not dump a table while the ruleset is unchanged', async () => {
  const { nftables, table } = await createTable()
  const dump = vi.spyOn(nftables, 'table')
  await table.read()
  expect(dump).not.toHaveBeenCalled()
  expect(table.isIntact).toBe(true)
})

test('reads a table again after another program has changed the ruleset', async () => {
  const { nftables, table } = await createTable()
  await nftables.transaction([{ kind: 'deleteTable', table: 'own' }])
  await table.read()
  expect(table.exists).toBe(false)
})

test('compares a table with its new declaration', async () => {
  const { table } = await createTable()
  table.declaration = { ...DECLARATION, sets: {} }
  await table.read()
  expect(table.isIntact).toBe(false)
})

// After a change of the rules, `npx vitest run --project unit nftables-table --update` rewrites the files.
test.for(Object.entries(RULESETS))(
  'the rules of %s are the reviewed ones',
  async ([name, table]) => {
    await expect(formatTable(table)).toMatchFileSnapshot(`rulesets/${name}.nft`)
  },
)

test.for(['', 'a b', 'a;flush', 'a\n', '"', '$a', '#'])(
  '%j cannot become part of a rule',
  (text) => {
    expect(() => nft`iifname ${[text]} accept`).toThrow('may not be part')
  },
)
