/** Tests which placement a node accepts, adopts or creates, and which peers it regards as using another store. */
import { describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  localIdOf,
  RECORD_KINDS,
  toRecordId,
} from '../../../src/model/record.ts'
import type { StoreLocation } from '../../../src/overlay/config.ts'
import { StoreAgreement } from '../../../src/overlay/store/agreement.ts'
import { StoreDirectory } from '../../../src/overlay/store/directory.ts'
import {
  decodeStoreRecord,
  encodeStoreRecord,
  hasPlausibleCounters,
  holderOf,
  isNewerPlacement,
  type StoreAdvertisement,
  type StorePlacement,
} from '../../../src/overlay/store/placement.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { memberOf, nodeIdOf, tableOfMembers } from '../cluster.ts'

const [SELF, PEER] = [memberOf(0), memberOf(1)]
const AT_PEER: StorePlacement = {
  id: '5'.repeat(16),
  moves: 0,
  generation: 0,
  origin: 'store.example',
  target: { node: PEER.id, address: PEER.endpoint.address },
}

function embedded(changes: Partial<StorePlacement> = {}): StoreAdvertisement {
  const placement = { ...AT_PEER, ...changes }
  return { kind: 'node', location: 'node://store', id: placement.id, placement }
}

function rowOf(node: NodeId, record: LocalRecord): [GossipRecordId, ClusterRecord] {
  return [toRecordId(node, localIdOf(record)), { ...record, node, version: 1 }]
}

describe('a placement', () => {
  test('is ordered by moves, then by generation, then by id', () => {
    const ascending = [
      { id: 'c', moves: 0, generation: 0 },
      { id: 'd', moves: 0, generation: 0 },
      { id: 'b', moves: 0, generation: 5 },
      { id: 'a', moves: 1, generation: 0 },
    ]
    for (const [rank, current] of ascending.entries())
      expect(ascending.filter((each) => isNewerPlacement(each, current))).toEqual(
        ascending.slice(rank + 1),
      )
  })

  test.for(['moves', 'generation'])(
    'is implausible if its counter %s exceeds the time',
    (counter) => {
      expect(hasPlausibleCounters({ ...AT_PEER, [counter]: 1e12 }, 1e12)).toBe(true)
      expect(hasPlausibleCounters({ ...AT_PEER, [counter]: 1e12 + 1 }, 1e12)).toBe(false)
      expect(hasPlausibleCounters({ ...AT_PEER, [counter]: 1000 }, 0)).toBe(true)
    },
  )

  test.for<[string, object]>([
    ['a URL that names a file', { target: { zooKeeper: 'file:///etc/shadow' } }],
    ['an invalid URL', { target: { zooKeeper: 'zk://' } }],
    ['an id that is a path', { id: '../0123456789abcdef' }],
    ['more than 4 KiB', { extra: 'x'.repeat(4096) }],
    ['more than 64 brackets', { extra: Array.from({ length: 64 }, () => []) }],
  ])('is rejected with %s', ([, changes]) => {
    expect(decodeStoreRecord(encodeStoreRecord(embedded(changes)))).toBeUndefined()
  })

  test('is accepted only in a known schema', () => {
    const advertisement = embedded({ target: { zooKeeper: 'zk://zk:2181/navstar' } })
    const record = encodeStoreRecord(advertisement)
    expect(decodeStoreRecord(record)).toEqual(advertisement)
    expect(decodeStoreRecord({ ...record, schema: 2 })).toBeUndefined()
  })
})

