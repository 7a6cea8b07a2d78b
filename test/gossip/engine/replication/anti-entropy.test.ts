import { describe, expect, test } from 'vitest'
import type { AntiEntropy } from '../../../../src/gossip/engine/replication/anti-entropy.ts'
import type { Message, MessageKind } from '../../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import type { EngineHarness } from '../harness.ts'
import { overrideGetter } from '../harness.ts'
import { announce, nodeOf, signerOf, suspect } from '../nodes.ts'
import { PlumtreeFixture } from '../plumtree-fixture.ts'

/** One of the two nodes in an anti-entropy round. */
class Side {
  readonly #at: PlumtreeFixture
  readonly antiEntropy: AntiEntropy
  readonly peer: NodeId
  readonly got: Message[] = []
  ends = 0
  /** The nodes that this side has evicted and forgotten. */
  readonly evicted: Set<NodeId> = new Set()

  constructor(names: readonly string[]) {
    this.#at = new PlumtreeFixture('peer', ...names)
    this.peer = nodeOf('peer')
    const { antiEntropy, joining, evictions } = this.harness.modules
    this.antiEntropy = antiEntropy
    joining.onSynced = () => this.ends++
    evictions.notifyStalePeer = (_, node) => this.evicted.has(node)
  }

  get harness(): EngineHarness {
    return this.#at.harness
  }

  get missing(): PlumtreeFixture['missing'] {
    return this.#at.missing
  }

  receive(message: Message): void {
    this.got.push(message)
    this.harness.call(() => {
      if (message.kind === 'sync-open') this.antiEntropy.onOpen(this.peer, message)
      if (message.kind === 'sync-ranges') this.antiEntropy.onRanges(this.peer, message)
      if (message.kind === 'sync-rows') this.antiEntropy.onRows(this.peer, message)
      if (message.kind === 'sync-end') this.harness.modules.joining.onSynced()
    })
  }

  gotOf<K extends MessageKind>(kind: K): Extract<Message, { kind: K }>[] {
    return this.got.filter(
      (message): message is Extract<Message, { kind: K }> => message.kind === kind,
    )
  }
}

const NAMES = Array.from({ length: 400 }, (_, number) => `n${number}`)

/** Runs a round that the first side starts. Both fixtures are named `self`, which is harmless. */
function compare(opener: Side, other: Side): void {
  opener.harness.pass(1000)
  opener.harness.call(() => opener.antiEntropy.open(opener.peer))
  for (let turn = 0; turn < 20; turn++) {
    for (const [from, to] of [
      [opener, other],
      [other, opener],
    ] as const) {
      from.harness.pass(5)
      for (const { message } of from.harness.sent.splice(0)) to.receive(message)
    }
  }
}

function pairOf(change: (left: Side, right: Side) => void): { left: Side; right: Side } {
  const [left, right] = [new Side(NAMES), new Side(NAMES)]
  change(left, right)
  compare(left, right)
  return { left, right }
}

