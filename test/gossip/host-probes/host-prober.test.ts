import { describe, expect, test } from 'vitest'
import { visibilityOf } from '../../../src/model/node.ts'
import { nodeId } from '../../l4lb/records.ts'
import { ProbingCluster } from './probing-cluster.ts'

// Host 3 is assigned to nodes 4 and 5, whose ids follow its own. Node 1 only reads their reports.
const WEB = 'tcp/10.0.0.3:80'
const STATSD = 'udp/9.0.3.2:8125'
const DATABASE = 'tcp/10.1.0.3:5432'

async function openCluster(size = 6): Promise<ProbingCluster> {
  const cluster = new ProbingCluster(size)
  await cluster.clock.advance(10)
  return cluster
}

async function loseDaemon(cluster: ProbingCluster, number = 3): Promise<void> {
  await cluster.crash(number)
  cluster.setSwim(number, { state: 'dead' })
  await cluster.clock.advance(2000)
}

/** Returns e.g. `unmanaged shown`. */
function verdict(cluster: ProbingCluster, observer = 1, number = 3): string {
  const member = cluster.view(observer, number)
  return `${member?.state} ${visibilityOf(member)}`
}

/** Collects every visibility that node 1 gives to host 3 from now on. */
function watchVisibility(cluster: ProbingCluster): ReadonlySet<string> {
  const seen = new Set<string>()
  cluster.prober(1).members.onChange(() => seen.add(visibilityOf(cluster.view(1, 3))))
  return seen
}

const verdictsOf = (cluster: ProbingCluster) =>
  Object.fromEntries(cluster.view(1, 3)?.backendVerdicts ?? [])
const closedOf = (cluster: ProbingCluster) => (verdictsOf(cluster)[WEB] === 'closed' ? [WEB] : [])

describe('a host whose daemon is down', () => {
  test('is unmanaged as soon as its daemon announces a stop', async () => {
    const cluster = await openCluster()
    cluster.prober(3).announceStop(1)
    await cluster.clock.advance(1)
    expect(verdict(cluster)).toBe('unmanaged shown')
    cluster.setSwim(3, { incarnation: 2 })
    expect(verdict(cluster)).toBe('alive shown')
  })

  test('is never avoided after a crash, even when the nodes that probe it crash too', async () => {
    const cluster = await openCluster(12)
    const seen = watchVisibility(cluster)
    await cluster.crash(3)
    cluster.prober(2).checkSilentDaemon(nodeId(3))
    await cluster.clock.advance(100)
    cluster.setSwim(3, { state: 'suspect' })
    for (const prober of [4, 5]) await loseDaemon(cluster, prober)
    await cluster.clock.advance(10_000)
    expect(verdict(cluster)).toBe('unmanaged shown')
    expect([...seen]).toEqual(['shown'])
  })

  test('is dead within three seconds of losing power, and unmanaged again when it boots', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    expect(cluster.view(1, 3)?.mayHaveRebooted).toBeUndefined()
    cluster.isHostUp = (_, host) => host !== 3
    await cluster.clock.advance(3000)
    expect(verdict(cluster)).toBe('dead dead')
    cluster.isHostUp = () => true
    await cluster.clock.advance(1100)
    expect(verdict(cluster)).toBe('unmanaged shown')
    expect(cluster.view(1, 3)?.mayHaveRebooted).toBe(true)
  })

  test.each([
    [
      'has published its records',
      (each: ProbingCluster) => each.setSwim(3, { replicatedVersion: 2 }),
    ],
    ['has been back for 15 seconds', (each: ProbingCluster) => each.clock.advance(15_000)],
  ])('is avoided after a reboot until its daemon %s', async (_, proceed) => {
    const cluster = await openCluster()
    cluster.isHostUp = (_, host) => host !== 3
    await loseDaemon(cluster)
    cluster.isHostUp = () => true
    cluster.setSwim(3, { state: 'alive', incarnation: 100 })
    expect(verdict(cluster)).toBe('alive suspect')
    await proceed(cluster)
    expect(verdict(cluster)).toBe('alive shown')
  })

  test('is also avoided after a reboot that ends before it is declared dead', async () => {
    const cluster = await openCluster()
    cluster.isHostUp = (_, host) => host !== 3
    cluster.setSwim(3, { state: 'suspect' })
    await cluster.clock.advance(2000)
    cluster.isHostUp = () => true
    cluster.setSwim(3, { state: 'alive', incarnation: 100 })
    expect(verdict(cluster)).toBe('alive suspect')
    cluster.setSwim(3, { replicatedVersion: 2 })
    expect(verdict(cluster)).toBe('alive shown')
  })

  test('stays in use on a node that reaches it when both of its probers cannot', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    cluster.prober(1).checkSilentDaemon(nodeId(3)) // SWIM keeps pinging a suspect.
    cluster.isHostUp = (from) => from === 1
    await cluster.clock.advance(10_000)
    expect([verdict(cluster, 1), verdict(cluster, 2)]).toEqual(['unmanaged shown', 'dead dead'])
    cluster.isHostUp = (_, host) => host !== 3
    await cluster.clock.advance(3000)
    expect(verdict(cluster)).toBe('dead dead')
  })

  test('is dead after five seconds without an answer, even if SWIM still suspects it', async () => {
    const cluster = await openCluster()
    cluster.isHostUp = (_, host) => host !== 3
    await cluster.crash(3)
    cluster.setSwim(3, { state: 'suspect' })
    await cluster.clock.advance(6500)
    expect(verdict(cluster, 4)).toBe('dead dead')
  })

  test('is avoided only by the node that cannot reach it', async () => {
    const cluster = await openCluster()
    cluster.isHostUp = (from) => from !== 4
    await loseDaemon(cluster)
    expect([verdict(cluster, 1), verdict(cluster, 4)]).toEqual([
      'unmanaged shown',
      'unmanaged suspect',
    ])
  })

  test.each([4, 40])('gets two probes per backend and second from %i nodes', async (size) => {
    const cluster = await openCluster(size)
    await loseDaemon(cluster)
    cluster.probeCounts.clear()
    await cluster.clock.advance(10_000)
    expect(cluster.probeCounts.get(WEB)).toBe(20)
  })

  test('leaves no report and no timer behind once its daemon is back', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    cluster.setSwim(3, { state: 'alive', incarnation: 2 })
    await cluster.clock.advance(5000)
    expect([...cluster.records.snapshot.rows.values()].filter(({ key }) => key)).toEqual([])
    expect(cluster.clock.sleeperCount).toBe(0)
  })
})

