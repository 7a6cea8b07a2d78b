import { readFile, stat, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { ClusterJournal } from '../../../src/gossip/identity/cluster-journal.ts'
import { testContext } from '../../context.ts'
import { tickClock } from '../../tick-clock.ts'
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
