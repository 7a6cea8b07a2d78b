/** One gossip node on a virtual clock. The tests write its peers' messages. */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { LostState } from '../../src/base/lost-state.ts'
import { tcpProbes } from '../../src/gossip/host-probes/probe.ts'
import { createClusterKey, KeyRing } from '../../src/gossip/identity/keyring.ts'
import { GossipNode } from '../../src/gossip/node.ts'
import type { AliveMessage, Message } from '../../src/gossip/wire/messages.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { TaskKey } from '../../src/model/task.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { port } from '../l4lb/records.ts'
import { LOOPBACK, SECOND_LOOPBACK } from '../loopback.ts'
import { announce, suspect } from './engine/nodes.ts'
import { LoneHost, SELF } from './lone-host.ts'
import {
  closeAll,
  KEY,
  nodeId,
  OTHER_KEY,
  realSignerOf,
  startTransport,
  until,
} from './transport/running-transport.ts'

const HOUR_MS = 3_600_000
const KEEP_SELF = { members: [SELF], removed: [] }

beforeEach(() => {
  vi.spyOn(tcpProbes, 'probeHost').mockResolvedValue(true)
  vi.spyOn(tcpProbes, 'probeBackend').mockResolvedValue('refused')
})
afterEach(closeAll)

/** The host of this member is up, but no daemon listens on its port. */
const alive = (node: number, fields: Partial<AliveMessage> = {}) =>
  announce(realSignerOf(node), { endpoint: { address: LOOPBACK, port: 9 }, ...fields })

async function open(host: LoneHost, address: Ip = LOOPBACK) {
  const ctx = testContext(host.clock)
  return { ctx, node: await GossipNode.open(ctx, host.options, address) }
}

async function start(host = new LoneHost(), lostState?: LostState) {
  const { clock } = host
  const { ctx, node } = await open(host)
  node.completeWhenAlone(lostState)
  node.publish([])
  await node.listen(LOOPBACK)
  await clock.advance(0)
  const countReceived = async () => {
    const metric = await ctx.registry.getSingleMetric('navstar_gossip_messages_total')?.get()
    return metric?.values.find(({ labels }) => labels['kind'] === 'response')?.value ?? 0
  }
  return {
    node,
    clock,
    stop: () => ctx.scope.close(),
    isComplete: () => node.records.snapshot.isComplete,
    statesOf: (...numbers: readonly number[]) =>
      numbers.map((number) => node.currentMembers().find(({ id }) => id === nodeId(number))?.state),
    /** An unsolicited response follows the messages. The node only counts it, which shows their arrival. */
    receive: async (from: number, ...messages: readonly Message[]) => {
      const [before, endpoint] = [await countReceived(), node.endpoint()]
      if (endpoint === undefined) throw new Error('the node does not listen')
      const peer = await startTransport(from, { clock: new VirtualClock() })
      peer.send({ endpoint }, 'stream', [
        ...messages,
        { kind: 'response', sequence: 0, body: new Uint8Array() },
      ])
      await expect.poll(countReceived).toBe(before + 1)
      await clock.advance(0)
    },
  }
}

