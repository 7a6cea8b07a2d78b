import { describe, expect, test } from 'vitest'
import { compareMembers } from '../../../../src/gossip/engine/replication/anti-entropy.ts'
import { MemberList } from '../../../../src/gossip/engine/swim/members.ts'
import type { MemberSummary } from '../../../../src/gossip/wire/messages.ts'
import { announce, nodeOf, signerOf, suspect } from '../nodes.ts'

const A = nodeOf('a')

/** Returns the messages for a peer with the given row of `a`. */
function said(
  own: Partial<MemberSummary>,
  their: Partial<MemberSummary> | undefined,
): Record<string, unknown> {
  const membership = new MemberList(() => undefined, 4)
  const { incarnation = 2, isSuspected = false, storedVersion = 5 } = own
  membership.announce(announce(signerOf('a'), { incarnation }))
  if (isSuspected) membership.suspect(suspect(signerOf('b'), A, incarnation), 0)
  membership.setStoredVersion(A, storedVersion)
  const row = { node: A, incarnation: 2, isSuspected: false, storedVersion: 5, ...their }
  const { messages, missing } = compareMembers(membership, {
    nodes: [A],
    unknownNodes: [],
    peerRows: new Map(their === undefined ? [] : [[A, row]]),
  })
  return {
    kinds: messages.map(({ kind }) => kind).join(' '),
    missing: missing.map((m) => m.version),
  }
}

describe('a comparison of rows', () => {
  test.each([
    { when: 'all is the same', own: {}, their: {}, kinds: '' },
    { when: 'the peer does not know it', own: {}, their: undefined, kinds: 'alive have' },
    {
      when: 'the peer does not know it and it is suspect',
      own: { isSuspected: true },
      their: undefined,
      kinds: 'alive suspect have',
    },
    { when: 'the peer is behind', own: {}, their: { incarnation: 1 }, kinds: 'alive' },
    {
      when: 'the peer is behind, and the suspicion is current',
      own: { isSuspected: true },
      their: { incarnation: 1, isSuspected: true },
      kinds: 'alive suspect',
    },
    { when: 'the peer is ahead', own: {}, their: { incarnation: 3 }, kinds: 'want-members' },
    {
      when: 'the peer is ahead of a suspicion',
      own: { isSuspected: true },
      their: { incarnation: 3 },
      kinds: 'want-members',
    },
    {
      when: 'only this node knows the suspicion',
      own: { isSuspected: true },
      their: {},
      kinds: 'suspect',
    },
    {
      when: 'only the peer knows the suspicion',
      own: {},
      their: { isSuspected: true },
      kinds: 'want-members',
    },
    {
      when: 'both have the suspicion',
      own: { isSuspected: true },
      their: { isSuspected: true },
      kinds: '',
    },
    {
      when: 'the peer stores an older version',
      own: {},
      their: { storedVersion: 4 },
      kinds: 'have',
    },
    {
      when: 'the peer stores a newer version',
      own: {},
      their: { storedVersion: 6 },
      kinds: '',
      missing: [6],
    },
    {
      when: 'this node stores no records',
      own: { storedVersion: 0 },
      their: {},
      kinds: '',
      missing: [5],
    },
    {
      when: 'neither node stores records',
      own: { storedVersion: 0 },
      their: { storedVersion: 0 },
      kinds: '',
    },
  ])('sends "$kinds" when $when', ({ own, their, kinds, missing = [] }) => {
    expect(said(own, their)).toEqual({ kinds, missing })
  })

  test('requests unknown nodes, and their records if they have any', () => {
    const membership = new MemberList(() => undefined, 4)
    const row = { incarnation: 1, isSuspected: false }
    const [b, c] = [nodeOf('b'), nodeOf('c')]
    const peerRows = new Map([
      [b, { ...row, node: b, storedVersion: 3 }],
      [c, { ...row, node: c, storedVersion: 0 }],
    ])
    expect(compareMembers(membership, { nodes: [], unknownNodes: [b, c], peerRows })).toEqual({
      messages: [{ kind: 'want-members', nodes: [b, c] }],
      missing: [{ node: b, version: 3 }],
    })
  })
})
