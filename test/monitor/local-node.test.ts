import { describe, expect, it } from 'vitest'
import { seededRandom } from '../../src/base/random.ts'
import { Table } from '../../src/base/table.ts'
import type { BackendRecord } from '../../src/model/backend.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { SkewDetector } from '../../src/monitor/clock-skew.ts'
import { FailureTracker } from '../../src/monitor/health/failure-tracker.ts'
import { DrainStore } from '../../src/monitor/monitor.ts'
import { decodeSummary, StatusPublisher, WHOLE_HOST } from '../../src/monitor/node-summary.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../context.ts'
import { ip, nodeId, port, record } from '../l4lb/records.ts'

it.each([
  ['all agree', [0, 100], undefined],
  ['another clock is wrong', [0, 90_000], undefined],
  ['there is only one other', [90_000], undefined],
  ['the peers are ahead', [90_000, 90_000], 'its clock is 90 s behind the other nodes'],
  ['most are earlier', [-9000, -9000, 0, -9000], 'its clock is 9 s ahead of the other nodes'],
])('a node evaluates its clock when %s', async (_, offsetsMs, problem) => {
  const clock = new VirtualClock()
  const call = async (node: string) => clock.wallMs() + Number(offsetsMs[Number(node) - 1])
  const check = new SkewDetector({ call, define: () => undefined }, clock, seededRandom(1))
  await check.check(offsetsMs.map((_, index) => nodeId(index + 1)))
  expect(check.problem).toBe(problem)
})

it('a summary reports failures once they repeat, and is republished only when their count doubles', () => {
  const [summary, tracker] = [new StatusPublisher(), new FailureTracker()]
  const published = [0, 2, 2, 2, 2, 0, 0, 0, 0].map((failures, second) => {
    const failing = tracker.update(new Map([['web', { attempts: 2, failures }]]), second * 1000)
    summary.update({ dataplane: 'ebpf', problems: [], failing })
    const [record = expect.fail()] = summary.records.snapshot.rows.values()
    return decodeSummary(record, 9000).failing[0]?.failures ?? 0
  })
  expect(published).toEqual([0, 0, 4, 4, 8, 8, 8, 8, 0])
})

describe('a drain', () => {
  const [one, other] = [record(), record({ port: port(9090) })]
  async function open(stateDirectory: string) {
    const advertised = new Table<BackendRecord['key'], BackendRecord>()
    const drains = new DrainStore({ ...testContext(), stateDirectory })
    const records = drains.apply(advertised, () => (address) => address === 'fd00::1')
    const weightsOf = (...all: BackendRecord[]) => {
      advertised.replace(new Map(all.map((each) => [each.key, each])))
      return all.map(({ key }) => records.snapshot.rows.get(key)?.weight)
    }
    weightsOf(one, other)
    return { drains, weightsOf }
  }

  it('of a backend survives a restart, but ends with its task', async () => {
    const directory = testDirectory()
    await (await open(directory)).drains.set('10.0.0.1:8080', true)
    const { weightsOf } = await open(directory)
    expect(weightsOf(one, other)).toEqual([0, 1])
    expect(weightsOf(record({ taskKey: taskKeyOf('f', 'next') }))).toEqual([1])
    expect(weightsOf(one)).toEqual([1])
  })

  it('of a backend covers both of its address families', async () => {
    const { drains, weightsOf } = await open(testDirectory())
    const all = [one, record({ address: ip('fd00::1') }), other]
    weightsOf(...all)
    await drains.set('10.0.0.1:8080', true)
    expect(weightsOf(...all)).toEqual([0, 0, 1])
    await drains.set('[fd00::1]:8080', false)
    expect(weightsOf(...all)).toEqual([1, 1, 1])
  })

  it('of a host covers the listed backends at its own addresses only', async () => {
    const { drains, weightsOf } = await open(testDirectory())
    await drains.set(WHOLE_HOST, true)
    const listed = ['fd00::1', '10.0.0.2', '192.168.0.9'].map((address) =>
      record({ address: ip(address), taskKey: taskKeyOf('services', address) }),
    )
    expect(weightsOf(...listed)).toEqual([0, 1, 1])
  })

  it('of a host covers later tasks until it is lifted', async () => {
    const { drains, weightsOf } = await open(testDirectory())
    await drains.set(WHOLE_HOST, true)
    expect(weightsOf(one, record({ port: port(1) }))).toEqual([0, 0])
    await drains.set(WHOLE_HOST, false)
    expect(weightsOf(one)).toEqual([1])
  })
})