describe('a silent host without probe results', () => {
  test('is avoided at once, unless more than a third of the nodes are silent', async () => {
    const cluster = await openCluster()
    for (const number of [2, 3]) cluster.setSwim(number, { state: 'dead' })
    expect(verdict(cluster)).toBe('suspect suspect')
    cluster.setSwim(4, { state: 'dead' })
    expect(verdict(cluster)).toBe('suspect shown')
  })
})

test('a node that reaches no peer avoids their backends, but removes none', async () => {
  const cluster = await openCluster(3)
  cluster.isHostUp = () => false
  for (const number of [2, 3]) await loseDaemon(cluster, number)
  await cluster.clock.advance(10_000)
  expect(verdict(cluster)).toBe('dead suspect')
})

test('the last running node limits its probes when all other daemons are down', async () => {
  const cluster = await openCluster(60)
  for (let number = 2; number <= 60; number++) await cluster.crash(number)
  for (let number = 2; number <= 60; number++) cluster.setSwim(number, { state: 'dead' })
  await cluster.clock.advance(10_000)
  const counts = [...cluster.probeCounts.values()]
  expect(counts).toHaveLength(4 * 59)
  expect(Math.max(...counts)).toBeLessThanOrEqual(2)
  expect(verdict(cluster, 1, 60)).toBe('unmanaged shown')
})

