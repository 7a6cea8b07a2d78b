/** One relay plays both ends: it receives its own requests as those of the client's node. */
import { expect, onTestFinished, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { Member, NodeId, Rpc } from '../../src/model/node.ts'
import { reverseTuple, type TrackedConnection } from '../../src/reaper/connections.ts'
import { ResetRelay } from '../../src/reaper/resets.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId } from '../l4lb/records.ts'
import { cidr } from '../overlay/cluster.ts'

const [CLIENT, SERVER] = [nodeId(1), nodeId(2)]
const BACKEND = { address: ip('9.0.2.5'), port: 80 }

function connect(port: number, client = '9.0.1.5', idleMs = 3_600_000) {
  const tuple = { source: { address: ip(client), port }, destination: BACKEND }
  const socket = { cookie: port, idleMs, pids: [] }
  return {
    client: { ...socket, ...tuple, inbound: reverseTuple(tuple) },
    server: { ...socket, ...reverseTuple(tuple), inbound: tuple },
  }
}

test('a server loses the ended connections only, and neither newer ones nor those of other nodes', async () => {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  onTestFinished(() => ctx.scope.close())
  const kept = connect(1)
  const all = [kept, connect(2), connect(3, '9.0.3.5'), connect(4, '9.0.1.5', 1000)]
  let sockets: readonly TrackedConnection[] = all.map(({ client }) => client)
  const aborted: number[] = []
  const members = new Table<NodeId, Member>()
  const setState = (state: Member['state']) =>
    members.update([[SERVER, { id: SERVER, state } as Member]])
  const rpc: Rpc = {
    define: (_kind, _schema, handler) => {
      rpc.call = async (_node, request) =>
        handler(request as never, { node: CLIENT, address: undefined })
    },
    call: () => Promise.reject(),
  }
  const resets = new ResetRelay(ctx, {
    members,
    rpc,
    prefixesOf: (node) => [cidr(node === CLIENT ? '9.0.1.0/24' : '9.0.2.0/24')],
    listIdle: async (minIdleMs) => sockets.filter(({ idleMs }) => idleMs >= minIdleMs),
    abort: async (connections) => aborted.push(...connections.map(({ cookie }) => cookie)),
  })
  setState('dead')
  await resets.relay(BACKEND.address, async () => {
    sockets = [kept.client]
  })
  sockets = all.map(({ server }) => server)
  await clock.advance(60_000)
  expect(aborted).toEqual([])
  setState('alive')
  await clock.advance(60_000)
  expect(aborted).toEqual([2])
})
