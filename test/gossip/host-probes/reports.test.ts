/** What one prober publishes and concludes, given the reports that the tests write for its peers. */
import { describe, expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import { HostProber } from '../../../src/gossip/host-probes/host-prober.ts'
import type { BackendProbeResult } from '../../../src/gossip/host-probes/probe.ts'
import {
  decodeHostProbeReport,
  encodeHostProbeRecord,
  PROBER_KEY,
  type ProbeReport,
} from '../../../src/gossip/host-probes/records.ts'
import { type Member, type NodeId, visibilityOf } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  localIdOf,
  RECORD_KINDS,
  toRecordId,
} from '../../../src/model/record.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testScope } from '../../context.ts'
import { nodeId } from '../../l4lb/records.ts'
import { memberOf } from '../engine/nodes.ts'
import { backendsOn } from './probing-cluster.ts'

const [HOST, SELF] = [1, 4]
const WEB = 'tcp/10.0.0.1:80'
const UP: ProbeReport = {
  incarnation: 1,
  version: 1,
  isReachable: true,
  isAssigned: true,
  failing: [],
  gone: [],
  answering: [],
}
const DOWN: ProbeReport = { ...UP, isReachable: false }
const CLOSED: ProbeReport = { ...UP, gone: [[WEB, 'closed']] }

/** One of six nodes. The host is assigned to it until `unassign` is called. */
class Node {
  readonly clock = new VirtualClock()
  readonly swim = new Table<NodeId, Member>()
  readonly records = new Table<GossipRecordId, ClusterRecord>()
  readonly prober = new HostProber(
    { clock: this.clock, log: silentLog, scope: testScope() },
    {
      self: nodeId(SELF),
      swimMembers: this.swim,
      records: this.records,
      isIsolated: () => false,
      network: {
        // The host's external database answers even if the host is down.
        probeHost: async (_, backends) =>
          backends.some(({ port }) => port === 5432) || this.isHostUp,
        probeBackend: async ({ port }) => (port === 80 ? this.probeWeb() : 'accepted'),
      },
    },
  )
  isHostUp: boolean | undefined = true
  probeWeb = (): BackendProbeResult => 'accepted'

  constructor(state: Member['state']) {
    this.prober.backendsOf = () => backendsOn(HOST).filter(({ protocol }) => protocol === 'tcp')
    for (const number of [2, 3, 4, 5, 6]) this.set(number, { isSelf: number === SELF })
    this.set(HOST, { state })
  }

  set(number: number, fields: Partial<Member>): this {
    this.swim.update([[nodeId(number), memberOf(nodeId(number), fields)]])
    return this
  }

  receive(from: number, record: LocalRecord): this {
    const node = nodeId(from)
    this.records.update([[toRecordId(node, localIdOf(record)), { ...record, node, version: 1 }]])
    return this
  }

  receiveReport(from: number, report: ProbeReport): this {
    return this.receive(from, encodeHostProbeRecord(nodeId(HOST), report))
  }

  unassign(): this {
    for (const number of [2, 3]) this.receive(number, encodeHostProbeRecord(PROBER_KEY, {}))
    return this
  }

  async reportAfter(durationMs: number): Promise<ProbeReport | undefined> {
    await this.clock.advance(durationMs)
    const record = [...this.prober.records.snapshot.rows.values()].find(
      ({ key }) => key !== PROBER_KEY,
    )
    return record && decodeHostProbeReport(record)
  }

  async visibilityAfter(durationMs: number): Promise<string> {
    await this.clock.advance(durationMs)
    return visibilityOf(this.prober.members.snapshot.rows.get(nodeId(HOST)))
  }
}

describe('a port that has always refused', () => {
  test.each<[string, Partial<ProbeReport>, Member['state'], boolean]>([
    ['stays open if the other prober reaches it', {}, 'alive', false],
    ['is closed if it fails for the other prober too', { failing: [WEB] }, 'alive', true],
    ['is closed if the other prober has stopped', {}, 'dead', true],
    ['is closed if the other prober is cut off', { isReachable: false }, 'alive', true],
    ['is closed if the other node probes no backends', { isAssigned: false }, 'alive', true],
    ['is closed if the other report is on an earlier run', { incarnation: 0 }, 'alive', true],
  ])('%s', async (_, fields, state, isClosed) => {
    const node = new Node('dead').receiveReport(2, { ...UP, ...fields }).set(2, { state })
    node.probeWeb = () => 'refused'
    expect((await node.reportAfter(1500))?.gone).toEqual(isClosed ? CLOSED.gone : [])
  })
})

