import { afterAll } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { ZooKeeperStore } from '../../../src/overlay/store/zookeeper.ts'
import { parseZooKeeperUrl } from '../../../src/zookeeper/url.ts'
import { ZooKeeperEnsemble } from '../../../testbed/zookeeper.ts'
import { claimStoreContract } from '../../contract/claim-store-contract.ts'
import { requireFeature } from '../../feature.ts'

let started: Promise<ZooKeeperEnsemble> | undefined
let roots = 0

afterAll(async () => (await started)?.close())

claimStoreContract('the ZooKeeper store', async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  started ??= ZooKeeperEnsemble.start(1)
  const { hosts } = await started
  const parsed = parseZooKeeperUrl(`zk://nav:secret@${hosts}/test/navstar${roots++}`)
  if (parsed.kind === 'problem') throw new Error(parsed.problem)
  const options = { url: parsed.place, clock: systemClock, random: systemRandom }
  const stores = [new ZooKeeperStore(options), new ZooKeeperStore(options)] as const
  const close = async () => {
    for (const store of stores) store.close()
  }
  return { stores, close }
})
