import { readFile, stat, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import type { SavedMember } from '../../../src/gossip/engine/saved-state.ts'
import { ClusterJournal } from '../../../src/gossip/identity/cluster-journal.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { tickClock } from '../../tick-clock.ts'
import { announce, nodeOf, signerOf, suspect } from '../engine/nodes.ts'
import { ownerOf } from '../engine/replication-fixture.ts'
import { fact, RunningNodes, recordsStoredBy, seedOf } from '../running-nodes.ts'

let nodes: RunningNodes
let path: string

beforeEach(async () => {
  nodes = await RunningNodes.open()
  path = join(nodes.directory, 'a', 'cluster.journal')
})
afterEach(() => nodes.close())

/** Runs two nodes that publish one record each, stops them, and returns the records. */
async function runPair(): Promise<string[]> {
  const a = await nodes.start('a')
  const b = await nodes.start('b', { seeds: [seedOf(a)] })
  a.own.update([fact('x', '1')], true)
  b.own.update([fact('y', '2')], true)
  await expect.poll(() => recordsStoredBy(a)).toHaveLength(2)
  await Promise.all([a.stop(), b.stop()])
  return recordsStoredBy(a)
}

async function read(clusterId = 'blue') {
  const ctx = testContext(tickClock)
  const journal = new ClusterJournal(ctx, join(nodes.directory, 'a'), clusterId)
  const entries = [...(await journal.read())]
  return { entries, wasComplete: journal.wasComplete, losses: ctx.state.losses() }
}

describe('the cluster journal', () => {
  test('restores all records, which stay incomplete while the peers are down', async () => {
    const records = await runPair()
    const a = await nodes.start('a')
    await a.gossip.whenJoinSettled
    expect(recordsStoredBy(a)).toEqual(records)
    expect(a.gossip.records.snapshot.isComplete).toBe(false)
  })

  test('yields the frames before any damage, and reports the loss', async () => {
    await runPair()
    const { entries, wasComplete } = await read()
    expect(wasComplete).toBe(true)
    const bytes = await readFile(path)
    const torn = bytes.subarray(0, -1)
    for (const content of ['', 'garbage', Buffer.alloc(bytes.length), torn]) {
      await writeFile(path, content)
      const damaged = await read()
      expect(damaged).toMatchObject({ wasComplete: false, losses: [{ code: 'STATE_FILE_LOST' }] })
      expect(damaged.entries).toEqual(content === torn ? entries.slice(0, -1) : [])
    }
  })

  test('is ignored if it is from another cluster or older than the retention period', async () => {
    await runPair()
    expect((await read('red')).entries).toEqual([])
    await utimes(path, 1, 1)
    expect((await read()).entries).toEqual([])
  })

  test('is rewritten once most of it is obsolete', async () => {
    const a = await nodes.start('a')
    const sizeBytes = async () => (await stat(path)).size
    for (const letter of 'abcde') {
      a.own.update([fact('x', letter.repeat(600_000))], true)
      await expect.poll(() => readFile(path, 'latin1')).toContain(letter.repeat(100))
    }
    await a.stop()
    expect(await sizeBytes()).toBeLessThan(2_000_000)
    const restarted = await nodes.start('a')
    await expect.poll(() => recordsStoredBy(restarted)[0]?.at(-1)).toBe('e')
  })
})

describe('a saved member', () => {
  const MEMBER: SavedMember = {
    node: nodeOf('owner'),
    messages: [
      announce(signerOf('owner')),
      suspect(signerOf('a'), nodeOf('owner')),
      // The copy has a plain Uint8Array in place of each Buffer, as a decoded message has.
      structuredClone(ownerOf({ x: 'value' }).deltaFrom(0)),
    ],
    isDead: true,
    removedIncarnation: 0,
    evictedIncarnation: 1,
  }

  const WITHOUT_RECORDS = { ...MEMBER, messages: MEMBER.messages.slice(0, -1) }

  /** Saves the member in a complete journal, and keeps the journal open. */
  async function save() {
    const clock = new VirtualClock()
    const ctx = testContext(clock)
    const open = () => new ClusterJournal(ctx, ctx.stateDirectory, 'blue')
    const load = async () => {
      const reader = open()
      return { entries: [...(await reader.read())], wasComplete: reader.wasComplete }
    }
    const journal = open()
    const engine = {
      savedNodes: () => [MEMBER.node],
      exportNode: (_node: string, savedVersion: number): SavedMember =>
        savedVersion === 0 ? MEMBER : WITHOUT_RECORDS,
      member: () => undefined,
    }
    journal.markComplete()
    journal.startSaving(engine, [])
    // The journal pauses after each write.
    await expect.poll(() => clock.sleeperCount).toBe(1)
    return { ctx, clock, journal, engine, load, file: join(ctx.stateDirectory, 'cluster.journal') }
  }

  test('is restored with its suspicion and its records for 24 hours', async () => {
    const { clock, load, file } = await save()
    const dayAgoSeconds = clock.wallMs() / 1000 - 86_400
    await utimes(file, dayAgoSeconds, dayAgoSeconds)
    expect(await load()).toEqual({ entries: [MEMBER], wasComplete: true })
    clock.leap(1)
    expect(await load()).toEqual({ entries: [], wasComplete: false })
  })

  test('does not expire while the daemon runs', async () => {
    const { clock, load, file } = await save()
    await utimes(file, 1, 1)
    await clock.advance(6 * 3_600_000 + 100)
    await expect.poll(load).toEqual({ entries: [MEMBER], wasComplete: true })
  })

  test('is not restored if a byte has changed', async () => {
    const { load, file } = await save()
    await writeFile(file, (await readFile(file, 'latin1')).replace('value', 'valve'), 'latin1')
    expect(await load()).toEqual({ entries: [], wasComplete: false })
  })

  test('is saved again if the file was truncated', async () => {
    const { ctx, load, file } = await save()
    await writeFile(file, '')
    await ctx.scope.close()
    expect(await load()).toEqual({ entries: [MEMBER], wasComplete: true })
  })

  test('is followed by each change, with all its records only after a removal', async () => {
    const { clock, journal, engine, load } = await save()
    const { exportNode } = engine
    const removed = { ...MEMBER, messages: [], removedIncarnation: 1 }
    for (const entry of [WITHOUT_RECORDS, removed, MEMBER]) {
      engine.exportNode = entry === removed ? () => removed : exportNode
      journal.markChanged(MEMBER.node)
      await clock.advance(100)
      await expect.poll(() => clock.sleeperCount).toBe(1)
      expect((await load()).entries.at(-1)).toEqual(entry)
    }
  })
})