describe('a backend of an unmanaged host', () => {
  async function closePortBriefly(cluster: ProbingCluster): Promise<void> {
    cluster.backendResult = (_, key) => (key === WEB ? 'refused' : 'accepted')
    await cluster.clock.advance(2500)
    cluster.backendResult = () => 'accepted'
    await cluster.clock.advance(2500)
  }

  test('stays closed when its port opens again, and when its probers are replaced', async () => {
    const cluster = await openCluster(12)
    await loseDaemon(cluster)
    await closePortBriefly(cluster)
    expect(closedOf(cluster)).toEqual([WEB])
    for (const prober of [4, 5]) await loseDaemon(cluster, prober)
    expect(closedOf(cluster)).toEqual([WEB])
  })

  test('stays closed when its only prober restarts', async () => {
    const cluster = await openCluster(3)
    for (const number of [2, 3]) await loseDaemon(cluster, number)
    await closePortBriefly(cluster)
    await cluster.crash(1)
    cluster.start(1)
    await cluster.clock.advance(10_000)
    expect(closedOf(cluster)).toEqual([WEB])
  })

  test('is closed even if it never accepted a probe', async () => {
    const cluster = await openCluster()
    await cluster.crash(3)
    cluster.setSwim(3, { state: 'dead' })
    await closePortBriefly(cluster)
    expect(closedOf(cluster)).toEqual([WEB])
  })

  test('stays closed until the returning daemon publishes newer records', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    await closePortBriefly(cluster)
    cluster.setSwim(3, { state: 'alive', incarnation: 2 })
    await cluster.clock.advance(1000)
    expect(closedOf(cluster)).toEqual([WEB])
    cluster.setSwim(3, { replicatedVersion: 2 })
    expect(closedOf(cluster)).toEqual([])
  })

  test('is used again soon if the returning daemon has nothing to correct', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    await closePortBriefly(cluster)
    cluster.setSwim(3, { state: 'alive', incarnation: 2 })
    await cluster.clock.advance(4500)
    expect(closedOf(cluster)).toEqual([])
  })

  test('is unaffected if a firewall rejects only one of its probers', async () => {
    const cluster = await openCluster()
    cluster.backendResult = (from) => (from === 4 ? 'refused' : 'accepted')
    await loseDaemon(cluster)
    await cluster.clock.advance(5000)
    expect(verdictsOf(cluster)).toEqual({})
  })

  test('closes the UDP ports of its task together with the TCP ports', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    await closePortBriefly(cluster)
    expect(verdictsOf(cluster)).toEqual({ [WEB]: 'closed', 'udp/10.0.0.3:53': 'closed' })
  })

  test('keeps its UDP port as a last resort if its TCP port has never accepted', async () => {
    const cluster = await openCluster()
    cluster.backendResult = (_, key) => (key === WEB ? 'refused' : 'accepted')
    await loseDaemon(cluster)
    await cluster.clock.advance(3000)
    expect(verdictsOf(cluster)).toEqual({ [WEB]: 'closed', 'udp/10.0.0.3:53': 'suspect' })
  })

  test('is avoided after a possible reboot if it has only a UDP port', async () => {
    const cluster = await openCluster()
    cluster.isHostUp = (_, host) => host !== 3
    await loseDaemon(cluster)
    cluster.isHostUp = () => true
    await cluster.clock.advance(2000)
    expect([verdict(cluster), verdictsOf(cluster)]).toEqual([
      'unmanaged shown',
      { [STATSD]: 'suspect' },
    ])
  })

  test('stays dead after its container has vanished, because the address may be reused', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    cluster.backendResult = (_, key) => (key === STATSD ? 'unanswered' : 'accepted')
    await cluster.clock.advance(3500)
    cluster.backendResult = () => 'accepted'
    await cluster.clock.advance(5000)
    expect(verdictsOf(cluster)).toEqual({ [STATSD]: 'dead' })
  })

  test('stays in use if it is a UDP backend whose address has never answered TCP', async () => {
    const cluster = await openCluster()
    cluster.backendResult = (_, key) => (key === STATSD ? 'unanswered' : 'accepted')
    await loseDaemon(cluster)
    await cluster.clock.advance(5000)
    expect(verdictsOf(cluster)).toEqual({})
  })

  test('is used whenever it answers if it runs elsewhere, even after the host has died', async () => {
    const cluster = await openCluster()
    await loseDaemon(cluster)
    cluster.backendResult = (_, key) => (key === DATABASE ? 'refused' : 'accepted')
    await cluster.clock.advance(3000)
    expect(verdictsOf(cluster)).toEqual({ [DATABASE]: 'suspect' })
    cluster.backendResult = () => 'accepted'
    cluster.isHostUp = (_, host) => host !== 3
    await cluster.clock.advance(3000)
    expect([verdict(cluster), verdictsOf(cluster)]).toEqual([
      'dead dead',
      { [DATABASE]: 'answering' },
    ])
  })

  test('is avoided only for as long as its probes time out', async () => {
    const cluster = await openCluster()
    cluster.backendResult = (_, key) => (key === WEB ? 'unanswered' : 'accepted')
    await loseDaemon(cluster)
    expect(verdictsOf(cluster)).toEqual({ [WEB]: 'suspect' })
    cluster.backendResult = () => 'accepted'
    await cluster.clock.advance(1100)
    expect(verdictsOf(cluster)).toEqual({})
  })
})

test('a host that only one node cannot reach is avoided there, and nothing is published', async () => {
  const cluster = await openCluster()
  const { revision } = cluster.records.snapshot
  cluster.isHostUp = (from) => from !== 1
  cluster.prober(1).checkPath(nodeId(3))
  await cluster.clock.advance(500)
  expect([verdict(cluster, 1), verdict(cluster, 2)]).toEqual(['alive suspect', 'alive shown'])
  await cluster.clock.advance(6000)
  expect(verdict(cluster)).toBe('alive dead')
  cluster.isHostUp = () => true
  await cluster.clock.advance(1100)
  expect(verdict(cluster)).toBe('alive shown')
  expect(cluster.records.snapshot.revision).toBe(revision)
})

test('a host whose ack is late is avoided without waiting for SWIM', async () => {
  const cluster = await openCluster()
  cluster.isHostUp = () => false
  for (const node of [1, 2]) cluster.prober(node).expectAck(nodeId(3))
  cluster.prober(2).onDirectAck(nodeId(3))
  await cluster.clock.advance(1000)
  expect([verdict(cluster, 1), verdict(cluster, 2)]).toEqual(['alive suspect', 'alive shown'])
})
