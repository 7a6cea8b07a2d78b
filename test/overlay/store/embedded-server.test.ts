import { join } from 'node:path'
import { describe, expect, test, vi } from 'vitest'
import type { Member, MemberState } from '../../../src/model/node.ts'
import { StoreServer } from '../../../src/overlay/store/embedded-server.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { memberOf, nodeIdOf } from '../cluster.ts'

const PEER = nodeIdOf(1)
const WRITE = { kind: 'create', path: 'a', value: '' } as const
const FENCED = { failure: expect.stringContaining('fenced') }

/** Lists the peers in a cluster of `size` nodes, of which `alive` run. Both counts include the holder. */
function peersOf(size: number, alive = size, others: MemberState = 'dead'): Member[] {
  return Array.from({ length: size - 1 }, (_, index) =>
    memberOf(index + 1, index + 1 < alive ? 'alive' : others),
  )
}

async function startServer(start: 'new' | 'restarted', initialUsers?: readonly Member[]) {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  let users = initialUsers
  const onChange = vi.fn()
  const path = join(ctx.stateDirectory, 'store.db')
  const server = ctx.scope.own(
    new StoreServer(ctx, { path, isNew: start === 'new', listUsers: () => users, onChange }),
  )
  await clock.advance(50)
  /** Changes the member list, and returns true if the store is then served. */
  const servesWith = async (members: readonly Member[]) => {
    users = members
    server.recountSoon()
    await clock.advance(50)
    return server.service.isServing
  }
  /** Lets peers obtain tokens, and returns true if the store is then served. */
  const servesAfterConnecting = async (...peers: number[]) => {
    for (const peer of peers) server.open(nodeIdOf(peer), server.service.epoch)
    await clock.advance(50)
    return server.service.isServing
  }
  return { clock, server, onChange, servesWith, servesAfterConnecting }
}

describe('the fence', () => {
  test.for([
    { size: 3, least: 2 },
    { size: 4, least: 2 },
    { size: 5, least: 3 },
  ])('is set when fewer than $least of $size nodes are alive', async ({ size, least }) => {
    const { server, servesWith } = await startServer('new')
    expect(await servesWith(peersOf(size, least))).toBe(true)
    expect(await servesWith(peersOf(size, least - 1))).toBe(false)
    expect(await server.execute(WRITE)).toEqual(FENCED)
    expect(await server.execute({ kind: 'read', path: 'a' })).toEqual(FENCED)
  })

  test.for(['suspect', 'unmanaged'] as const)('does not count %s nodes as alive', async (state) => {
    const { server } = await startServer('new', peersOf(3, 1, state))
    expect(server.service.isServing).toBe(false)
  })

  test.for([
    { size: 2, tooFew: [] },
    { size: 3, tooFew: [] },
    { size: 4, tooFew: [2] },
    { size: 5, tooFew: [2] },
  ])(
    'is lifted only when more than half of $size nodes have connected',
    async ({ size, tooFew }) => {
      const { servesAfterConnecting } = await startServer('restarted', peersOf(size))
      expect(await servesAfterConnecting(...tooFew)).toBe(false)
      expect(await servesAfterConnecting(1)).toBe(true)
    },
  )

  test('stays after a restart until the members are known', async () => {
    const { server, servesWith } = await startServer('restarted')
    expect(await server.execute(WRITE)).toEqual(FENCED)
    expect(await servesWith([])).toBe(true)
  })

  test('counts nodes that joined while it was set only after it is lifted', async () => {
    const { servesWith, servesAfterConnecting } = await startServer('restarted', peersOf(3))
    await servesWith(peersOf(7))
    expect(await servesAfterConnecting(3, 4, 5, 6)).toBe(false)
    expect(await servesAfterConnecting(1)).toBe(true)
    expect(await servesWith(peersOf(7, 3))).toBe(false)
  })

  test('voids all tokens and the epoch, and announces that', async () => {
    const { server, onChange, servesWith } = await startServer('new', peersOf(3))
    const { epoch } = server.service
    const token = server.open(PEER, epoch)
    onChange.mockClear()
    await servesWith(peersOf(3, 1))
    expect(await servesWith(peersOf(3))).toBe(false)
    expect(onChange).toHaveBeenCalledOnce()
    expect(() => server.serve(PEER, token, WRITE)).toThrow('fencing token')
    expect(() => server.open(PEER, epoch)).toThrow('restarted')
  })
})

test('rejects the token of a node that is no longer a member', async () => {
  const { server } = await startServer('new')
  const token = server.open(PEER, server.service.epoch)
  expect(await server.serve(PEER, token, WRITE)).toEqual({ version: 0 })
  server.release(PEER)
  expect(() => server.serve(PEER, token, WRITE)).toThrow('fencing token')
})

test('removes a value only at its current version', async () => {
  const { server } = await startServer('new')
  await server.execute(WRITE)
  expect(await server.execute({ kind: 'remove', path: 'a', version: 1 })).toEqual({})
  expect(await server.execute({ kind: 'remove', path: 'a', version: 0 })).toEqual({ version: 0 })
  expect(await server.execute({ kind: 'read', path: 'a' })).toEqual({})
})

test('lets a peer grow the store by 8 MiB per hour, and still read and remove', async () => {
  const { clock, server } = await startServer('new')
  const replace = (value: string, version: number) =>
    server.execute({ kind: 'replace', path: 'x/y', value, version }, PEER)
  const overQuota = { failure: expect.stringContaining('quota') }
  // Each of the path's two segments counts as 256 bytes, which leaves two bytes of the quota.
  await server.execute({ kind: 'create', path: 'x/y', value: 'x'.repeat(8 * 2 ** 20 - 514) }, PEER)
  await replace('', 0)
  expect(await replace('a conflict is free', 0)).toEqual({})
  await replace('1', 1)
  expect(await replace('12', 2)).toEqual({ version: 3 })
  expect(await replace('123', 3)).toEqual(overQuota)
  expect(await server.execute({ kind: 'remove', path: 'x/y', version: 3 }, PEER)).toEqual({
    version: 3,
  })
  clock.leap(3_599_999)
  expect(await server.execute(WRITE, PEER)).toEqual(overQuota)
  clock.leap(1)
  expect(await server.execute(WRITE, PEER)).toEqual({ version: 0 })
})

test('watches the root and at most seven other paths', async () => {
  const { server } = await startServer('new')
  const watch = (path: string) => server.execute({ kind: 'watch', path }, PEER)
  for (const path of 'abcdefga') expect(await watch(path)).toEqual({})
  expect(await watch('h')).toEqual({ failure: 'too many paths are watched' })
  await server.execute({ ...WRITE, path: 'a/1' })
  expect(server.service.changes).toMatchObject({ a: 1, b: 0 })
})

test('lists 200,000 characters per page, but at least one child', async () => {
  const { server } = await startServer('new')
  for (const [path, length] of Object.entries({ a: 99_999, b: 99_999, c: 0, d: 300_000 }))
    await server.execute({ kind: 'create', path, value: 'x'.repeat(length) })
  const listAfter = async (after: string) => {
    const { children = [], hasMore } = await server.execute({ kind: 'list', path: '', after })
    return [children.map(([name]) => name).join(), hasMore]
  }
  expect([await listAfter(''), await listAfter('c')]).toEqual([
    ['a,b', true],
    ['d', false],
  ])
})
