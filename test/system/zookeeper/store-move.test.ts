/** Moves the allocation store between a real ZooKeeper and the embedded store. */
import { expect, onTestFinished, test } from 'vitest'
import { parseZooKeeperUrl } from '../../../src/zookeeper/url.ts'
import { ZooKeeperEnsemble } from '../../../testbed/zookeeper.ts'
import { requireFeature } from '../../feature.ts'
import { RunningNodes } from '../../gossip/running-nodes.ts'
import { startGossipStore } from '../../overlay/store/gossip-stores.ts'

const SOON = { timeout: 30_000, interval: 50 }

test('moves to a node and back, and never shows the password', {
  timeout: 150_000,
}, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const [ensemble, nodes] = await Promise.all([ZooKeeperEnsemble.start(1), RunningNodes.open()])
  onTestFinished(async () => void (await Promise.all([ensemble.close(), nodes.close()])))
  const url = `zk://nav:hunter2@${ensemble.hosts}/navstar`
  const parsed = parseZooKeeperUrl(url)
  if (parsed.kind === 'problem') throw new Error(parsed.problem)
  const configured = { kind: 'zookeeper', ...parsed.place } as const
  const a = await startGossipStore(nodes, 'a', { configured })
  const b = await startGossipStore(nodes, 'b', { configured, seed: a })
  await expect.poll(() => a.store.status().nodes, SOON).toBe(2)
  await a.store.create('networks', '{}')
  await a.store.create('subnets/1/5', 'old')

  const shown: unknown[] = [await a.store.move({ node: b.gossip.self })]
  expect(await a.store.replace('subnets/1/5', 'new', 0)).toBeDefined()
  const refusal = await a.store
    .move({ zooKeeper: url.replace('hunter2', 'hunter2x') })
    .catch(String)
  expect(refusal).toContain('denied access')
  shown.push(refusal, await b.store.move({ zooKeeper: url }))
  // Only the URL changes, so the data must stay as it is.
  shown.push(await b.store.move({ zooKeeper: url.replace('127.0.0.1', 'localhost') }))

  // This node's configuration names neither ZooKeeper nor its password.
  const c = await startGossipStore(nodes, 'c', { seed: a })
  await expect.poll(() => c.store.status(), SOON).toMatchObject({ kind: 'zookeeper', nodes: 3 })
  expect((await c.store.read('subnets/1/5'))?.value).toBe('new')
  expect(await c.store.create('subnets/1/6', 'c')).toBeDefined()
  for (const { store, lines, storeLines } of [a, b, c])
    shown.push(store.status(), lines, storeLines)
  expect(JSON.stringify(shown)).not.toContain('hunter2')
})
