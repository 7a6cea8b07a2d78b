import { expect, test } from 'vitest'
import { findOwnedRoutes, findOwnedTable, type OwnedObjects } from '../../src/kernel/owned.ts'
import { FakeNetwork } from '../l4lb/dataplane/fake-nftables.ts'

/** `ip rule add` leaves the protocol unspecified. */
const [OWN, FOREIGN, UNSPECIFIED] = [120, 4, 0]

async function removeAll(objects: OwnedObjects): Promise<string[]> {
  const names = []
  for await (const each of objects) {
    await each.remove()
    names.push(each.name)
  }
  return names
}

test('a reset removes only the routes and rules with navstar’s protocol number', async () => {
  const kernel = new FakeNetwork()
  for (const protocol of [OWN, FOREIGN, UNSPECIFIED]) {
    const destination = `11.${protocol}.0.0/16`
    await kernel.routes.applyRoutes([
      {
        kind: 'addRoute',
        route: { destination, linkIndex: 2, table: 254, protocol, scope: 0, type: 1 },
      },
      {
        kind: 'addRule',
        rule: { family: 4, destination, priority: protocol, table: 42, protocol },
      },
    ])
  }
  expect(await removeAll(findOwnedRoutes(kernel, OWN))).toEqual([
    'rule to 11.120.0.0/16 lookup 42',
    'routes of protocol 120 (1)',
  ])
  expect(await removeAll(findOwnedRoutes(kernel, OWN))).toEqual([])
  expect(await removeAll(findOwnedRoutes(kernel, FOREIGN))).toHaveLength(2)
})

test('a reset removes only the named table', async () => {
  const kernel = new FakeNetwork()
  await kernel.runNft('add table inet navstar')
  await kernel.prepareForeign()
  expect(await removeAll(findOwnedTable(kernel, 'navstar'))).toEqual(['table inet navstar'])
  expect(await removeAll(findOwnedTable(kernel, 'navstar'))).toEqual([])
  expect(await kernel.nftables.table('docker')).toBeDefined()
})
