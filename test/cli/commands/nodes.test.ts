/** Tests `navstar nodes list` and `navstar nodes forget` together with the API routes that they call. */

import { describe, expect, test, vi } from 'vitest'
import type { ApiRoutes } from '../../../src/api/route.ts'
import { describeGossip, nodeRoutes } from '../../../src/api/routes/nodes.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type { Gossip } from '../../../src/gossip/gossip.ts'
import { RpcEndpoint } from '../../../src/gossip/rpc.ts'
import { QuotaProblems, RecentEvictions } from '../../../src/gossip/runner.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import { ip } from '../../l4lb/records.ts'
import { tickClock } from '../../tick-clock.ts'
import { navstar, serveRoutes } from '../run-navstar.ts'

const SELF = 'a'.repeat(32) as NodeId

function member(id: string, state: MemberState, given: Partial<Member> = {}): Member {
  return {
    id: id.repeat(32 / id.length) as NodeId,
    endpoint: { address: ip('fd00::1'), port: 62_501 },
    state,
    incarnation: 3,
    isSelf: id === 'a',
    replicatedVersion: 7,
    knownVersion: 7,
    recordCount: 2,
    ...given,
  }
}

function gossipOf(members: readonly Member[], given: Partial<Gossip> = {}): Gossip {
  const records: Gossip['records'] = new Table()
  records.replace(new Map())
  return {
    rpc: new RpcEndpoint(
      { clock: tickClock, log: silentLog },
      { self: SELF, members: new Table(), send: () => undefined },
    ),
    lastRotation: { members: [], removed: [] },
    rotateKey: async () => ({ offline: [], failed: [] }),
    evictions: new RecentEvictions(tickClock, new Table()),
    quotaProblems: new QuotaProblems(silentLog),
    self: SELF,
    clusterId: 'blue',
    note: undefined,
    joinBlocker: undefined,
    isCloneCheckPending: false,
    whenJoinSettled: Promise.resolve(),
    members: new Table(),
    records,
    secrets: new Table(),
    currentMembers: () => members,
    endpoint: () => ({ address: ip('10.0.0.1'), port: 62_501 }),
    isIsolated: () => false,
    isHostBusy: () => false,
    publish: () => undefined,
    probeBackendsFrom: () => undefined,
    announceStop: async () => undefined,
    report: () => undefined,
    hint: () => undefined,
    onHint: () => () => undefined,
    agentGone: () => undefined,
    onAgentGone: () => () => undefined,
    forget: () => {
      throw new Error('asked')
    },
    confirmIdentity: () => undefined,
    leave: async () => undefined,
    ...given,
  }
}

/** Runs a command against an API server that is backed by this gossip component. */
const run = (gossip: Gossip, ...args: readonly string[]) => runWith({}, gossip, ...args)

async function runWith(otherRoutes: ApiRoutes, gossip: Gossip, ...args: readonly string[]) {
  const nodes = gossip.currentMembers().map(({ id, endpoint, state, isSelf }) => {
    const hostname = `host-${id[0]}.example`
    return { id, host: endpoint.address, hostname, state, isSelf, backends: 0, problems: [] }
  })
  const routes = {
    ...nodeRoutes(gossip),
    ...otherRoutes,
    '/v1/navstar/cluster/nodes': () => ({ nodes }),
  }
  return navstar(...args, await serveRoutes(routes))
}

test('lists nodes with their gossip state, and marks the local node', async () => {
  const members = [
    member('b', 'suspect', { replicatedVersion: 5, rttMs: 0.42, isEvicted: true }),
    member('c', 'alive', { replicatedVersion: 0 }),
    member('a', 'alive'),
  ]
  const { status, stdout } = await run(gossipOf(members), 'nodes')
  expect({ status, lines: stdout.split('\n') }).toEqual({
    status: 0,
    lines: [
      'cluster blue',
      '  id        address  hostname        zone  version  dataplane  backends  rtt ms  state',
      '  bbbbbbbb  fd00::1  host-b.example  -     -        -          0         0.4     suspect, evicted, some records unsynced',
      '  cccccccc  fd00::1  host-c.example  -     -        -          0         -       alive, all records unsynced',
      '* aaaaaaaa  fd00::1  host-a.example  -     -        -          0         -       alive',
    ],
  })
})

