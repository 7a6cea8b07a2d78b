import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { CacheEntry } from '../../src/base/entry-cache.ts'
import { Table } from '../../src/base/table.ts'
import { DNS_DEFAULTS } from '../../src/dns/config.ts'
import { serveProjects } from '../../src/dns/projects.ts'
import { type Network, type NetworkName, projectResolvConfOf } from '../../src/model/network.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { projectNetwork } from './project-network.ts'

const SHOP = projectNetwork('shop', '10.56.0.0')
const BLOG = projectNetwork('blog', '10.57.0.0', {
  project: { name: 'blog', names: ['cache'], options: ['ndots:0', 'rotate'] },
})

/** Serves the projects on a host with the search domain `corp.example`. The networks are incomplete. */
async function serve(...initial: readonly Network[]) {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const resolvConfPath = join(ctx.stateDirectory, 'resolv.conf')
  writeFileSync(resolvConfPath, 'search corp.example search.internal\n')
  const [networks, localNames] = [
    new Table<NetworkName, Network>(),
    new Table<string, readonly string[]>(),
  ]
  networks.update(initial.map((each) => [each.name, each]))
  const options = { ...DNS_DEFAULTS, domain: 'internal', resolvConfPath }
  const table = await serveProjects(ctx, options, {
    networks,
    localNames,
    zones: new Table<string, CacheEntry>(),
  })
  return {
    networks,
    localNames,
    table,
    entries: () => [...table.snapshot.rows.values()].map(({ key, value }) => `${key} ${value}`),
    pathOf: ({ name }: Network) => join(ctx.stateDirectory, projectResolvConfOf(name)),
    whenIdle: () => clock.advance(0).then(() => expect.poll(() => clock.sleeperCount).toBe(1)),
  }
}

test('each project has a view with only its own names', async () => {
  const { project: _, ...plain } = projectNetwork('plain', '10.58.0.0')
  expect((await serve(SHOP, BLOG, plain)).entries()).toEqual([
    '10.56.0.0/16 shop.internal forward corp.example db',
    '10.57.0.0/16 blog.internal forward corp.example cache',
  ])
})

test.for<[string, Partial<Network>, string]>([
  ['an internal network', { isInternal: true }, ''],
  [
    'a project with its own resolver',
    { project: { name: 'shop', names: ['db'], ownDns: true } },
    'corp.example',
  ],
])('queries from %s are not forwarded', async ([, fields, search]) => {
  expect((await serve({ ...SHOP, ...fields })).entries()).toEqual([
    `10.56.0.0/16 shop.internal refuse ${search} db`,
  ])
})

test('the server learns the names of containers outside the projects', async () => {
  const { localNames, entries } = await serve()
  localNames.update([['wiki', ['db', 'web']]])
  expect(entries()).toEqual(['wiki db,web'])
})

test('the views are incomplete while no network is known', async () => {
  const { networks, table, whenIdle } = await serve()
  expect(table.snapshot.isComplete).toBe(false)
  networks.update([[SHOP.name, SHOP]])
  await whenIdle()
  expect(table.snapshot.isComplete).toBe(true)
})

test('the resolv.conf of a project is deleted only once all networks are known', async () => {
  const { networks, entries, pathOf, whenIdle } = await serve(SHOP, BLOG)
  await whenIdle()
  networks.update([[SHOP.name, undefined]])
  await whenIdle()
  expect([entries().length, existsSync(pathOf(SHOP))]).toEqual([1, true])
  networks.update([], true)
  await whenIdle()
  expect(existsSync(pathOf(SHOP))).toBe(false)
  expect(readFileSync(pathOf(BLOG), 'utf8')).toContain(
    'search blog.internal corp.example\noptions rotate\n',
  )
})