describe('a node that finds no peer', () => {
  test('is complete, and rotates the key, without a journal only once an operator confirms', async () => {
    const lostState = new LostState()
    const { node, clock, isComplete } = await start(new LoneHost(), lostState)
    await node.whenJoinSettled
    expect([isComplete(), node.isAlone()]).toEqual([false, false])
    await expect(node.rotateKey(KEEP_SELF)).rejects.toThrow('does not know all members')
    expect(lostState.release('confirmed')).toEqual(['a peer that knows all nodes'])
    await clock.advance(0)
    expect([isComplete(), node.isAlone()]).toEqual([true, true])
    expect(await node.rotateKey(KEEP_SELF)).toEqual({ offline: [], failed: [] })
    node.joinBlocker = 'no seed answers'
    await expect(node.rotateKey(KEEP_SELF)).rejects.toThrow('no seed answers')
  })

  test.each([
    { run: 'complete', before: undefined, seeds: [] },
    { run: 'complete', before: undefined, seeds: [alive(2).endpoint] },
    { run: 'incomplete', before: new LostState(), seeds: [] },
  ])(
    'stays $run after a restart, whatever entries its host has, case %#',
    async ({ run, before, seeds }) => {
      const host = new LoneHost()
      await (await start(host, before)).stop()
      Object.assign(host.options, { seeds })
      const { clock, isComplete } = await start(host, new LostState())
      await clock.advance(3000)
      expect(isComplete()).toBe(run === 'complete')
    },
  )

  test.each(['cluster.journal', 'members.json'])(
    'waits for a saved member until it is removed, even without %s',
    async (file) => {
      const host = new LoneHost()
      const first = await start(host)
      await first.receive(2, alive(2))
      expect(first.node.isAlone()).toBe(false)
      await first.stop()
      rmSync(join(host.options.stateDirectory, file))
      const { node, clock, isComplete, receive } = await start(host)
      clock.leap(3000)
      await receive(2, alive(2, { incarnation: 2, isLeaving: true }))
      expect(isComplete()).toBe(false)
      node.agentGone(nodeId(2), 'agent')
      await clock.advance(0)
      expect(isComplete()).toBe(true)
    },
  )

  test('is complete in its first cluster, although it ran standalone before', async () => {
    const host = new LoneHost()
    const { clusterId } = host.options
    Object.assign(host.options, { clusterId: undefined })
    await (await start(host)).stop()
    Object.assign(host.options, { clusterId })
    expect((await start(host, new LostState())).isComplete()).toBe(true)
  })

  test('prefers a complete journal to an older member cache', async () => {
    const host = new LoneHost()
    await (await start(host)).stop()
    await (await host.openState()).members.write([alive(2)])
    expect((await start(host)).statesOf(1, 2)).toEqual(['alive', undefined])
  })
})

test('only a complete peer completes a node that has lost its journal', async () => {
  const lostState = new LostState()
  const { receive, isComplete } = await start(new LoneHost(), lostState)
  await receive(2, { kind: 'sync-end', isPartial: true })
  expect(isComplete()).toBe(false)
  await receive(2, { kind: 'sync-end' })
  expect([isComplete(), lostState.list()]).toEqual([true, []])
})

test('a removed node is ignored even if it has the current key', async () => {
  const { receive, statesOf } = await start(
    new LoneHost({ keys: [KEY], removed: [{ id: nodeId(2) }] }),
  )
  await receive(2, alive(4))
  await receive(3, alive(2), alive(3))
  expect(statesOf(2, 3, 4)).toEqual([undefined, 'alive', undefined])
})

test('a rotation removes the members that it does not list', async () => {
  const { node, receive, statesOf } = await start()
  await receive(2, alive(2))
  expect(statesOf(1, 2)).toEqual(['alive', 'alive'])
  await node.rotateKey(KEEP_SELF)
  expect(statesOf(1, 2)).toEqual(['alive', undefined])
})

test('an unmanaged host outlasts the retention period, unlike one that has left', async () => {
  const { clock, receive, statesOf } = await start()
  await receive(2, alive(2), alive(3, { isLeaving: true }), suspect(realSignerOf(3), nodeId(2)))
  await clock.advance(100)
  for (let count = 0; count < 4; count++) clock.leap(12 * HOUR_MS)
  expect(statesOf(2, 3)).toEqual(['unmanaged', undefined])
})

test('a stopping daemon announces that its host stays, and a leaving one that it goes', async () => {
  const { node, clock, statesOf } = await start()
  await Promise.all([node.announceStop(), clock.advance(50)])
  const values = [...node.records.snapshot.rows.values()].map(({ value }) =>
    JSON.parse(Buffer.from(value).toString()),
  )
  expect(values).toEqual([{ stoppedIncarnation: node.currentMembers()[0]?.incarnation }])
  expect(statesOf(1)).toEqual(['alive'])
  await Promise.all([node.leave(), clock.advance(1000)])
  expect(statesOf(1)).toEqual(['left'])
  expect(() => node.forget(SELF)).toThrow('it is the node that received the request')
})

