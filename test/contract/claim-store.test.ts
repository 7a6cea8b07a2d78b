import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished } from 'vitest'
import { SqliteStore } from '../../src/overlay/store/sqlite.ts'
import { type RunningNode, RunningNodes } from '../gossip/running-nodes.ts'
import { MemoryStore, MemoryTree } from '../overlay/memory-store.ts'
import { startGossipStore } from '../overlay/store/gossip-stores.ts'
import { tickClock } from '../tick-clock.ts'
import { claimStoreContract } from './claim-store-contract.ts'

claimStoreContract('the in-memory store', async () => {
  const tree = new MemoryTree()
  const stores = [new MemoryStore(tree), new MemoryStore(tree)] as const
  return { stores, close: async () => undefined }
})

claimStoreContract('the SQLite store', async () => {
  const directory = await mkdtemp(join(tmpdir(), 'nsv-claims-'))
  const options = { path: join(directory, 'state', 'claims.db'), clock: tickClock }
  const stores = [new SqliteStore(options), new SqliteStore(options)] as const
  const close = async () => {
    for (const store of stores) store.close()
    await rm(directory, { recursive: true })
  }
  return { stores, close }
})

for (const clients of ['its node and a peer', 'two peers']) {
  claimStoreContract(`the embedded store, used by ${clients}`, async () => {
    const nodes = await RunningNodes.open()
    onTestFinished(() => nodes.close())
    const start = async (name: string, seed?: RunningNode) => {
      const node = await startGossipStore(nodes, name, seed && { seed })
      await expect.poll(() => node.store.problems()).toEqual([])
      return node
    }
    const holder = await start('holder')
    const first = clients === 'two peers' ? await start('a', holder) : holder
    const stores = [first.store, (await start('b', holder)).store] as const
    return { stores, close: async () => undefined }
  })
}
