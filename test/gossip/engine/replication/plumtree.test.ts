import { describe, expect, test } from 'vitest'
import type { DeltaMessage } from '../../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import { announce, signerOf } from '../nodes.ts'
import { PlumtreeFixture } from '../plumtree-fixture.ts'
import { Owner, summarizeReplica } from '../replication-fixture.ts'

const settings = { chunkBytes: 400 }

/** A node with links to a, b and the owner of the records. */
function open(): { at: PlumtreeFixture; owner: Owner; a: NodeId; b: NodeId } {
  const at = new PlumtreeFixture('a', 'b', 'owner')
  const [a, b] = at.peers
  if (a === undefined || b === undefined) throw new Error('peers')
  return { at, owner: new Owner('owner', { settings }).publish({ k: '1' }), a, b }
}

function receive(at: PlumtreeFixture, from: NodeId, delta: DeltaMessage): void {
  at.harness.call(() => at.plumtree.onDelta(from, delta))
}

/** Returns the messages sent since the last call, with their recipients. */
function sentBy({ harness }: PlumtreeFixture): string[] {
  harness.pass(20)
  return harness.sent.splice(0).map(({ to, message }) => `${message.kind} ${to}`)
}

describe('Plumtree', () => {
  test('floods membership messages over all links except the source', () => {
    const { at, owner, a, b } = open()
    at.links.setEager(b, false)
    const signedMessage = announce(signerOf('new'))
    at.harness.call(() => at.harness.modules.broadcaster.flood(signedMessage, a))
    expect(sentBy(at).sort()).toEqual([`alive ${b}`, `alive ${owner.node}`].sort())
  })

  test('forwards a delta over eager links and advertises it to lazy successors', () => {
    const { at, owner, a, b } = open()
    const [successor = a] = [...at.rings.successors].filter((peer) => peer === a || peer === b)
    const other = successor === a ? b : a
    at.links.setEager(successor, false)
    receive(at, owner.node, owner.deltaFrom(0))
    expect(sentBy(at)).toEqual([`delta ${other}`])
    const { version } = owner.localRecords
    expect(at.links.takeHave(successor)).toEqual([
      { kind: 'have', entries: [{ node: owner.node, version }] },
    ])
  })

  test('increases the age of a forwarded delta', () => {
    const { at, owner } = open()
    receive(at, owner.node, { ...owner.deltaFrom(0), ageMs: 100 })
    for (const { message } of at.harness.take('delta')) expect(message.ageMs).toBeGreaterThan(100)
    expect(at.harness.takeEvents()).toContainEqual({
      kind: 'delta-applied',
      node: owner.node,
      ageMs: 100,
      isFull: true,
    })
  })

  test('caps the age at the maximum of its field', () => {
    const { at, owner } = open()
    receive(at, owner.node, { ...owner.deltaFrom(0), ageMs: 2 ** 32 - 1 })
    const ages = at.harness.take('delta').map(({ message }) => message.ageMs)
    expect(new Set(ages)).toEqual(new Set([2 ** 32 - 1]))
  })

  test('forwards an incremental delta after receiving a full set', () => {
    const { at, owner, a } = open()
    owner.publish({ l: '1' })
    receive(at, owner.node, owner.deltaFrom(0))
    const storedVersion = owner.localRecords.version
    owner.publish({ k: '2' })
    at.harness.take('delta')
    receive(at, a, owner.deltaFrom(0))
    const passed = at.harness.take('delta').map(({ message }) => message)
    expect(passed.length).toBeGreaterThan(0)
    for (const { from, records } of passed) {
      expect(from).toBe(storedVersion)
      expect(records.map(({ key }) => key)).toEqual(['k'])
    }
  })

  test('forwards a full set if its replica was below the tombstone horizon', () => {
    const { at, owner, a } = open()
    receive(at, owner.node, owner.deltaFrom(0))
    const storedVersion = owner.localRecords.version
    owner.harness.call(() => owner.localRecords.jumpAbove(100))
    owner.publish({ l: '3' })
    at.harness.take('delta')
    receive(at, a, owner.deltaFrom(storedVersion))
    const passed = at.harness.take('delta').map(({ message }) => message.from)
    expect(new Set(passed)).toEqual(new Set([0]))
  })

  test('advertises a set that exceeds one chunk instead of pushing it', () => {
    const { at, owner, a, b } = open()
    for (let key = 0; key < 40; key++) owner.publish({ [`key ${key}`]: 'x'.repeat(40) })
    for (const part of owner.chunksFrom(0)) receive(at, owner.node, part)
    expect(summarizeReplica(at.replicas, owner.node)).toEqual(
      summarizeReplica(owner.replicas, owner.node),
    )
    expect(sentBy(at).sort()).toEqual([`have ${a}`, `have ${b}`].sort())
    expect(sentBy(at)).toEqual([])
  })

  test('responds to a duplicate with prune and makes the link lazy', () => {
    const { at, owner, a } = open()
    receive(at, owner.node, owner.deltaFrom(0))
    sentBy(at)
    receive(at, a, owner.deltaFrom(0))
    expect(sentBy(at)).toEqual([`prune ${a}`])
    expect(at.links.isEager(a)).toBe(false)
    expect(at.links.isEager(owner.node)).toBe(true)
  })

  test('does not prune a link that recently delivered a new delta, but does later', () => {
    const { at, owner, a } = open()
    receive(at, a, owner.deltaFrom(0))
    sentBy(at)
    receive(at, a, owner.deltaFrom(0))
    expect(sentBy(at)).toEqual([])
    expect(at.links.isEager(a)).toBe(true)
    at.harness.pass(10_000)
    receive(at, a, owner.deltaFrom(0))
    expect(sentBy(at)).toEqual([`prune ${a}`])
  })

  test('does not prune a peer that responds to a request', () => {
    const { at, owner, a } = open()
    at.harness.call(() => at.missing.requestNow(owner.node, 1, a))
    receive(at, owner.node, owner.deltaFrom(0))
    at.harness.call(() => at.missing.requestNow(owner.node, 9, a))
    sentBy(at)
    receive(at, a, owner.deltaFrom(0))
    expect(sentBy(at)).toEqual([])
  })

  test('makes a link lazy on prune and eager on graft', () => {
    const { at, owner, a } = open()
    receive(at, owner.node, owner.deltaFrom(0))
    at.harness.call(() => at.plumtree.onPrune(a))
    expect(at.links.isEager(a)).toBe(false)
    const entries = [{ node: owner.node, storedVersion: 0, isStaged: false }]
    at.harness.call(() => at.plumtree.onWant(a, { kind: 'want', isGraft: false, entries }))
    expect(at.links.isEager(a)).toBe(false)
    at.harness.call(() => at.plumtree.onWant(a, { kind: 'want', isGraft: true, entries }))
    expect(at.links.isEager(a)).toBe(true)
  })

  test.each([
    { value: 'x', channel: 'datagram' },
    { value: 'x'.repeat(1280), channel: 'stream' },
  ] as const)(
    'responds to a want over the $channel, depending on the size',
    ({ value, channel }) => {
      const { at, a } = open()
      const owner = new Owner('owner').publish({ k: value })
      receive(at, owner.node, owner.deltaFrom(0))
      at.harness.sent.splice(0)
      const entries = [{ node: owner.node, storedVersion: 0, isStaged: false }]
      at.harness.call(() => at.plumtree.onWant(a, { kind: 'want', isGraft: false, entries }))
      expect(at.harness.take('delta')).toMatchObject([{ to: a, channel }])
      const storedVersion = [
        { node: owner.node, storedVersion: owner.localRecords.version, isStaged: false },
      ]
      at.harness.call(() =>
        at.plumtree.onWant(a, { kind: 'want', isGraft: false, entries: storedVersion }),
      )
      expect(at.harness.take('delta')).toEqual([])
    },
  )

  test('requests the gap before a delta that cannot be applied', () => {
    const { at, owner, a } = open()
    const storedVersion = owner.localRecords.version
    owner.publish({ k: '2' })
    receive(at, a, owner.deltaFrom(storedVersion))
    expect(sentBy(at)).toEqual([`want ${a}`])
    receive(at, a, owner.deltaFrom(0))
    expect(summarizeReplica(at.replicas, owner.node)).toEqual(
      summarizeReplica(owner.replicas, owner.node),
    )
    expect(at.missing.size).toBe(0)
  })

  test('requests an advertised version only if it is missing', () => {
    const { at, owner, a } = open()
    const { version } = owner.localRecords
    const have = { kind: 'have', entries: [{ node: owner.node, version }] } as const
    at.harness.call(() => at.plumtree.onHave(a, have))
    at.harness.pass(300)
    expect(sentBy(at)).toEqual([`want ${a}`])
    receive(at, a, owner.deltaFrom(0))
    sentBy(at)
    at.harness.call(() => at.plumtree.onHave(a, have))
    at.harness.pass(1000)
    expect(sentBy(at)).toEqual([])
  })

  test('does not request records of unknown nodes', () => {
    const { at, a } = open()
    const { node } = signerOf('unknown')
    const entries = [{ node, version: 4 }]
    at.harness.call(() => at.plumtree.onHave(a, { kind: 'have', entries }))
    expect(at.missing.size).toBe(0)
  })

  test('does not advertise a version to the peer that sent it', () => {
    const { at, owner, a, b } = open()
    const [successor = a] = [...at.rings.successors].filter((peer) => peer === a || peer === b)
    at.links.setEager(successor, false)
    receive(at, owner.node, owner.deltaFrom(0))
    const entries = [{ node: owner.node, version: owner.localRecords.version }]
    at.harness.call(() => at.plumtree.onHave(successor, { kind: 'have', entries }))
    expect(at.links.takeHave(successor)).toEqual([])
  })

  test('reports why it rejects a delta and tries the next source', () => {
    const { at, owner, a, b } = open()
    const { node } = owner
    at.harness.call(() => at.missing.requestNow(node, 9, a))
    at.harness.call(() => at.missing.note(node, 9, b))
    at.harness.sent.splice(0)
    const delta = owner.deltaFrom(0)
    receive(at, a, { ...delta, records: [] })
    expect(at.harness.takeEvents()).toEqual([
      { kind: 'rejected', from: a, reason: 'wrong-digest', message: 'delta' },
    ])
    expect(sentBy(at)).toEqual([`want ${b}`])
  })

  describe('with this node’s own records', () => {
    /** The records that another run or a clone of this node published. */
    const twin = (version: number) =>
      new Owner('self', { firstVersion: version }).publish({ k: '1' })

    test('continues above an unknown version with its own signature', () => {
      const { at, a } = open()
      receive(at, a, twin(70).deltaFrom(0))
      expect(at.ownAhead).toEqual([70])
      expect([...at.replicas.live()]).toEqual([])
    })

    test('rejects a digest that it did not sign', () => {
      const { at, a } = open()
      const delta = twin(70).deltaFrom(0)
      receive(at, a, { ...delta, signedDigest: { ...delta.signedDigest, version: 2 ** 53 - 1 } })
      expect(at.ownAhead).toEqual([])
    })

    test('requests an advertised version instead of trusting it', () => {
      const { at, a } = open()
      const { self } = at.harness.ctx
      const entries = [{ node: self, version: 2 ** 53 - 1 }]
      at.harness.call(() => at.plumtree.onHave(a, { kind: 'have', entries }))
      at.harness.pass(300)
      expect(at.ownAhead).toEqual([])
      expect(sentBy(at)).toEqual([`want ${a}`])
      receive(at, a, twin(70).deltaFrom(0))
      expect(at.ownAhead).toEqual([70])
      expect(at.missing.size).toBe(0)
    })

    test('adopts records of a previous run until it has published', () => {
      const { at, a } = open()
      at.isSilent = true
      receive(at, a, twin(70).deltaFrom(0))
      expect(at.ownAhead).toEqual([])
      expect(at.previousRunCalls).toBe(1)
      expect([...at.replicas.live()].map(({ key }) => key)).toEqual(['k'])
    })
  })
})

describe('a node that joins a large cluster', () => {
  /** Returns a node that has requested the owner's records and lacks those of `lacking` others. */
  function openJoining(lacking: number): ReturnType<typeof open> {
    const opened = open()
    const { at, owner, a } = opened
    const { missing } = at.harness.modules
    at.harness.call(() => {
      missing.requestNow(owner.node, owner.localRecords.version, a)
      for (let index = 0; index < lacking; index++) missing.note(signerOf(`n${index}`).node, 1, a)
    })
    sentBy(at)
    return opened
  }

  test.each([
    { lacking: 10, forwarded: ['alive', 'delta'] },
    { lacking: 100, forwarded: [] },
  ])('forwards $forwarded while it lacks $lacking nodes', ({ lacking, forwarded }) => {
    const { at, owner, a } = openJoining(lacking)
    receive(at, a, owner.deltaFrom(0))
    at.harness.call(() => at.harness.modules.updates.onAlive(a, announce(signerOf('n0'))))
    const kinds = new Set(sentBy(at).map((line) => line.split(' ')[0]))
    expect([...kinds].sort()).toEqual(forwarded)
  })
})
