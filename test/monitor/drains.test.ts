import { describe, expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import type { BackendRecord, BackendRecordKey } from '../../src/model/backend.ts'
import type { MemberState } from '../../src/model/node.ts'
import { localIdOf } from '../../src/model/record.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { formatEndpoint } from '../../src/model/vip.ts'
import { requestDrain } from '../../src/monitor/drain-requests.ts'
import { DrainStore } from '../../src/monitor/drains.ts'
import { encodeSummary } from '../../src/monitor/node-summary.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, record } from '../l4lb/records.ts'
import { FakeGossip } from '../l4lb/vips/cluster-nodes.ts'
import { Scene } from './scene.ts'

describe('a drain of one of two backends', () => {
  function createScene({ isComplete = true } = {}) {
    const scene = new Scene(2, new VirtualClock())
    const [, other] = scene.launch('web', [1, 2]) as [BackendRecord, BackendRecord]
    scene.launch('elsewhere', [2])
    if (isComplete) scene.begin()
    const drain = async (target: string, fields = {}) => {
      const { drains } = await requestDrain(scene.monitor, { target, isDrained: true, ...fields })
      return drains.map((each) => each.target)
    }
    return { scene, other, drain }
  }
  const TARGETS = ['10.0.0.1', '10.0.0.1:1001']
  const drained = (target: string) => ({ drains: [{ target, sinceMs: 1 }] })

  test.for(TARGETS)('is applied to %s and undone', async (target) => {
    const { drain } = createScene()
    expect(await drain(target)).toEqual([target])
    expect(await drain(target, { isDrained: false })).toEqual([])
  })

  test.for<[string, (scene: Scene, other: BackendRecord) => unknown]>([
    ['has no weight', (scene, other) => scene.state({ ...other, weight: 0 })],
    ['has a closed port', (scene, other) => scene.state({ ...other, reachability: 'closed' })],
    ['is ejected', (scene, other) => scene.reportFailure(other, [1])],
    ['is being drained', (scene, other) => scene.publishSummary(2, drained(formatEndpoint(other)))],
    ['is on a host that is being drained', (scene) => scene.publishSummary(2, drained('host'))],
    ['is on a host that has left', (scene) => scene.turn(2, 'left')],
  ])('needs force if the other %s', async ([, impair]) => {
    const { scene, other, drain } = createScene()
    impair(scene, other)
    for (const target of TARGETS)
      await expect(drain(target)).rejects.toMatchObject({
        code: 'DRAIN_REFUSED',
        cause: 'web.marathon:80',
      })
    expect(await drain('10.0.0.1', { isForced: true })).toContain('10.0.0.1')
  })

  test('is refused until the records of all nodes are known', async () => {
    await expect(createScene({ isComplete: false }).drain('10.0.0.1')).rejects.toMatchObject({
      code: 'NOT_READY',
    })
  })
})

test('a backend in the services file is drained while the member with its address is', () => {
  const [store, gossip, address] = [
    new DrainStore(testContext()),
    new FakeGossip(nodeId(1)),
    ip('10.0.0.2'),
  ]
  const listed = record({ address, taskKey: taskKeyOf('services', 'web') })
  const backends = new Table<BackendRecordKey, BackendRecord>()
  backends.update([[listed.key, listed]])
  const served = store.apply(backends, () => () => false)
  const weightWith = (node: number, state: MemberState) => {
    gossip.setState(nodeId(node), state, { endpoint: { address, port: 62501 } })
    return served.snapshot.rows.get(listed.key)?.weight
  }
  const summary = encodeSummary({
    problems: [],
    failing: [],
    drains: [{ target: 'host', sinceMs: 1 }],
  })
  gossip.receiveRecords(nodeId(2), new Map([[localIdOf(summary), summary]]))
  store.followPeerDrains(gossip)

  expect([weightWith(2, 'alive'), weightWith(2, 'left'), weightWith(2, 'dead')]).toEqual([0, 1, 0])
  expect(
    [weightWith(3, 'alive'), weightWith(3, 'dead')],
    'another member takes the address',
  ).toEqual([1, 0])
  gossip.receiveRecords(nodeId(2), new Map())
  expect(served.snapshot.rows.get(listed.key)).toEqual(listed)
})

test('a drain ends with its task, and spares another task on the same port', async () => {
  const store = new DrainStore(testContext())
  const [drained, other] = [
    record(),
    record({ address: ip('9.0.1.5'), taskKey: taskKeyOf('f', 'other') }),
  ]
  const backends = new Table<BackendRecordKey, BackendRecord>()
  const served = store.apply(backends, () => () => false)
  const weights = () => [drained, other].map(({ key }) => served.snapshot.rows.get(key)?.weight)
  backends.update(
    [drained, other].map((each) => [each.key, each]),
    true,
  )
  await store.set('10.0.0.1:8080', true)
  expect(weights()).toEqual([0, 1])
  for (const row of [undefined, drained]) backends.update([[drained.key, row]])
  expect(weights()).toEqual([1, 1])
})
