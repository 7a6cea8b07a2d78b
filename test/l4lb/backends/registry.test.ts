import { beforeEach, describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { encodeBackends, peerBackendKey } from '../../../src/l4lb/backends/codec.ts'
import { BackendRegistry } from '../../../src/l4lb/backends/registry.ts'
import { VipAllocator } from '../../../src/l4lb/vips/allocator.ts'
import type { BackendRecord } from '../../../src/model/backend.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { MAX_VIPS_PER_NODE } from '../../../src/model/limits.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  toRecordId,
} from '../../../src/model/record.ts'
import { formatEndpoint } from '../../../src/model/vip.ts'
import { testContext } from '../../context.ts'
import { ip, nodeId, port, record, vip } from '../records.ts'
import { FakeGossip, FakeNode } from '../vips/cluster-nodes.ts'

const RANGES = [{ first: ip('11.0.0.0'), last: ip('11.0.0.255') }]
const other = nodeId(2)
const third = nodeId(3)
const there = record({ address: ip('10.0.0.2'), nodeIp: ip('10.0.0.2') })

let node: FakeNode

beforeEach(async () => {
  node = await FakeNode.start({ number: 1, ranges: RANGES })
  return () => node.close()
})

function published(...backends: readonly BackendRecord[]): Map<LocalRecordId, LocalRecord> {
  const groups = Map.groupBy(backends, (backend) => JSON.stringify([backend.vip, backend.vipPort]))
  const records = [...groups.values()].map((group) => encodeBackends(group).record)
  return new Map(records.flatMap((each) => (each ? [[localIdOf(each), each] as const] : [])))
}

/** Lists the endpoints, such as `10.0.0.2:8080`, each followed by its reachability if it has one. */
function shown(): string[] {
  const rows = [...node.cluster.records.snapshot.rows.values()]
  return rows.map((each) => `${formatEndpoint(each)} ${each.reachability ?? ''}`.trim()).sort()
}

