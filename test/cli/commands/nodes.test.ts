/** Tests `navstar nodes` and `navstar leave` together with the API routes that they call. */

import { describe, expect, test } from 'vitest'
import { createMembershipRoutes, describeGossipStatus } from '../../../src/api/routes/nodes.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type { Gossip } from '../../../src/gossip/gossip.ts'
import { CertificateProblems } from '../../../src/gossip/identity/certificate-problems.ts'
import { PeerRpcEndpoint } from '../../../src/gossip/rpc.ts'
import { RecentEvictions, RecordQuotaProblems } from '../../../src/gossip/runner.ts'
import type { Member, MemberState, NodeId } from '../../../src/model/node.ts'
import { ip } from '../../l4lb/records.ts'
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
    rpc: new PeerRpcEndpoint(new Table(), systemClock, () => undefined),
    orders: { send: async () => undefined, handle: () => undefined },
    evictions: new RecentEvictions(systemClock, new Table()),
    hasPreviousVersionMember: () => false,
    certificates: new CertificateProblems(
      { clock: systemClock, log: silentLog },
      new Table(),
      undefined,
    ),
    quotaProblems: new RecordQuotaProblems(silentLog),
    self: SELF,
    clusterId: 'blue',
    note: undefined,
    revocationProblem: undefined,
    joinBlocker: undefined,
    isCloneCheckPending: false,
    whenJoinSettled: Promise.resolve(),
    members: new Table(),
    records,
    secrets: new Table(),
    currentMembers: () => members,
    endpoint: () => ({ address: ip('10.0.0.1'), port: 62_501 }),
    isIsolated: () => false,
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
    leave: async () => undefined,
    ...given,
  }
}

/** Runs a command against an API server that is backed by this gossip component. */
async function run(gossip: Gossip, ...args: readonly string[]) {
  return navstar(...args, await serveRoutes(createMembershipRoutes(gossip)))
}

test('lists nodes sorted by id, and marks the local node', async () => {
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
      '  id        address          state             incarnation  rtt ms  records  unsynced',
      '* aaaaaaaa  [fd00::1]:62501  alive             3            -       2        none',
      '  bbbbbbbb  [fd00::1]:62501  suspect, evicted  3            0.4     2        some',
      '  cccccccc  [fd00::1]:62501  alive             3            -       2        all',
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

test('the status counts members by state, and those with missing records', () => {
  const members = [
    member('a', 'alive'),
    member('b', 'dead', { replicatedVersion: 5 }),
    member('c', 'left', { replicatedVersion: 0 }),
  ]
  expect(describeGossipStatus(gossipOf(members))).toEqual({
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
  const leave = async () => void count++
  const { stdout } = await run(gossipOf([], { leave }), 'leave', '--yes')
  expect({ stdout, count }).toEqual({
    stdout: `node ${SELF} has left; stop the daemon now`,
    count: 1,
  })
  const alone = await run(gossipOf([], { leave, clusterId: undefined }), 'leave', '--yes')
  expect(alone).toMatchObject({ status: 1, stderr: expect.stringContaining('is standalone') })
  expect(count).toBe(1)
})

describe('nodes forget', () => {
  const members = [member('a', 'alive'), member('b', 'dead'), member('c', 'suspect')]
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
    ['a prefix of its id', 'b', 'node bbbbbbbb at [fd00::1]:62501 is forgotten; all nodes will'],
    [
      'how only its id begins',
      'cc',
      'node cccccccc at [fd00::1]:62501 is suspect: it is forgotten',
    ],
  ])('accepts %s', async (_name, node, text) => {
    const answer = await run(gossip, 'nodes', 'forget', node)
    expect(answer).toMatchObject({ status: 0, stdout: expect.stringContaining(text) })
  })

  test.each([
    ['no id', 'web.1', 'ADMIN_REQUEST_INVALID: '],
    ['an empty id', '', 'ADMIN_REQUEST_INVALID: '],
    ['an ambiguous prefix', 'c', 'ADMIN_REQUEST_INVALID: '],
    ['an unknown prefix', 'f', 'GOSSIP_MEMBER_UNKNOWN: '],
    ['an unknown id', 'f'.repeat(32), 'GOSSIP_MEMBER_UNKNOWN: '],
    ['the id of a live member', SELF, 'and then run `navstar leave --yes` there'],
  ])('rejects %s', async (_name, node, text) => {
    const answer = await run(gossip, 'nodes', 'forget', node)
    expect(answer).toMatchObject({ status: 1, stderr: expect.stringContaining(text) })
  })

  test('rejects a request without a body', () => {
    const call = createMembershipRoutes(gossip)['POST /v1/navstar/nodes/forget']
    expect(() => call?.(new URLSearchParams(), undefined)).toThrow('not a node id')
  })
})
