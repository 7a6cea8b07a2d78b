import { expect, test } from 'vitest'
import { type Ip, parseIp } from '../../../src/model/ip.ts'
import { taskKeyOf } from '../../../src/model/task.ts'
import { task } from '../../l4lb/records.ts'
import { DnsPublishingTestNode } from './named-cluster.ts'

const TASKS = ['a', 'b', 'c'].map((id) => task({ id, key: taskKeyOf('f', id) }))

test('a task change updates one record, or none if the encoding is unchanged', async () => {
  const node = new DnsPublishingTestNode(1)
  node.run(...TASKS)
  const changes: number[] = []
  node.records.onChange(({ keys }) => changes.push(keys.size))
  const [first = expect.fail(), ...others] = TASKS
  node.run({ ...first, health: 'unhealthy' }, ...others)
  node.run({ ...first, health: 'unchecked' }, ...others)
  node.run(...others)
  expect(changes).toEqual([1, 1])
  await node.scope.close()
})

test('a new task reuses the key of a finished one, so that gossip needs no tombstone', async () => {
  const node = new DnsPublishingTestNode(1)
  node.run(...TASKS)
  const before = [...node.records.snapshot.rows.keys()]
  for (let round = 0; round < 5; round++) {
    node.run(...TASKS.map(({ key }) => task({ id: `${round}`, key: taskKeyOf(key, `${round}`) })))
    expect([...node.records.snapshot.rows.keys()].toSorted()).toEqual(before.toSorted())
  }
  await node.scope.close()
})

test('the node’s record is updated when its address changes', async () => {
  let address: Ip | undefined
  const node = new DnsPublishingTestNode(1, { nodeIp: () => address })
  expect(node.records.snapshot.rows.size).toBe(0)
  for (const text of ['10.0.0.1', '10.0.0.2']) {
    address = parseIp(text)
    await node.clock.advance(1000)
    const [record] = node.records.snapshot.rows.values()
    expect(record?.value.subarray(2, 6).join('.')).toBe(text)
  }
  await node.scope.close()
})

test.each([true, false])(
  'replaces its earlier records before its tasks are known only after a reboot: %s',
  async (hasRebooted) => {
    const node = new DnsPublishingTestNode(1, { hasRebooted })
    expect(node.records.snapshot.isComplete).toBe(hasRebooted)
    await node.scope.close()
  },
)