describe('the backends of the cluster', () => {
  test('include local backends immediately, and those of peers', () => {
    node.set(record(), true)
    expect(shown()).toEqual(['10.0.0.1:8080'])
    node.gossip.receiveRecords(other, published(there))
    expect(shown()).toEqual(['10.0.0.1:8080', '10.0.0.2:8080'])
    node.set(record(), false)
    node.gossip.receiveRecords(other, published())
    expect(shown()).toEqual([])
  })

  test('are complete once the local backends and the records of all nodes are', () => {
    node.own.update([], true)
    expect(node.cluster.records.snapshot.isComplete).toBe(false)
    node.gossip.records.update([], true)
    expect(node.cluster.records.snapshot.isComplete).toBe(true)
  })

  test('stay separate when two nodes publish the same endpoint', () => {
    node.gossip.receiveRecords(other, published(there))
    node.gossip.receiveRecords(third, published(there))
    expect(shown()).toEqual(['10.0.0.2:8080', '10.0.0.2:8080'])
    node.gossip.receiveRecords(third, published())
    expect(shown()).toEqual(['10.0.0.2:8080'])
  })

  test('share one VIP object, unless their labels differ', () => {
    const vips = ['/web', '/web', 'web'].map((label, at) => {
      node.gossip.receiveRecords(nodeId(2 + at), published(record({ vip: vip(label) })))
      return node.cluster.publishedBy(nodeId(2 + at))[0]?.vip
    })
    expect(vips[1]).toBe(vips[0])
    expect(vips[2]).toEqual(vip('web'))
  })

  test('have no `local` endpoint when a peer publishes this node’s address', () => {
    const local = { address: ip('9.0.1.5'), port: port(80) }
    node.gossip.receiveRecords(other, published(record({ local })))
    const [found] = node.cluster.records.snapshot.rows.values()
    expect(found).toMatchObject({ nodeIp: '10.0.0.1', node: other })
    expect(found).not.toHaveProperty('local')
  })

  test.each([
    ['alive', ['10.0.0.2:8080', '10.0.0.3:8080']],
    ['unmanaged', ['10.0.0.2:8080', '10.0.0.3:8080']],
    ['suspect', ['10.0.0.2:8080 suspect', '10.0.0.3:8080']],
    ['dead', ['10.0.0.2:8080 dead', '10.0.0.3:8080']],
    ['left', ['10.0.0.3:8080']],
    [undefined, ['10.0.0.3:8080']],
  ] as const)('of a node that is %s are %j, and back when it is alive again', (state, expected) => {
    node.gossip.receiveRecords(other, published(there))
    node.gossip.receiveRecords(third, published(record({ address: ip('10.0.0.3') })))
    const before = node.cluster.records.snapshot.rows
    node.gossip.setState(other, state)
    expect(shown()).toEqual(expected)
    node.gossip.setState(other, 'alive')
    expect(new Map(node.cluster.records.snapshot.rows)).toEqual(new Map(before))
  })

  test('change only for the node whose state changes, and ignore its other properties', () => {
    node.gossip.receiveRecords(other, published(there, record({ vip: vip('/api') })))
    node.gossip.receiveRecords(third, published(record({ address: ip('10.0.0.3') })))
    const changes: number[] = []
    node.cluster.records.onChange(({ keys }) => changes.push(keys.size))
    node.gossip.setState(other, 'alive')
    node.gossip.setState(third, 'suspect')
    expect(changes).toEqual([1])
  })

  test('change only where an updated record differs', () => {
    const api = record({ vip: vip('/api'), address: ip('10.0.0.2') })
    const second = record({ address: ip('10.0.0.2'), port: port(8081), nodeIp: ip('10.0.0.2') })
    node.gossip.receiveRecords(other, published(there, second, api))
    const changes: string[][] = []
    node.cluster.records.onChange(({ keys }) => changes.push([...keys]))
    node.gossip.receiveRecords(other, published(there, { ...second, weight: 0 }, api))
    expect(changes).toEqual([[peerBackendKey(other, second.key)]])
  })

  test('of an unmanaged node are flagged one by one when their probes fail', () => {
    const ports = [8080, 8081, 8082].map((each) => record({ ...there, port: port(each) }))
    node.gossip.receiveRecords(other, published(...ports))
    node.gossip.setState(other, 'unmanaged', {
      backendVerdicts: new Map([
        ['tcp/10.0.0.2:8081', 'suspect'],
        ['tcp/10.0.0.2:8082', 'closed'],
        ['udp/10.0.0.2:8080', 'closed'],
      ]),
    })
    expect(shown()).toEqual(['10.0.0.2:8080', '10.0.0.2:8081 suspect', '10.0.0.2:8082 closed'])
    node.gossip.setState(other, 'alive')
    expect(shown()).toEqual(['10.0.0.2:8080', '10.0.0.2:8081', '10.0.0.2:8082'])
  })

  test('of a dead node stay in use if they run elsewhere and answer', () => {
    node.gossip.receiveRecords(other, published(there, record({ address: ip('10.0.0.9') })))
    const backendVerdicts = new Map([['tcp/10.0.0.9:8080', 'answering']] as const)
    node.gossip.setState(other, 'dead', { backendVerdicts })
    expect(shown()).toEqual(['10.0.0.2:8080 dead', '10.0.0.9:8080'])
  })

  test('report a partition for as long as it lasts', () => {
    node.gossip.setState(other, 'suspect')
    node.gossip.isCutOff = true
    node.gossip.setState(third, 'suspect')
    expect(node.cluster.problems().map(({ code }) => code)).toEqual(['CLUSTER_ISOLATED'])
    node.gossip.isCutOff = false
    node.gossip.setState(third, 'alive')
    expect(node.cluster.problems()).toEqual([])
    expect(node.logged.map(([message]) => message)).toEqual([
      'no peer daemon responds, probing their hosts',
      'peer daemons respond again',
    ])
  })

  test('include only a bounded number of VIPs of one peer', () => {
    const flood = Array.from({ length: 21_000 }, (_, at) =>
      record({ vip: vip(`10.1.${at >> 8}.${at & 255}`) }),
    )
    node.gossip.receiveRecords(other, published(...flood))
    node.gossip.receiveRecords(third, published(there))
    expect(node.cluster.countPublishedBy(other)).toBe(1.25 * MAX_VIPS_PER_NODE)
    expect(node.cluster.countPublishedBy(third)).toBe(1)
    expect(node.cluster.problems()[0]?.code).toBe('QUOTA_EXCEEDED')

    const drained = published(record({ vip: vip('10.1.0.0'), weight: 0 }))
    node.gossip.records.update(
      [...drained].map(([id, each]) => [
        toRecordId(other, id),
        { ...each, node: other, version: 2 },
      ]),
    )
    expect(node.cluster.publishedBy(other).filter(({ weight }) => weight === 0)).toHaveLength(1)
  })

  test('skip invalid records and report them', () => {
    const garbage = { kind: 1, schema: 1, key: 'tcp/web:80', value: new Uint8Array(3) }
    const claim = { kind: 6, schema: 1, key: '4/web.marathon', value: new Uint8Array(3) }
    const records = [garbage, claim].map((each) => [localIdOf(each), each] as const)
    node.gossip.receiveRecords(other, new Map([...published(there), ...records]))
    expect(shown()).toEqual(['10.0.0.2:8080'])
    expect(node.logged).toHaveLength(2)
    expect(node.cluster.problems().map(({ code }) => code)).toEqual([
      'RECORD_INVALID',
      'RECORD_INVALID',
    ])
    node.gossip.receiveRecords(other, published(there))
    expect(node.cluster.problems()).toEqual([])
  })
})