test('a node announces and saves a new address', async () => {
  const host = new LoneHost()
  const { node } = await start(host)
  await node.listen(SECOND_LOOPBACK)
  expect(node.currentMembers()).toMatchObject([{ endpoint: node.endpoint() }])
  expect((await host.openState()).counters).toMatchObject({
    address: SECOND_LOOPBACK,
  })
})

describe('a node may not start', () => {
  test('while its former peers offer different keys', async () => {
    const host = new LoneHost()
    const peers = [OTHER_KEY, createClusterKey()].map(async (key, index) => {
      const keys = new KeyRing({ keys: [key, KEY], members: [SELF] })
      const { endpoint } = await startTransport(index + 2, { keys, clock: host.clock })
      return alive(index + 2, { endpoint })
    })
    await (await host.openState()).members.write(await Promise.all(peers))
    const { node } = await open(host)
    expect(await node.prepare(LOOPBACK)).toBe(false)
    await node.whenJoinSettled
  })

  test('at a new address without a clone check, until an operator confirms its identity', async () => {
    const host = new LoneHost()
    ;(await host.openState()).counters.moveTo(LOOPBACK)
    // The check fails at once, because its port is taken.
    const { endpoint } = await startTransport(2)
    Object.assign(host.options, { listen: endpoint, seeds: [endpoint] })
    const { node } = await open(host, SECOND_LOOPBACK)
    await node.whenJoinSettled
    expect(await node.prepare(SECOND_LOOPBACK)).toBe(false)
    node.confirmIdentity()
    expect(await node.prepare(SECOND_LOOPBACK)).toBe(true)
  })
})

test('a member whose daemon misses its pings stays in use, except for its closed ports', async () => {
  const { node, clock, receive } = await start()
  const backend = {
    protocol: 'tcp',
    address: LOOPBACK,
    nodeIp: LOOPBACK,
    port: port(9),
    taskKey: 'f/web' as TaskKey,
  } as const
  node.probeBackendsFrom(() => [backend])
  await receive(2, alive(2))
  const member = () => node.members.snapshot.rows.get(nodeId(2))
  await clock.advance(5000)
  expect(member()?.backendVerdicts).toEqual(new Map([[`tcp/${LOOPBACK}:9`, 'closed']]))
  expect(member()?.state).toBe('unmanaged')
})

test('a restarted node that reaches no peer can rotate the key if its journal lists all members', async () => {
  const host = new LoneHost()
  const first = await start(host)
  await until(() => existsSync(join(host.options.stateDirectory, 'cluster.journal')))
  await first.receive(2, alive(2))
  await first.stop()
  const { node, isComplete, statesOf } = await start(host)
  expect([isComplete(), statesOf(2)]).toEqual([false, ['alive']])
  await node.rotateKey(KEEP_SELF)
  expect(statesOf(2)).toEqual([undefined])
})

test('a host that the load balancer reports is avoided before SWIM suspects its daemon', async () => {
  const { node, clock, receive } = await start()
  await receive(2, alive(2))
  vi.spyOn(tcpProbes, 'probeHost').mockResolvedValue(false)
  node.report(nodeId(2))
  await clock.advance(201)
  expect(node.members.snapshot.rows.get(nodeId(2))).toMatchObject({
    state: 'alive',
    visibility: 'suspect',
  })
})

test('a node saves its members within ten seconds, in case it crashes', async () => {
  const host = new LoneHost()
  await (await start(host)).receive(2, alive(2))
  host.clock.leap(10_000)
  await expect
    .poll(async () => (await host.openState()).members.saved)
    .toMatchObject([{ node: nodeId(2) }])
})
