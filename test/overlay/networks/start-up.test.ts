/** Tests how far a starting node trusts its own copy of the networks, and the one in the store. */
import { describe, expect, test } from 'vitest'
import type { NetworkName } from '../../../src/model/network.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testDirectory } from '../../context.ts'
import { DCOS, documentOf } from '../cluster.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'
import { namesOf, networkOf, overwrite, start, startCurrent, trustWith } from './registry-node.ts'

describe('a restarted node', () => {
  const [DCOS_BRIDGE, WEB_BRIDGE] = ['dcos', 'web'] as [NetworkName, NetworkName]

  test.for([
    { when: 'the embedded store is down', isComplete: true },
    { when: 'ZooKeeper is down', mayBridge: false },
    { when: 'it has no copy', hasCopy: false, bridgesInUse: [] },
    { when: 'its copy lacks a network in use', bridgesInUse: [DCOS_BRIDGE, WEB_BRIDGE] },
    { when: 'the stored manifest is damaged', isReachable: true },
  ])('treats only a whole copy as complete in an outage: $when', async (given) => {
    const {
      isComplete = false,
      mayBridge = true,
      hasCopy = true,
      bridgesInUse = [DCOS_BRIDGE],
      isReachable = false,
    } = given
    const [tree, clock, stateDirectory] = [new MemoryTree(), new VirtualClock(), testDirectory()]
    if (hasCopy) await (await startCurrent(tree, { stateDirectory })).stop()
    overwrite(tree, 'scribble')
    const store = new MemoryStore(tree)
    store.isReachable = isReachable
    const { networks } = await start(tree, {
      clock,
      stateDirectory,
      store,
      bridgesInUse,
      mayBridgeOutage: () => mayBridge,
    })
    await clock.advance(0)
    expect([networks.table.snapshot.isComplete, networks.problems().length]).toEqual([
      isComplete,
      1,
    ])
  })

  test('gives up a lost network with containers only if that is removed by force', async () => {
    const { networks } = await start(new MemoryTree(), { bridgesInUse: [WEB_BRIDGE] })
    await expect.poll(() => networks.problems()).toMatchObject([{ code: 'NETWORK_LOST' }])
    for (const [name, isForced] of [
      ['web', false],
      ['other', true],
    ] as const)
      await expect(networks.remove(name, { isForced })).rejects.toMatchObject({
        code: 'NETWORK_UNKNOWN',
      })
    await networks.remove('web', { isForced: true })
    expect(networks.table.snapshot.isComplete).toBe(true)
  })
})

test.for([undefined, documentOf([DCOS]).text])(
  'a new node waits for its peers before it trusts an empty or untagged store (%#)',
  async (text) => {
    const [tree, clock, peers] = [
      new MemoryTree(),
      new VirtualClock(),
      Promise.withResolvers<void>(),
    ]
    if (text !== undefined) tree.create('networks', text)
    const trust = trustWith([1], { hasOverlayPeers: () => false })
    const node = await start(tree, { clock, trust, peersLoaded: peers.promise })
    await clock.advance(60_000)
    expect(namesOf(node)).toEqual([])
    peers.resolve()
    await clock.advance(60_000)
    expect(namesOf(node)).toContain('dcos')
  },
)

test('a node waits for its peers before it chooses between two networks of one name', async () => {
  const [tree, clock, stateDirectory] = [new MemoryTree(), new VirtualClock(), testDirectory()]
  await (await startCurrent(new MemoryTree(), { stateDirectory })).stop()
  tree.create('networks', documentOf([DCOS]).text)
  const peers = Promise.withResolvers<void>()
  await start(tree, { clock, stateDirectory, peersLoaded: peers.promise })
  await clock.advance(0)
  const versionBefore = tree.read('networks')?.version
  peers.resolve()
  await clock.advance(0)
  expect([versionBefore, tree.read('networks')?.version]).toEqual([0, 1])
})

test('a revision that no change could exceed is lowered when a manifest is adopted or reloaded', async () => {
  const revisions = { [DCOS.id]: { name: DCOS.name, revision: 2 ** 53 } }
  const [forged, empty, clock, stateDirectory] = [
    new MemoryTree(),
    new MemoryTree(),
    new VirtualClock(),
    testDirectory(),
  ]
  forged.create('networks', JSON.stringify({ ...JSON.parse(documentOf([DCOS]).text), revisions }))
  await (await startCurrent(forged, { stateDirectory })).stop()
  const trust = trustWith([1], { hasOverlayPeers: () => false })
  await start(empty, { clock, trust, stateDirectory })
  await start(forged, { clock, trust })
  await clock.advance(60_000)
  for (const tree of [forged, empty])
    expect(tree.read('networks')?.value).toContain(`"revision":${2 ** 48}`)
})

test('the untagged copy of a standalone node does not displace a manifest that the cluster adopted', async () => {
  const [tree, clock, stateDirectory] = [new MemoryTree(), new VirtualClock(), testDirectory()]
  await (await startCurrent(new MemoryTree(), { stateDirectory, configured: [] })).stop()
  tree.create('networks', documentOf([DCOS]).text)
  const trust = trustWith([1], { hasOverlayPeers: () => false })
  await start(tree, { clock, trust })
  await clock.advance(60_000)
  expect(networkOf(await startCurrent(tree, { trust, stateDirectory }), 'dcos')).toEqual(DCOS)
})