describe('a registry', () => {
  test('is incomplete while the local backends are', () => {
    node.gossip.records.update([], true)
    expect(node.cluster.records.snapshot.isComplete).toBe(false)
  })

  test('ignores the records that this node published before a restart', () => {
    node.gossip.receiveRecords(node.id, published(record()))
    expect(shown()).toEqual([])
  })

  test('starts with the backends that exist already', () => {
    node.set(record(), true)
    node.gossip.receiveRecords(other, published(there))
    const inputs = {
      localBackends: node.own,
      gossip: node.gossip,
      allocator: new VipAllocator(RANGES),
    }
    expect(new BackendRegistry(testContext(), inputs).records.snapshot.rows.size).toBe(2)
  })

  test.for(['closed', 'dead'] as const)(
    'prefers the verdict %s to a suspicion, and drops a node that left',
    (verdict) => {
      node.gossip.receiveRecords(other, published(there))
      const backendVerdicts = new Map([['tcp/10.0.0.2:8080', verdict]])
      node.gossip.setState(other, 'suspect', { backendVerdicts })
      expect(shown()).toEqual([`10.0.0.2:8080 ${verdict}`])
      node.gossip.setState(other, 'left', { backendVerdicts })
      expect(shown()).toEqual([])
    },
  )

  test.for<Partial<BackendRecord>>([
    { drainReason: 'killing' },
    { nodeIp: ip('10.0.0.7') },
    { options: { drain: 5 } },
  ])('applies a change of only %o', (change) => {
    const drained = { ...there, weight: 0 }
    for (const each of [drained, { ...drained, ...change }])
      node.gossip.receiveRecords(other, published(each))
    expect([...node.cluster.records.snapshot.rows.values()]).toMatchObject([change])
  })

  test('forgets the claim of a peer on a name with its last backend', () => {
    const claimants = () => node.cluster.peerSetsOfName('web.marathon').map(([first]) => first.node)
    for (const peer of [other, third]) node.gossip.receiveRecords(peer, published(there))
    node.gossip.receiveRecords(other, published())
    expect(claimants()).toEqual([third])
    node.gossip.receiveRecords(third, published())
    expect(claimants()).toEqual([])
  })
})

test('a peer has at most 125,000 backends, and can still update them', () => {
  const gossip = new FakeGossip(nodeId(1))
  const registry = new BackendRegistry(testContext(), {
    localBackends: node.own,
    gossip,
    allocator: node.addresses,
  })
  const many = Array.from({ length: 12_000 }, (_, at) =>
    record({ vip: there.vip, port: port(1 + at) }),
  )
  const encoded = encodeBackends(many).record ?? expect.unreachable()
  for (const vipPort of [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 11]) {
    const own = { ...encoded, key: encoded.key.replace(':80', `:${vipPort}`) }
    gossip.records.update([
      [toRecordId(other, localIdOf(own)), { ...own, node: other, version: 1 }],
    ])
  }
  expect(registry.countPublishedBy(other)).toBe(125_000)
})

test('an encrypted cluster reaches a host port only at the VTEP address of its node', async () => {
  const tunnelAddresses = new Table<Ip, Ip>()
  const inputs = {
    localBackends: node.own,
    gossip: node.gossip,
    allocator: new VipAllocator(RANGES),
  }
  const registry = new BackendRegistry(testContext(), { ...inputs, tunnelAddresses })
  const targets = () =>
    [...registry.records.snapshot.rows.values()]
      .map((each) => formatEndpoint(each.local ?? each))
      .sort()
  node.gossip.receiveRecords(other, published(there))
  expect(targets()).toEqual(['10.0.0.2:8080'])
  tunnelAddresses.update([[ip('10.0.0.1'), ip('10.0.0.1')]])
  expect(targets()).toEqual([])
  node.set(record({ address: there.address, port: port(5432) }), true)
  tunnelAddresses.update([[there.address, ip('44.128.0.2')]])
  expect(targets()).toEqual(['44.128.0.2:5432', '44.128.0.2:8080'])
  registry.close()
})