test.for<[string, number, RegExp, Partial<Gossip>]>([
  ['that is partitioned prints a warning first', 1, /^PARTITIONED: /, { isIsolated: () => true }],
  ['alone', 0, /^no cluster: this node is standalone\n/, { clusterId: undefined }],
  [
    'that is still syncing reports that',
    0,
    /^cluster blue \(still syncing/,
    { records: new Table() },
  ],
])('a node %s', async ([, status, stdout, given]) => {
  const answer = await run(gossipOf([member('a', 'alive')], given), 'nodes')
  expect(answer).toMatchObject({ status, stdout: expect.stringMatching(stdout) })
})

test('a reinstalled host replaces its predecessor, and does not evict itself', async () => {
  const all = [
    {
      node: 'b'.repeat(32),
      address: '10.0.0.2',
      issuer: 'c'.repeat(32),
      issuerAddress: '10.0.0.2',
      atMs: 0,
    },
  ]
  const gossip = gossipOf([member('a', 'alive')], {
    evictions: { all } as unknown as Gossip['evictions'],
  })
  expect((await run(gossip, 'nodes', 'list')).stdout).toContain(
    '10.0.0.2 (bbbbbbbb) was replaced by cccccccc',
  )
})

test('the status counts members by state, and those with missing records', () => {
  const members = [
    member('a', 'alive'),
    member('b', 'dead', { replicatedVersion: 5 }),
    member('c', 'left', { replicatedVersion: 0 }),
  ]
  expect(describeGossip(gossipOf(members))).toEqual({
    self: SELF,
    clusterId: 'blue',
    listen: '10.0.0.1:62501',
    isIsolated: false,
    isComplete: true,
    members: { alive: 1, unmanaged: 0, suspect: 0, dead: 1, left: 1 },
    records: 0,
    missingVersions: 1,
  })
})

test('a node leaves on request, unless it is standalone', async () => {
  let count = 0
  const leave = async (given: Partial<Gossip>) => {
    const routes = nodeRoutes(gossipOf([], { leave: async () => void count++, ...given }))
    return routes['POST /v1/navstar/leave']?.(new URLSearchParams(), {})
  }
  expect(await leave({})).toEqual({ left: SELF })
  await expect(leave({ clusterId: undefined })).rejects.toThrow('is standalone')
  expect(count).toBe(1)
})

describe('nodes forget', () => {
  const reused = { endpoint: { address: ip('10.99.0.3'), port: 62_501 } }
  const members = [
    member('a', 'alive'),
    member('b', 'dead'),
    member('c', 'suspect'),
    member('d', 'dead', reused),
    member('e', 'alive', reused),
  ]
  const forget = (id: NodeId) => {
    const found = members.find((each) => each.id === id)
    const attempt = `forget ${id}`
    if (found === undefined) throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', { attempt })
    if (found.state === 'alive') throw new NavstarError('GOSSIP_MEMBER_ALIVE', { attempt })
    return { member: found, isPending: found.state === 'suspect' }
  }
  const gossip = gossipOf([...members, member('cd', 'left')], { forget })

  test.each([
    ['its id', 'b'.repeat(32), 'node bbbbbbbb at [fd00::1]:62501 is forgotten; all nodes will'],
    ['a prefix of its id', 'bbbb', 'node bbbbbbbb at [fd00::1]:62501 is forgotten; all nodes will'],
    [
      'how only its id begins',
      'cccc',
      'node cccccccc at [fd00::1]:62501 is suspect: it is forgotten',
    ],
    ['its address, which a live node has too', '10.99.0.3', 'node dddddddd at 10.99.0.3:62501 is'],
    ['its gossip endpoint', '10.99.0.3:62501', 'node dddddddd'],
    ['its hostname', 'host-b.example', 'node bbbbbbbb'],
    ['its short hostname', 'HOST-B', 'node bbbbbbbb'],
  ])('accepts %s', async (_name, node, text) => {
    const answer = await run(gossip, 'nodes', 'forget', node)
    expect(answer).toMatchObject({ status: 0, stdout: expect.stringContaining(text) })
  })

  test.each([
    ['a typo', 'hots-b.example', 'Did you mean host-b.example?'],
    ['an empty id', '', 'GOSSIP_MEMBER_UNKNOWN: '],
    ['an ambiguous address', 'fd00::1', 'may mean bbbbbbbb at fd00::1, cccccccc'],
    ['an unknown prefix', 'f', 'GOSSIP_MEMBER_UNKNOWN: '],
    ['an unknown id', 'f'.repeat(32), 'GOSSIP_MEMBER_UNKNOWN: '],
    ['the id of a live member', SELF, 'and then run `navstar leave` there'],
  ])('rejects %s', async (_name, node, text) => {
    const answer = await run(gossip, 'nodes', 'forget', node)
    expect(answer).toMatchObject({ status: 1, stderr: expect.stringContaining(text) })
  })

  test('rejects a request without a body', () => {
    const call = nodeRoutes(gossip)['POST /v1/navstar/nodes/forget']
    expect(() => call?.(new URLSearchParams(), undefined)).toThrow('not a node id')
  })
})

describe('nodes remove', () => {
  const members = [
    member('a', 'alive'),
    member('b', 'dead'),
    member('c', 'dead'),
    member('d', 'left'),
  ]
  const [, lost, offline] = members.map(({ id }) => id)

  test('gives the key to the other members, names those that are offline, and can be repeated', async () => {
    const rotations: Gossip['lastRotation'][] = []
    const rotateKey: Gossip['rotateKey'] = async (rotation) => {
      rotations.push(rotation)
      return { offline: rotation.members.slice(1), failed: [] }
    }
    const first = await run(gossipOf(members, { rotateKey }), 'nodes', 'remove', 'host-b', '--yes')
    expect(first.stdout).toMatch(new RegExp(`are offline.*\\n  ${offline}`))
    expect(rotations).toMatchObject([{ members: [SELF, offline], removed: [{ id: lost }] }])
    const later = gossipOf(members.toSpliced(1, 1), {
      rotateKey,
      lastRotation: rotations[0] as never,
    })
    expect((await run(later, 'nodes', 'remove', 'host-b', '--yes')).status).toBe(0)
    expect(rotations[1]).toEqual(rotations[0])
  })

  test('fails if a running member does not confirm the key', async () => {
    const gossip = gossipOf(members, { rotateKey: async () => ({ offline: [], failed: [SELF] }) })
    const { status, stdout } = await run(gossip, 'nodes', 'remove', 'host-b', '--yes')
    expect([status, stdout.includes('did not confirm')]).toEqual([1, true])
  })

  test('fails if it cannot find out whether the store was on the removed node', async () => {
    const gossip = gossipOf(members, { rotateKey: async () => ({ offline: [], failed: [] }) })
    const routes = { '/v1/navstar/store': () => Promise.reject(new Error('broken')) }
    const { status, stdout } = await runWith(routes, gossip, 'nodes', 'remove', 'host-b', '--yes')
    expect([status, stdout.includes('Removed')]).toEqual([1, false])
  })

  test.each([
    [['host-a', '--yes'], 'navstar leave'],
    [['fd00::1', '--yes'], 'may mean'],
    [['e'.repeat(32), '--yes'], 'GOSSIP_MEMBER_UNKNOWN'],
    [['nobody', '--yes'], 'GOSSIP_MEMBER_UNKNOWN'],
    [['host-b'], 'NOT_CONFIRMED'],
  ])('changes nothing for %j', async (words, text) => {
    const rotateKey = () => Promise.reject(new Error('asked'))
    const { stderr } = await run(gossipOf(members, { rotateKey }), 'nodes', 'remove', ...words)
    expect(stderr).toContain(text)
  })
})

describe('the API', () => {
  const post = async (gossip: Gossip, path: string, body: unknown = {}) =>
    nodeRoutes(gossip)[`POST /v1/navstar/${path}`]?.(new URLSearchParams(), body)

  test.each([
    ['excludes this node', { members: ['b'.repeat(32)], removed: [] }],
    ['has a malformed id', { members: [SELF, 'b'], removed: [] }],
  ])('refuses a rotation that %s', async (_, body) => {
    await expect(post(gossipOf([]), 'keys/rotate', body)).rejects.toMatchObject({
      code: 'ADMIN_REQUEST_INVALID',
    })
  })

  test('forgets a node by a prefix only if exactly one id has it', async () => {
    const gossip = gossipOf([member('bc', 'dead'), member('bd', 'dead')], {
      forget: (id) => ({ member: member(id, 'dead'), isPending: false }),
    })
    const forget = (node: string) => post(gossip, 'nodes/forget', { node })
    expect(await forget('bdb')).toMatchObject({ id: 'bd'.repeat(16) })
    await expect(forget('b')).rejects.toThrow('2 ids have this prefix')
    await expect(forget('c')).rejects.toMatchObject({ code: 'GOSSIP_MEMBER_UNKNOWN' })
    await expect(forget('')).rejects.toThrow('not a node id')
  })

  test('the identity can be confirmed without a peer', async () => {
    const gossip = gossipOf([], { confirmIdentity: vi.fn() })
    await post(gossip, 'confirm-identity')
    expect(gossip.confirmIdentity).toHaveBeenCalledOnce()
  })
})

describe('a removal', () => {
  const [B, C] = ['b'.repeat(32), 'c'.repeat(32)]
  const members = [member('b', 'alive'), member('c', 'alive'), member('a', 'alive')]

  test('of several nodes gives the key to none of them', async () => {
    const rotateKey = vi.fn(gossipOf([]).rotateKey)
    const { stdout } = await run(
      gossipOf(members, { rotateKey }),
      'nodes',
      'remove',
      'host-b,host-c',
      '--yes',
    )
    expect(stdout).toMatch(new RegExp(`revoked:.*${B}.*${C}.*new cluster key.*${SELF}`, 's'))
    expect(rotateKey.mock.calls).toMatchObject([
      [{ members: [SELF], removed: [{ id: B }, { id: C }] }],
    ])
  })

  test('by id is not blocked by a node that uses that id as its host name', async () => {
    const rotateKey = vi.fn(gossipOf([]).rotateKey)
    const nodes = members.map((each) => ({ ...each, host: '10.0.0.1', hostname: B }))
    const routes = {
      ...nodeRoutes(gossipOf(members, { rotateKey })),
      '/v1/navstar/cluster/nodes': () => ({ nodes }),
    }
    await navstar('nodes', 'remove', B, '--yes', await serveRoutes(routes))
    expect(rotateKey.mock.calls).toMatchObject([[{ members: [C, SELF], removed: [{ id: B }] }]])
  })

  test.each([
    { on: 'the removed node', holder: { id: B }, expected: [{ target: SELF }] },
    { on: 'another member', holder: { id: C }, expected: [] },
    { on: 'ZooKeeper', holder: undefined, expected: [] },
  ])(
    'rebuilds the store only if it was lost, with the store on $on',
    async ({ holder, expected }) => {
      const moves: unknown[] = []
      const routes: ApiRoutes = {
        '/v1/navstar/store': () => ({ holder }),
        'POST /v1/navstar/store/move': (_, body) => moves.push(body),
      }
      const { status } = await runWith(
        routes,
        gossipOf(members),
        'nodes',
        'remove',
        'host-b',
        '--yes',
      )
      expect([status, moves]).toEqual([0, expected])
    },
  )
})