describe('a node', () => {
  const FILE: StoreLocation = { kind: 'file', path: '/claims.db' }
  const nodeAt = (host: string): StoreLocation => ({ kind: 'node', host })

  async function startDirectory(configured: StoreLocation, peers: readonly Member[] = [PEER]) {
    const clock = new VirtualClock()
    const records = new Table<GossipRecordId, ClusterRecord>()
    const members = tableOfMembers([SELF, ...peers])
    const [ctx, gossip] = [
      testContext(clock),
      { self: SELF.id, clusterId: 'blue', members, records },
    ]
    const directory = new StoreDirectory(ctx, configured, gossip)
    const origins: string[] = []
    directory.start({
      onPlacement: (isOwn) => origins.push(isOwn ? 'created' : 'adopted'),
      onNodes: () => undefined,
    })
    await clock.advance(0)
    const receive = (changes: Partial<StorePlacement>) =>
      records.update([rowOf(nodeIdOf(2), encodeStoreRecord(embedded(changes)))], true)
    return { ctx, gossip, directory, members, records, origins, receive }
  }

  test.for<[string, StoreLocation, Partial<StorePlacement>, string[]]>([
    [
      'adopts a placement with the origin in its option',
      nodeAt('192.0.2.9'),
      { origin: '192.0.2.9' },
      ['adopted'],
    ],
    [
      'adopts a placement whose holder has the address in its option',
      nodeAt('192.0.2.1'),
      { target: { node: PEER.id, address: memberOf(9).endpoint.address } },
      ['adopted'],
    ],
    [
      'adopts a placement whose holder had that address',
      nodeAt('192.0.2.9'),
      { target: { node: PEER.id, address: memberOf(9).endpoint.address } },
      ['adopted'],
    ],
    ['adopts a move regardless of its option', FILE, { moves: 1 }, ['adopted']],
    ['ignores a placement that its option does not name', nodeAt('192.0.2.9'), {}, []],
    ['ignores a first placement if it uses a file', FILE, { origin: undefined }, []],
    [
      'ignores a first placement in ZooKeeper',
      nodeAt('192.0.2.9'),
      { origin: '192.0.2.9', target: { zooKeeper: 'zk://zk:2181/navstar' } },
      [],
    ],
    ['ignores a move with an implausible counter', FILE, { moves: 2 ** 52 }, []],
  ])('%s', async ([, configured, changes, expected]) => {
    const { origins, receive } = await startDirectory(configured)
    receive(changes)
    expect(origins).toEqual(expected)
  })

  test('does not return to an older placement', async () => {
    const { directory, receive } = await startDirectory(FILE)
    receive({ moves: 2 })
    receive({ moves: 1 })
    expect(directory.placement?.moves).toBe(2)
  })

  test.for([
    { moves: 0, path: '/claims.db', isKept: true },
    { moves: 0, path: '/other.db', isKept: false },
    { moves: 1, path: '/other.db', isKept: true },
  ])(
    'keeps its placement after $moves moves and a restart with the option $path: $isKept',
    async ({ moves, path, isKept }) => {
      const { ctx, gossip, directory } = await startDirectory(FILE)
      await directory.announce({ ...AT_PEER, moves })
      expect(new StoreDirectory(ctx, { kind: 'file', path }, gossip).placement !== undefined).toBe(
        isKept,
      )
    },
  )

  test('reads a placement only from the one store record of a member', async () => {
    const { records, origins } = await startDirectory(FILE)
    const record = encodeStoreRecord(
      embedded({ moves: 1, target: { zooKeeper: 'zk://zk:2181/navstar' } }),
    )
    const otherKinds = Object.values(RECORD_KINDS).filter((kind) => kind !== record.kind)
    records.update(
      otherKinds.map((kind) => rowOf(PEER.id, { ...record, kind })),
      true,
    )
    records.update([rowOf(PEER.id, { ...record, key: `${record.kind}/` })])
    expect(origins).toEqual([])
    records.update([rowOf(PEER.id, record)])
    expect(origins).toEqual(['adopted'])
  })

  test.for([
    ['127.0.0.1', ['created']],
    ['127.9.9.9', []],
  ] as const)('holds the store at %s only if a link has that address', async ([host, expected]) => {
    const { records, origins } = await startDirectory(nodeAt(host))
    records.update([], true)
    expect(origins).toEqual(expected)
  })

  test('creates the first placement only after it has read its peers’ records', async () => {
    const { records, origins } = await startDirectory(nodeAt(SELF.endpoint.address))
    expect(origins).toEqual([])
    records.update([], true)
    expect(origins).toEqual(['created'])
  })

  test.for<[string, Member, Member]>([
    [
      'takes the store over from a dead holder at its own endpoint',
      { ...PEER, state: 'dead', endpoint: SELF.endpoint },
      SELF,
    ],
    [
      'leaves the store to a running holder at its own endpoint',
      { ...PEER, endpoint: SELF.endpoint },
      PEER,
    ],
    ['leaves the store to a dead holder elsewhere', { ...PEER, state: 'dead' }, PEER],
  ])('%s', async ([, holder, expected]) => {
    const { directory, members, receive } = await startDirectory(FILE)
    receive({ moves: 1 })
    members.update([[holder.id, holder]])
    expect(directory.placement).toMatchObject({
      moves: 1,
      generation: expected === SELF ? 1 : 0,
      target: { node: expected.id },
    })
  })

  test.for([SELF, PEER])(
    'takes over from a forgotten holder only at its own address ($endpoint.address)',
    async ({ id, endpoint }) => {
      const { directory, receive } = await startDirectory(FILE, [])
      receive({ moves: 1, target: { node: PEER.id, address: endpoint.address } })
      expect(holderOf(directory.placement)?.node).toBe(id)
    },
  )
})

