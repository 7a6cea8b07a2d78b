import { expect, it } from 'vitest'
import type { BackendRecord } from '../../src/model/backend.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { buildOverview } from '../../src/monitor/monitor.ts'
import { sortServiceIds } from '../../src/monitor/service-id.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { Scene } from './scene.ts'

const KEY = taskKeyOf('docker', 'shop-db-1.ccbe04809ba4')

it('reports each exit of a container once, with the names of the container and its host', async () => {
  const scene = new Scene(3, new VirtualClock())
  scene.begin()
  const exits = [{ key: KEY, code: 137, atMs: 1 }]
  scene.publishSummary(2, { hostname: 'host2', exits })
  scene.publishSummary(2, { hostname: 'host2', exits, shadowedVips: ['web.blog'] })
  const { events } = await buildOverview(scene.monitor)
  expect(events.map(({ text }) => text)).toEqual(['shop-db-1 on host2 exited with 137'])
})

it('names only the hosts on which Docker answers the short name of a VIP', () => {
  const scene = new Scene(3, new VirtualClock())
  const records = scene.launch('web', [2, 3])
  const { vip } = records[0] as BackendRecord
  scene.publishSummary(2, { hostname: 'host2', shadowedVips: ['other.blog'] })
  scene.publishSummary(3, { hostname: 'host3', shadowedVips: 'name' in vip ? [vip.name] : [] })
  expect(scene.monitor.inventory.listBypasses(records)).toEqual([
    expect.stringMatching(/^On host3, Docker resolves web /),
  ])
})

it('groups services by project', () => {
  const sorted = ['10.1.2.3:53/udp', 'db.blog:5432', 'web.blog:80', 'db.shop:5432']
  expect(sortServiceIds(sorted.toReversed())).toEqual(sorted)
})