describe('anti-entropy', () => {
  test('ends immediately between nodes with equal state', () => {
    const { left, right } = pairOf(() => undefined)
    expect(right.got.map(({ kind }) => kind)).toEqual(['sync-open'])
    expect(left.got.map(({ kind }) => kind)).toEqual(['sync-end'])
    expect(left.ends).toBe(1)
    expect(right.ends).toBe(0)
  })

  test('compares only the ranges that differ', () => {
    const { left, right } = pairOf(({ harness }) => {
      harness.ctx.membership.setStoredVersion(nodeOf('n7'), 5)
    })
    expect(left.gotOf('sync-ranges').map(({ ranges }) => ranges.length)).toEqual([1])
    const [rows] = right.gotOf('sync-rows')
    expect(rows?.ranges).toEqual([Number.parseInt(nodeOf('n7').slice(0, 2), 16)])
    expect(rows?.rows.length).toBeLessThan(10)
    expect(rows?.rows).toContainEqual({
      node: nodeOf('n7'),
      incarnation: 1,
      isSuspected: false,
      storedVersion: 5,
    })
    expect(right.missing.versionOf(nodeOf('n7'))).toBe(5)
    expect(left.ends).toBe(1)
  })

  test('sends the messages that the peer is missing and requests those missing locally', () => {
    const { left, right } = pairOf((one, other) => {
      one.harness.ctx.membership.announce(announce(signerOf('only left')))
      other.harness.ctx.membership.announce(announce(signerOf('only right')))
      other.harness.ctx.membership.announce(announce(signerOf('n1'), { incarnation: 2 }))
      other.harness.ctx.membership.suspect(suspect(signerOf('n3'), nodeOf('n2')), 0)
    })
    const announced = left.gotOf('alive').map(({ node }) => node)
    expect(new Set(announced)).toEqual(new Set([nodeOf('only right'), nodeOf('n1')]))
    expect(left.gotOf('suspect').map(({ subject }) => subject)).toEqual([nodeOf('n2')])
    expect(left.gotOf('want-members').flatMap(({ nodes }) => nodes)).toEqual([nodeOf('only left')])
    expect(right.got.map(({ kind }) => kind)).toEqual(['sync-open', 'sync-rows'])
  })

  test('sends an eviction instead of requesting an evicted node', () => {
    const { left, right } = pairOf((one, other) => {
      one.harness.ctx.membership.announce(announce(signerOf('evicted')))
      other.evicted.add(nodeOf('evicted'))
    })
    expect(left.gotOf('want-members')).toEqual([])
    expect(right.missing.versionOf(nodeOf('evicted'))).toBeUndefined()
    expect(left.ends).toBe(1)
  })

  test('compares a large difference in batches and ends once', () => {
    const left = new Side(NAMES.slice(0, 1))
    const right = new Side(NAMES)
    left.harness.call(() => left.antiEntropy.open(left.peer))
    right.receive({ kind: 'sync-open', digests: left.harness.ctx.membership.digests.ranges })
    for (const { message } of right.harness.sent.splice(0)) left.receive(message)
    const [rows] = left.harness.take('sync-rows')
    if (rows === undefined) throw new Error('no rows')
    right.receive(rows.message)
    const first = right.harness.take('alive').length
    expect(first).toBeGreaterThan(0)
    expect(first).toBeLessThanOrEqual(256)
    expect(right.harness.take('sync-end')).toHaveLength(0)
    right.harness.pass(100)
    expect(first + right.harness.take('alive').length).toBe(NAMES.length - 1)
    expect(right.harness.take('sync-end')).toHaveLength(1)
  })

  test('limits the number of concurrent comparisons', () => {
    const side = new Side(NAMES)
    const rows: Message = {
      kind: 'sync-rows',
      ranges: Array.from({ length: 256 }, (_, r) => r),
      rows: [],
    }
    for (let round = 0; round < 3; round++) {
      for (let count = 0; count < 20; count++) side.receive(rows)
      side.harness.pass(100)
      expect(side.harness.take('sync-end')).toHaveLength(8)
    }
  })

  test('sends everything over the stream', () => {
    const side = new Side(NAMES)
    side.harness.call(() => side.antiEntropy.open(side.peer))
    side.receive({ kind: 'sync-open', digests: [] })
    expect(side.harness.sent.length).toBeGreaterThan(1)
    expect(new Set(side.harness.sent.map(({ channel }) => channel))).toEqual(new Set(['stream']))
  })

  describe('starts a round', () => {
    const other = { high: 1, low: 1 }
    const opened = (side: Side) => side.harness.take('sync-open').length
    const receive = (side: Side, digest = other) =>
      side.harness.call(() => side.antiEntropy.onDigest(side.peer, digest))

    test('when a digest differs for longer than a broadcast takes', () => {
      const side = new Side([])
      receive(side)
      side.harness.pass(999)
      receive(side)
      expect(opened(side)).toBe(0)
      side.harness.pass(1)
      receive(side)
      expect(opened(side)).toBe(1)
    })

    test('only if the digests did not match in between', () => {
      const side = new Side([])
      receive(side)
      side.harness.pass(400)
      receive(side, side.harness.ctx.membership.digests.root)
      side.harness.pass(400)
      receive(side)
      expect(opened(side)).toBe(0)
    })

    test('again only after the interval', () => {
      const side = new Side([])
      const times: number[] = []
      for (let ms = 0; ms < 30_000; ms += 100) {
        side.harness.pass(100)
        receive(side)
        if (opened(side) > 0) times.push(side.harness.nowMs)
      }
      expect(times.length).toBeGreaterThan(3)
      for (const [index, atMs] of times.entries()) {
        const sinceMs = atMs - (times[index - 1] ?? Number.NEGATIVE_INFINITY)
        expect(sinceMs).toBeGreaterThanOrEqual(2500 * 0.75)
      }
    })

    test('never with an unknown node, or twice in quick succession', () => {
      const side = new Side([])
      side.harness.call(() => side.antiEntropy.open(nodeOf('unknown')))
      expect(opened(side)).toBe(0)
      side.harness.call(() => side.antiEntropy.open(side.peer))
      side.harness.pass(100)
      side.harness.call(() => side.antiEntropy.open(side.peer))
      expect(opened(side)).toBe(1)
      side.harness.pass(100)
      side.harness.call(() => side.antiEntropy.open(side.peer))
      expect(opened(side)).toBe(1)
    })
  })
})

test('a node marks its state as partial until it has joined', () => {
  const side = new Side([])
  const compareRows = () => {
    side.receive({ kind: 'sync-rows', ranges: [], rows: [] })
    return side.harness.take('sync-end').map(({ message }) => message.isPartial)
  }
  expect(compareRows()).toEqual([true])
  overrideGetter(side.harness.modules.joining, 'isComplete', () => true)
  for (let round = 0; round < 20; round++) expect(compareRows()).toEqual([undefined])
})