describe('a report', () => {
  test('on a closed port is kept until a successor has taken the port over', async () => {
    const node = new Node('dead').receiveReport(5, CLOSED)
    expect(await node.reportAfter(100)).toEqual(CLOSED)
    node.unassign().receiveReport(5, UP).receiveReport(2, UP)
    expect(await node.reportAfter(100)).toEqual({ ...CLOSED, isAssigned: false })
    expect(await node.receiveReport(3, CLOSED).reportAfter(100)).toBeUndefined()
  })

  test('on a host is kept until a successor has reported', async () => {
    const node = new Node('dead')
    await node.clock.advance(100)
    expect(await node.unassign().reportAfter(100)).toEqual({ ...UP, isAssigned: false })
    expect(await node.receiveReport(2, UP).reportAfter(100)).toBeUndefined()
  })

  test.each<[string, (node: Node) => unknown, number]>([
    ['leaves', (node) => node.set(HOST, { state: 'left' }), 100],
    ['is forgotten', (node) => node.swim.update([[nodeId(HOST), undefined]]), 100],
    [
      'publishes new records',
      (node) => node.set(HOST, { incarnation: 3, replicatedVersion: 2 }),
      100,
    ],
    ['has run its daemon for a while', (node) => node.set(HOST, { incarnation: 3 }), 4000],
  ])('is withdrawn when the host %s', async (_, change, delayMs) => {
    const node = new Node('dead').receiveReport(5, CLOSED)
    expect(await node.reportAfter(100)).toEqual(CLOSED)
    change(node)
    expect(await node.reportAfter(delayMs)).toBeUndefined()
  })

  test.each([
    { incarnation: 1, isSynced: false, gone: CLOSED.gone },
    { incarnation: 0, isSynced: false, gone: [] },
    { incarnation: 1, isSynced: true, gone: [] },
  ])(
    'of the last run is resumed only during the first sync and for the same incarnation, case %#',
    async ({ incarnation, isSynced, gone }) => {
      const node = new Node('dead')
      node.records.update([], isSynced)
      node.receiveReport(SELF, { ...CLOSED, incarnation })
      expect((await node.reportAfter(100))?.gone).toEqual(gone)
      expect(node.prober.records.snapshot.isComplete).toBe(isSynced)
    },
  )

  test('is not based on a probe that this node could not send', async () => {
    const node = new Node('dead')
    node.isHostUp = undefined
    expect(await node.reportAfter(1500)).toBeUndefined()
    node.isHostUp = false
    expect(await node.reportAfter(1500)).toMatchObject({
      isReachable: false,
      answering: ['tcp/10.1.0.1:5432'],
    })
  })

  test('omits a refusal that arrives after the daemon has run again', async () => {
    const node = new Node('dead')
    expect(await node.reportAfter(100)).toEqual(UP)
    node.probeWeb = () => {
      node.set(HOST, { incarnation: 3, state: 'suspect' })
      return 'refused'
    }
    expect((await node.reportAfter(1100))?.gone ?? []).toEqual([])
  })

  test('in a record of another kind is ignored', async () => {
    const node = new Node('dead').unassign()
    node.receive(2, { ...encodeHostProbeRecord(nodeId(HOST), DOWN), kind: RECORD_KINDS.names })
    expect(await node.visibilityAfter(100)).toBe('suspect')
    expect(await node.receiveReport(2, DOWN).visibilityAfter(100)).toBe('dead')
  })
})

test('a host whose daemon misses a ping is probed afresh and reported, until the daemon answers', async () => {
  const node = new Node('alive')
  node.prober.checkPath(nodeId(HOST))
  expect(await node.reportAfter(100)).toBeUndefined()
  node.isHostUp = false
  node.prober.checkSilentDaemon(nodeId(HOST))
  expect(await node.reportAfter(1)).toEqual({ ...DOWN, isAssigned: false })
  expect(await node.visibilityAfter(0)).toBe('suspect')
  node.prober.onDirectAck(nodeId(HOST))
  expect([await node.reportAfter(1), await node.visibilityAfter(0)]).toEqual([undefined, 'shown'])
})

test('a host that is reported as up before its daemon is suspected stays in use', async () => {
  const node = new Node('alive').unassign()
  node.prober.checkSilentDaemon(nodeId(HOST))
  await node.clock.advance(1)
  expect(await node.set(HOST, { state: 'suspect' }).visibilityAfter(0)).toBe('shown')
})

test.each(['suspect', 'dead'] as const)(
  'a node keeps using a host with a %s daemon that only its probers have lost',
  async (state) => {
    const node = new Node(state).unassign().receiveReport(2, UP).receiveReport(2, DOWN)
    expect(await node.visibilityAfter(100)).toBe('shown')
    const seen: string[] = []
    node.prober.members.onChange(({ snapshot }) =>
      seen.push(visibilityOf(snapshot.rows.get(nodeId(HOST)))),
    )
    await node.clock.advance(4000)
    expect(seen).toEqual([])
  },
)

test('a node that alone cannot reach an unmanaged host avoids it, and gives it up after five seconds', async () => {
  const node = new Node('dead').unassign().receiveReport(2, UP)
  node.isHostUp = false
  node.prober.checkPath(nodeId(HOST))
  expect([await node.visibilityAfter(4999), await node.visibilityAfter(1)]).toEqual([
    'suspect',
    'dead',
  ])
  node.isHostUp = true
  expect(await node.visibilityAfter(1100)).toBe('shown')
})
