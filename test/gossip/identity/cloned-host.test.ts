import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { LOOPBACK, SECOND_LOOPBACK, THIRD_LOOPBACK } from '../../loopback.ts'
import { waitFor } from '../../wait.ts'
import { fact, RunningNodes, recordsStoredBy, seedOf } from '../running-nodes.ts'

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

describe('a host whose address has changed', () => {
  test('gets a new identity if it is a clone, and both hosts report that', async () => {
    const original = await nodes.start('a')
    const witness = await nodes.start('b', { seeds: [seedOf(original)] })
    original.own.update([fact('name', 'original')], true)
    const { self } = original.gossip
    await waitFor(() => expect(recordsStoredBy(witness)).toEqual([`${self} name original`]))
    // The running node may rename a draft while it is copied.
    const filter = (path: string) => !path.endsWith('.draft')
    await cp(join(nodes.directory, 'a'), join(nodes.directory, 'copy'), { recursive: true, filter })
    const copy = await nodes.start('copy', { seeds: [seedOf(witness)] }, SECOND_LOOPBACK)
    expect(copy.gossip.self).not.toBe(self)
    expect(copy.gossip.note).toContain(`cloned from ${LOOPBACK}`)
    expect(original.gossip.note).toContain(`host ${SECOND_LOOPBACK} is a clone of this host`)
    copy.own.update([fact('name', 'copy')], true)
    const facts = [`${self} name original`, `${copy.gossip.self} name copy`].sort()
    for (const node of [original, witness, copy])
      await waitFor(() => expect(recordsStoredBy(node)).toEqual(facts))
    expect(original.lines.join('')).not.toContain('refuted a suspicion about this node')
    await copy.stop()
    const again = await nodes.start('copy', { seeds: [seedOf(witness)] }, THIRD_LOOPBACK)
    expect(again.gossip.self).toBe(copy.gossip.self)
  })

  test('gets a new identity if another clone starts at the same time', async () => {
    const witness = await nodes.start('b')
    const seeds = [seedOf(witness)]
    await (await nodes.start('a', { seeds })).stop()
    const copies = [SECOND_LOOPBACK, THIRD_LOOPBACK].map(async (address) => {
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
    await (await nodes.start('copy', standalone, SECOND_LOOPBACK)).stop()
    const original = await nodes.start('a')
    const copy = await nodes.start('copy', { seeds: [seedOf(original)] }, SECOND_LOOPBACK)
    expect(copy.gossip.self).not.toBe(original.gossip.self)
  })

  test('skips the clone check when it is its only seed', async () => {
    const before = await nodes.start('a')
    await before.stop()
    const listen = { address: SECOND_LOOPBACK, port: seedOf(before).port }
    const moved = await nodes.start('a', { listen, seeds: [listen] }, SECOND_LOOPBACK)
    expect(moved.gossip.self).toBe(before.gossip.self)
    expect(moved.gossip.note).toBeUndefined()
  })

  test('keeps its identity if no other host uses it, whether or not the cluster lists it', async () => {
    const witness = await nodes.start('b')
    const listen = seedOf(witness)
    const seeds = [listen]
    const before = await nodes.start('a', { seeds })
    await before.stop()
    const moved = await nodes.start('a', { seeds }, SECOND_LOOPBACK)
    expect(moved.gossip.self).toBe(before.gossip.self)
    await moved.stop()
    await witness.stop()
    const alone = await nodes.start('a', { seeds }, THIRD_LOOPBACK)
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
    await waitFor(() => expect(statesExceptWitness()).toEqual(['alive', 'alive']))
    await waitFor(() => expect(alone.gossip.note).toBeUndefined())
  })
})
