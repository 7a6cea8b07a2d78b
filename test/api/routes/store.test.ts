import { expect, test, vi } from 'vitest'
import { storeRoutes } from '../../../src/api/routes/store.ts'
import { Table } from '../../../src/base/table.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import type { Overlay } from '../../../src/overlay/overlay.ts'
import { testContext } from '../../context.ts'
import { idOf, memberOf } from '../../gossip/engine/nodes.ts'

const NAMED = idOf('c')

/** Requests a move, and returns the destination that the store was given. */
function moveTo(target: unknown): unknown {
  const members = new Table<NodeId, Member>()
  members.update(
    [idOf('aaaaaaaa1'), idOf('aaaaaaaa2'), idOf('bbbbbbbb')].map((id) => [id, memberOf(id)]),
  )
  const move = vi.fn<Overlay['store']['move']>()
  const store: Partial<Overlay['store']> = { move }
  const routes = storeRoutes({
    health: testContext().health,
    overlay: { store: store as Overlay['store'] },
    gossip: { members },
    findNode: () => NAMED,
  })
  routes['POST /v1/navstar/store/move']?.(new URLSearchParams(), { target })
  return move.mock.lastCall?.[0]
}

test.each([
  ['a ZooKeeper URL', 'zk://zk1:2181/navstar', { zooKeeper: 'zk://zk1:2181/navstar' }],
  ['eight digits of one id', 'bbbbbbbb', { node: idOf('bbbbbbbb') }],
  ['a shorter prefix as a host name', 'bbbbbbb', { node: NAMED }],
  ['an ambiguous prefix as a host name', 'aaaaaaaa', { node: NAMED }],
  ['an address', 'node://[fd00::1]', { node: NAMED }],
])('a move of the store takes %s', (_, target, destination) => {
  expect(moveTo(target)).toEqual(destination)
})

test.each([undefined, '', 'zk:/user:password@zk1'])(
  'a move of the store to %j is refused',
  (target) => {
    expect(() => moveTo(target)).toThrow('expected a node’s address')
  },
)
