import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { type Ip, parseIp } from '../../../src/model/ip.ts'
import { fact, LOOPBACK, RunningNodes, recordsStoredBy, seedOf } from '../running-nodes.ts'

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

const SOON = { timeout: 50_000, interval: 10 }

describe('a host whose address has changed', () => {
  const [OTHER, THIRD] = [parseIp('127.0.0.2') as Ip, parseIp('127.0.0.3') as Ip]

  test('gets a new identity if it is a clone, and both hosts report that', async () => {
    const original = await nodes.start('a')
    const witness = await nodes.start('b', { seeds: [seedOf(original)] })
    original.own.update([fact('name', 'original')], true)
    const { self } = original.gossip
    await vi.waitFor(
      () => expect(recordsStoredBy(witness)).toEqual([`${self} name original`]),
      SOON,
    )
    // The running node may rename a draft while it is copied.
    const filter = (path: string) => !path.endsWith('.draft')
    await cp(join(nodes.directory, 'a'), join(nodes.directory, 'copy'), { recursive: true, filter })
    const copy = await nodes.start('copy', { seeds: [seedOf(witness)] }, OTHER)
    expect(copy.gossip.self).not.toBe(self)
    expect(copy.gossip.note).toContain(`cloned from ${LOOPBACK}`)
    expect(original.gossip.note).toContain(`host ${OTHER} is a clone of this host`)
    copy.own.update([fact('name', 'copy')], true)
    const facts = [`${self} name original`, `${copy.gossip.self} name copy`].sort()
    for (const node of [original, witness, copy])
      await vi.waitFor(() => expect(recordsStoredBy(node)).toEqual(facts), SOON)
    expect(original.lines.join('')).not.toContain('refuted a suspicion about this node')
    await copy.stop()
    const again = await nodes.start('copy', { seeds: [seedOf(witness)] }, THIRD)
    expect(again.gossip.self).toBe(copy.gossip.self)
  })

  test('gets a new identity if another clone starts at the same time', async () => {
    const witness = await nodes.start('b')
    const seeds = [seedOf(witness)]
    await (await nodes.start('a', { seeds })).stop()
    const copies = [OTHER, THIRD].map(async (address) => {
      await cp(join(nodes.directory, 'a'), join(nodes.directory, address), { recursive: true })
      return nodes.start(address, { seeds }, address)
    })
    const [one, other] = await Promise.all(copies)
    expect(one?.gossip.self).not.toBe(other?.gossip.self)
  })

  test('gets a new identity when it joins, if it is a clone that first ran standalone', async () => {
    const standalone = { clusterId: undefined, keyFile: undefined } as never
    await (await nodes.start('a', standalone)).stop()
    await cp(join(nodes.directory, 'a'), join(nodes.directory, 'copy'), { recursive: true })
    await (await nodes.start('copy', standalone, OTHER)).stop()
    const original = await nodes.start('a')
    const copy = await nodes.start('copy', { seeds: [seedOf(original)] }, OTHER)
    expect(copy.gossip.self).not.toBe(original.gossip.self)
  })

  test('skips the clone check when it is its only seed', async () => {
    const before = await nodes.start('a')
    await before.stop()
    const listen = { address: OTHER, port: seedOf(before).port }
    const moved = await nodes.start('a', { listen, seeds: [listen] }, OTHER)
    expect(moved.gossip.self).toBe(before.gossip.self)
    expect(moved.gossip.note).toBeUndefined()
  })

  test('keeps its identity if no other host uses it, whether or not the cluster lists it', async () => {
    const witness = await nodes.start('b')
    const listen = seedOf(witness)
    const seeds = [listen]
    const before = await nodes.start('a', { seeds })
    await before.stop()
    const moved = await nodes.start('a', { seeds }, OTHER)
    expect(moved.gossip.self).toBe(before.gossip.self)
    await moved.stop()
    await witness.stop()
    const alone = await nodes.start('a', { seeds }, THIRD)
    expect(alone.gossip.self).toBe(before.gossip.self)
    expect(alone.gossip.note).toContain('waiting for a reachable peer')
    await alone.gossip.whenJoinSettled
    expect(alone.gossip.records.snapshot.isComplete).toBe(false)
    const late = await nodes.start('c', { listen })
    // The stopped witness is listed too if `a` had saved it before stopping, which depends on timing.
    const statesExceptWitness = () =>
      [...late.gossip.members.snapshot.rows].flatMap(([id, { state }]) =>
        id === witness.gossip.self ? [] : [state],
      )
    await vi.waitFor(() => expect(statesExceptWitness()).toEqual(['alive', 'alive']), SOON)
    await vi.waitFor(() => expect(alone.gossip.note).toBeUndefined(), SOON)
  })
})