describe('a peer', () => {
  const storeOf = (kind: string, id?: string): StoreAdvertisement => ({ kind, location: kind, id })

  function compare(
    own: StoreAdvertisement,
    theirs?: StoreAdvertisement,
    state: MemberState = 'alive',
  ) {
    const clock = new VirtualClock()
    const records = new Table<GossipRecordId, ClusterRecord>()
    const vtep = { kind: RECORD_KINDS.vtep, schema: 1, key: 'node', value: Buffer.from('{}') }
    records.update([rowOf(SELF.id, vtep), rowOf(PEER.id, vtep)], true)
    const members = tableOfMembers([SELF, { ...PEER, state }])
    const advertisements = new Map(theirs && [[PEER.id, theirs]])
    const agreement = new StoreAgreement(clock, { self: SELF.id, members, records, advertisements })
    agreement.setOwn(own)
    const differsAfter = (durationMs: number) => {
      clock.leap(durationMs)
      agreement.setOwn(own)
      agreement.compare([PEER.id])
      return agreement.problem !== undefined
    }
    return { records, differsAfter }
  }

  test.for<[string, StoreAdvertisement, StoreAdvertisement, number]>([
    ['another file', storeOf('file', 'a'), storeOf('file', 'b'), 2000],
    ['another kind of store', storeOf('file'), storeOf('zookeeper'), 2000],
    ['another ZooKeeper', storeOf('zookeeper', 'a'), storeOf('zookeeper', 'b'), 15_000],
    ['another holder in its option', embedded(), storeOf('node', '192.0.2.9'), 2000],
    ['the placement before a move', embedded({ moves: 1, id: 'new' }), embedded(), 2000],
    ['a file after a move', embedded({ moves: 1 }), storeOf('file', 'a'), 2000],
  ])('with %s is reported after a grace period', ([, left, right, graceMs]) => {
    for (const { differsAfter } of [compare(left, right), compare(right, left)])
      expect([differsAfter(graceMs - 1), differsAfter(1)]).toEqual([false, true])
  })

  test.for<[string, StoreAdvertisement, StoreAdvertisement]>([
    ['has not read the store’s id', storeOf('file', 'a'), storeOf('file')],
    ['awaits the same placement', storeOf('node', 'a'), storeOf('node', 'a')],
    ['names the holder', embedded(), storeOf('node', '192.0.2.1')],
    ['names the origin', embedded(), storeOf('node', 'store.example')],
    ['will follow a move', embedded({ moves: 1 }), storeOf('node', '192.0.2.9')],
  ])('that %s is not reported', ([, left, right]) => {
    for (const { differsAfter } of [compare(left, right), compare(right, left)])
      expect(differsAfter(60_000)).toBe(false)
  })

  test.for([storeOf('file'), undefined])(
    'is reported only if it runs and its records are current (%o)',
    (theirs) => {
      expect(compare(embedded(), theirs, 'unmanaged').differsAfter(2000)).toBe(false)
      const { records, differsAfter } = compare(embedded(), theirs)
      expect(differsAfter(2000)).toBe(true)
      records.update([], false)
      expect(differsAfter(0)).toBe(false)
    },
  )

  test('that advertises no store may share a configured ZooKeeper', () => {
    expect(compare(storeOf('zookeeper', 'a')).differsAfter(60_000)).toBe(false)
  })
})
