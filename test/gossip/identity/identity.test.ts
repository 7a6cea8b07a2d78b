/** When a host keeps its identity, replaces it or waits. `cloned-host.test.ts` runs whole clusters. */
import { afterEach, describe, expect, test } from 'vitest'
import { loadIdentity, retryCloneCheck } from '../../../src/gossip/identity/identity.ts'
import type { Message } from '../../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../../src/model/endpoint.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { LOOPBACK, SECOND_LOOPBACK, THIRD_LOOPBACK } from '../../loopback.ts'
import { announce } from '../engine/nodes.ts'
import { LoneHost, SELF } from '../lone-host.ts'
import {
  closeAll,
  KEY,
  nodeId,
  ping,
  privateKeyOf,
  realSignerOf,
  startTransport,
} from '../transport/running-transport.ts'

const QUERY_INTERVAL_MS = 300

afterEach(closeAll)

/** Starts a peer that answers the first query with `reply`, and calls `onQuery` for all others. */
async function startPeer(node: number, reply: Message[], onQuery?: () => void): Promise<Endpoint> {
  const peer = await startTransport(node, {
    clock: new VirtualClock(),
    onReceived: ({ endpoint }) =>
      reply.length > 0 ? peer.send({ endpoint }, 'datagram', reply.splice(0)) : onQuery?.(),
  })
  return peer.endpoint
}

/** Returns a host that last gossiped from `LOOPBACK`. Its time passes with each query that its seed ignores. */
async function hostWithSeed(reply: Message[] = []) {
  const host = new LoneHost()
  const state = await host.openState()
  state.counters.moveTo(LOOPBACK)
  const seed = await startPeer(2, reply, () => host.clock.leap(QUERY_INTERVAL_MS))
  return { ctx: host.ctx, state, seed, options: { ...host.options, seeds: [seed] } }
}

describe('a host with a new address', () => {
  test('keeps its identity if no original answers within a second of a peer', async () => {
    const { ctx, options } = await hostWithSeed([
      { kind: 'clone-query', node: nodeId(3) },
      announce(realSignerOf(1), { endpoint: { address: LOOPBACK, port: 9 } }),
    ])
    expect(await loadIdentity(ctx, options, SECOND_LOOPBACK)).toMatchObject({
      signer: { node: SELF },
      isCloneCheckPending: false,
    })
    expect(ctx.clock.nowMs()).toBe(4 * QUERY_INTERVAL_MS)
  })

  test('saves a new identity if the original answers at the address that a peer lists', async () => {
    const host = new LoneHost()
    ;(await host.openState()).counters.moveTo(LOOPBACK)
    const original = announce(realSignerOf(1), { endpoint: await startPeer(1, [ping(1)]) })
    const other = announce(realSignerOf(3), { endpoint: { address: LOOPBACK, port: 9 } })
    const seeds = [await startPeer(2, [original, other])]
    const { signer } = await loadIdentity(host.ctx, { ...host.options, seeds }, SECOND_LOOPBACK)
    expect(signer.node).not.toBe(SELF)
    expect((await host.openState()).privateKeyPem).not.toBe(privateKeyOf(1))
  })

  test('that reaches no peer may gossip only after an operator’s confirmation', async () => {
    const { ctx, options } = await hostWithSeed()
    const identity = await loadIdentity(ctx, options, SECOND_LOOPBACK)
    expect([identity.signer.node, identity.isCloneCheckPending, ctx.clock.nowMs()]).toEqual([
      SELF,
      true,
      3000,
    ])
    expect(await retryCloneCheck(ctx, options, identity, SECOND_LOOPBACK)).toBe(false)
    identity.isConfirmed = true
    expect(await retryCloneCheck(ctx, options, identity, SECOND_LOOPBACK)).toBe(true)
    expect(identity).toMatchObject({ isCloneCheckPending: false, note: undefined })
    identity.isConfirmed = false
    expect(await retryCloneCheck(ctx, options, identity, SECOND_LOOPBACK)).toBe(true)
  })

  test('waits if it cannot bind its port, until it has its old address again', async () => {
    const { ctx, options, seed } = await hostWithSeed()
    const blocked = { ...options, listen: seed, seeds: [{ ...seed, port: 9 }] }
    const identity = await loadIdentity(ctx, blocked, SECOND_LOOPBACK)
    expect(identity.isCloneCheckPending).toBe(true)
    expect(await retryCloneCheck(ctx, blocked, identity, LOOPBACK)).toBe(true)
  })

  test.each([
    { knows: 'no other node', isPending: false },
    { knows: 'a member', isPending: true },
    { knows: 'another seed', isPending: true },
  ])('that was the seed and knows $knows waits: $isPending', async ({ knows, isPending }) => {
    const { ctx, options, state, seed } = await hostWithSeed()
    state.counters.moveTo(LOOPBACK, true)
    if (knows === 'a member')
      await state.members.write([announce(realSignerOf(3), { endpoint: { ...seed, port: 9 } })])
    if (knows === 'another seed') options.seeds.push({ address: THIRD_LOOPBACK, port: 9 })
    expect((await loadIdentity(ctx, options, SECOND_LOOPBACK)).isCloneCheckPending).toBe(isPending)
  })
})

describe('a host whose address changes before it gossips', () => {
  test.each([
    { peer: 'answers', reply: [ping(1)], mayStart: true },
    { peer: 'is silent', reply: [], mayStart: false },
  ])('starts if its seed $peer: $mayStart', async ({ reply, mayStart }) => {
    const { ctx, options } = await hostWithSeed([...reply])
    const identity = await loadIdentity(ctx, options, LOOPBACK)
    expect(identity.isCloneCheckPending).toBe(false)
    expect(await retryCloneCheck(ctx, options, identity, SECOND_LOOPBACK)).toBe(mayStart)
    expect(identity.isCloneCheckPending).toBe(!mayStart)
  })

  test('fails if it is a clone, even of the only seed and with a confirmation', async () => {
    const { ctx, options, state } = await hostWithSeed([{ kind: 'clone-query', node: SELF }])
    state.counters.moveTo(LOOPBACK, true)
    const identity = { ...(await loadIdentity(ctx, options, LOOPBACK)), isConfirmed: true }
    await expect(retryCloneCheck(ctx, options, identity, SECOND_LOOPBACK)).rejects.toMatchObject({
      code: 'NODE_CLONED',
    })
  })
})

test('a host without a saved address is checked only if it has gossiped before', async () => {
  const host = new LoneHost()
  const seeds = [await startPeer(1, [ping(1)])]
  const load = async () =>
    (await loadIdentity(host.ctx, { ...host.options, seeds }, LOOPBACK)).signer.node
  expect(await load()).toBe(SELF)
  ;(await host.openState()).counters.first(0)
  expect(await load()).not.toBe(SELF)
})

test('a removed host that is admitted again gets a new identity, and keeps that', async () => {
  const { ctx, options } = new LoneHost({ keys: [KEY], removed: [{ id: SELF }] })
  const { signer } = await loadIdentity(ctx, options, LOOPBACK)
  expect(signer.node).not.toBe(SELF)
  expect((await loadIdentity(ctx, options, LOOPBACK)).signer.node).toBe(signer.node)
})
