/** A node follows the departures of one peer, which has the subnet 9.0.2.0/24. */
import { expect, onTestFinished, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { Ip } from '../../src/model/ip.ts'
import { DepartureLog } from '../../src/reaper/departures.ts'
import { HalfOpenConnections } from '../../src/reaper/half-open.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId } from '../l4lb/records.ts'
import { FakeGossip } from '../l4lb/vips/cluster-nodes.ts'
import { cidr } from '../overlay/cluster.ts'

const PEER = nodeId(2)
const SUBNET = cidr('9.0.2.0/24')

async function start() {
  const [clock, gossip] = [new VirtualClock(), new FakeGossip(nodeId(1))]
  const ctx = testContext(clock)
  onTestFinished(() => ctx.scope.close())
  const containers = new Table<string, { addresses: Ip[] }>()
  const sockets = new Map<number, { peer: Ip; receivedMs: number }>()
  const boot = () => {
    const bootMs = clock.nowMs()
    const log = new DepartureLog(clock, { id: `${bootMs}`, uptimeMs: () => clock.nowMs() - bootMs })
    const send = () => gossip.receiveRecords(PEER, new Map(log.records.snapshot.rows))
    log.follow(containers)
    log.records.onChange(send)
    send()
    return log
  }
  const peer = { log: boot(), isAnswering: true, requests: 0 }
  const reaper = new HalfOpenConnections(ctx, {
    records: gossip.records,
    members: gossip.members,
    prefixesOf: () => [SUBNET],
    ask: async () => {
      peer.requests++
      return peer.isAnswering ? peer.log.ages() : undefined
    },
    listIdle: async () =>
      [...sockets].map(([cookie, { peer: address, receivedMs }]) => {
        const end = { address, port: 80 }
        return {
          cookie,
          inbound: { source: end, destination: end },
          idleMs: clock.nowMs() - receivedMs,
          source: end,
          destination: end,
          pids: [],
        }
      }),
    abort: async (connections) => connections.filter(({ cookie }) => sockets.delete(cookie)).length,
  })
  await clock.advance(10_000)
  const connect = async (cookie: number, address: string) => {
    await clock.advance(100)
    sockets.set(cookie, { peer: ip(address), receivedMs: clock.nowMs() })
    await clock.advance(100)
  }
  const survivors = () => clock.advance(30_000).then(() => [...sockets.keys()])
  return { reaper, peer, boot, containers, connect, survivors }
}

test('a reboot ends only the older connections to that host, however late it is confirmed', async () => {
  const { peer, boot, connect, survivors } = await start()
  await connect(1, '9.0.2.5')
  await connect(2, '9.0.3.5')
  Object.assign(peer, { log: boot(), isAnswering: false })
  await connect(3, '9.0.2.5')
  expect(await survivors()).toEqual([1, 2, 3])
  peer.isAnswering = true
  expect(await survivors()).toEqual([2, 3])
})

test('the end of a container spares its successor, its neighbours and the addresses of other nodes', async () => {
  const { containers, connect, survivors } = await start()
  containers.update([['veth1', { addresses: [ip('9.0.2.5'), ip('9.0.3.5')] }]])
  for (const [cookie, address] of ['9.0.2.5', '9.0.2.6', '9.0.3.5'].entries())
    await connect(cookie, address)
  containers.replace(new Map([['veth2', { addresses: [ip('9.0.2.5')] }]]))
  await connect(3, '9.0.2.5')
  expect(await survivors()).toEqual([1, 2, 3])
})

test('a node is asked only about a container to which a connection is left', async () => {
  const { peer, containers, connect, survivors } = await start()
  containers.update([['veth1', { addresses: [ip('9.0.2.5')] }]])
  await connect(1, '9.0.2.6')
  containers.replace(new Map())
  expect([await survivors(), peer.requests]).toEqual([[1], 0])
})

test('a removed node loses its connections without being asked', async () => {
  const { reaper, peer, connect, survivors } = await start()
  await connect(1, '9.0.2.5')
  await connect(2, '9.0.2.6')
  reaper.onTunnelLost(PEER, { prefixes: () => [SUBNET], affects: ({ cookie }) => cookie === 1 })
  expect([await survivors(), peer.requests]).toEqual([[2], 0])
})
