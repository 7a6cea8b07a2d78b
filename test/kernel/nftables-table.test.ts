import { expect, test, vi } from 'vitest'
import { ManagedNftTable, type NftTableSpec } from '../../src/kernel/nftables-table.ts'
import { FakeNftables } from '../../testbed/fakes/nftables.ts'

const DECLARATION: NftTableSpec = {
  name: 'own',
  chains: [],
  sets: { ports: { keyLength: 2, keyType: 0 } },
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
