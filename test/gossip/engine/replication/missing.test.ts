import { describe, expect, test } from 'vitest'
import type { NodeId } from '../../../../src/model/node.ts'
import { PlumtreeFixture } from '../plumtree-fixture.ts'
import { Owner } from '../replication-fixture.ts'

/** Longer than both the grace period and the request timeout. */
const GRACE_MS = 200
const ANSWER_MS = 250

interface Wants {
  readonly to: string
  readonly nodes: readonly NodeId[]
}

/** Returns the requests sent since the last call, with their recipients. */
function wants({ harness }: PlumtreeFixture): Wants[] {
  return harness
    .take('want')
    .map(({ to, message }) => ({ to, nodes: message.entries.map(({ node }) => node) }))
}

/** A node to which a and b advertise versions of `subject`. */
function open(): { at: PlumtreeFixture; subject: NodeId; a: NodeId; b: NodeId } {
  const at = new PlumtreeFixture('a', 'b', 'subject')
  const [a, b, subject] = at.peers
  if (a === undefined || b === undefined || subject === undefined) throw new Error('peers')
  return { at, subject, a, b }
}

describe('a missing version', () => {
  test('is requested immediately when a delta reveals a gap', () => {
    const { at, subject, a } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    expect(wants(at)).toEqual([{ to: a, nodes: [subject] }])
    at.harness.call(() => at.missing.requestNow(subject, 6, a))
    expect(wants(at)).toEqual([])
    expect(at.missing.versionOf(subject)).toBe(6)
  })

  test('is requested from each source with growing timeouts, then abandoned', () => {
    const { at, subject, a, b } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    at.harness.call(() => at.missing.note(subject, 5, b))
    at.harness.call(() => at.missing.note(subject, 5, b))
    for (const [attempt, source] of [a, b, a, b, a, b].entries()) {
      expect(wants(at)).toEqual([{ to: source, nodes: [subject] }])
      expect(at.missing.size).toBe(1)
      at.harness.pass((attempt + 1) * ANSWER_MS - 1)
      expect(wants(at)).toEqual([])
      at.harness.pass(1)
    }
    expect(wants(at)).toEqual([])
    expect(at.missing.size).toBe(0)
  })

  test('is requested from the next source immediately after an invalid response', () => {
    const { at, subject, a, b } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    at.harness.call(() => at.missing.note(subject, 5, b))
    wants(at)
    at.harness.call(() => at.missing.settle(subject, b))
    expect(wants(at)).toEqual([])
    at.harness.call(() => at.missing.settle(subject, a))
    expect(wants(at)).toEqual([{ to: b, nodes: [subject] }])
  })

  test('is fetched chunk by chunk from one source, with a new timeout for each', () => {
    const { at, subject, a, b } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    wants(at)
    for (let part = 0; part < 5; part++) {
      at.harness.pass(ANSWER_MS - 50)
      at.harness.call(() => at.missing.requestNextChunk(subject, b))
      expect(wants(at)).toEqual([])
      at.harness.call(() => at.missing.requestNextChunk(subject, a))
      expect(wants(at)).toEqual([{ to: a, nodes: [subject] }])
    }
  })

  test('resets its timeout when a chunk arrives', () => {
    const { at, subject, a, b } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    at.harness.call(() => at.missing.note(subject, 5, b))
    at.harness.pass(ANSWER_MS + 2 * ANSWER_MS)
    expect(at.missing.isRequestedFrom(subject, a)).toBe(true)
    at.harness.call(() => at.missing.requestNextChunk(subject, a))
    wants(at)
    at.harness.pass(ANSWER_MS)
    expect(wants(at)).toEqual([{ to: b, nodes: [subject] }])
  })

  test('is requested for a few nodes at a time, and for the rest as responses arrive', () => {
    const names = Array.from({ length: 100 }, (_, number) => `many ${number}`)
    const at = new PlumtreeFixture('a', ...names)
    const [a, ...probeTargets] = at.peers
    if (a === undefined) throw new Error('peers')
    at.harness.call(() => {
      for (const subject of probeTargets) at.missing.note(subject, 5, a)
    })
    at.harness.pass(GRACE_MS)
    const asked = wants(at).flatMap(({ nodes }) => nodes)
    expect(asked).toHaveLength(32)
    const rest = new Set(asked)
    for (const subject of asked) {
      at.harness.ctx.membership.setStoredVersion(subject, 5)
      at.harness.call(() => at.missing.settle(subject))
      const batch = wants(at).flatMap(({ nodes }) => nodes)
      expect([0, 16]).toContain(batch.length)
      for (const node of batch) {
        expect(rest.has(node)).toBe(false)
        rest.add(node)
      }
    }
    expect(rest.size).toBe(64)
    at.harness.pass(60_000)
    expect(at.missing.size).toBe(0)
    for (const { nodes } of wants(at)) for (const node of nodes) rest.add(node)
    expect(rest).toEqual(new Set(probeTargets))
  })

  test('of a forgotten node is dropped and frees its request slot', () => {
    const { at, subject, a } = open()
    at.harness.call(() => at.missing.requestNow(subject, 5, a))
    wants(at)
    at.harness.call(() => at.missing.drop(subject))
    at.harness.pass(10_000)
    expect(wants(at)).toEqual([])
    expect(at.missing.size).toBe(0)
  })

  test('keeps only the most recent sources', () => {
    const names = Array.from({ length: 8 }, (_, number) => `source ${number}`)
    const at = new PlumtreeFixture('subject', ...names)
    const [subject, ...sources] = at.peers
    if (subject === undefined) throw new Error('peers')
    at.harness.call(() => {
      for (const source of sources) at.missing.note(subject, 5, source)
    })
    at.harness.pass(10_000)
    expect(new Set(wants(at).map(({ to }) => to))).toEqual(new Set(sources.slice(-4)))
  })

  test('starts over after an abandoned transfer', () => {
    const { at, subject, a } = open()
    const owner = new Owner('subject', { settings: { chunkBytes: 60 } })
    owner.publish({ k: 'one', l: 'two', m: 'three' })
    const [part] = owner.chunksFrom(0)
    if (part === undefined) throw new Error('no part')
    at.harness.call(() => at.missing.requestNow(subject, 3, a))
    at.harness.call(() => at.plumtree.onDelta(a, part))
    expect(at.harness.take('want').at(-1)?.message.entries).toEqual([
      { node: subject, storedVersion: part.through, isStaged: true },
    ])
    at.harness.pass(60_000)
    at.harness.take('want')
    at.harness.call(() => at.missing.requestNow(subject, 3, a))
    expect(at.harness.take('want')[0]?.message.entries).toEqual([
      { node: subject, storedVersion: 0, isStaged: false },
    ])
  })

  test('grafts the link on both sides only on the second miss', () => {
    const { at, subject, a } = open()
    at.links.setEager(a, false)
    at.harness.pass(10_000)
    const isGraft = (version: number) => {
      at.harness.call(() => at.missing.requestNow(subject, version, a))
      at.harness.ctx.membership.setStoredVersion(subject, version)
      at.harness.call(() => at.missing.settle(subject))
      return at.harness.take('want').map(({ message }) => message.isGraft)
    }
    expect(isGraft(1)).toEqual([false])
    expect(at.links.isEager(a)).toBe(false)
    at.harness.pass(1000)
    expect(isGraft(2)).toEqual([true])
    expect(at.links.isEager(a)).toBe(true)
    at.harness.pass(60_000)
    expect(isGraft(3)).toEqual([false])
  })
})
