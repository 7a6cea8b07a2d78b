/** Which nodes one whole engine admits, keeps and removes. The tests write its peers' messages. */
import { describe, expect, test } from 'vitest'
import type { Effect, EngineInput } from '../../../src/gossip/engine/effects.ts'
import { GossipEngine } from '../../../src/gossip/engine/engine.ts'
import type { SavedMember } from '../../../src/gossip/engine/saved-state.ts'
import { ENGINE_DEFAULTS } from '../../../src/gossip/engine/settings.ts'
import type { AliveMessage, Message } from '../../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { announce, endpointOf, evictionOf, nodeOf, signerOf, suspect } from './nodes.ts'
import { change } from './replication/record-sets.ts'
import { ownerOf } from './replication-fixture.ts'

const FORMER_KEY_PROOF = new Uint8Array(16).fill(1)
const RETENTION_MS = 60_000
const SUSPICION_MS = 30_000
const OWN_ENDPOINT = endpointOf(1)
/** The peers answer no ping, so the engine must not start probes by itself. */
const NEVER_MS = 1e12

const endpointNamed = (name: string) => endpointOf(name.charCodeAt(0))
const alive = (name: string, fields: Partial<AliveMessage> = {}) =>
  announce(signerOf(name), { endpoint: endpointNamed(name), ...fields })
const left = (name: string) => alive(name, { incarnation: 2, isLeaving: true })
const suspected = (name: string, incarnation = 1) =>
  suspect(signerOf('self'), nodeOf(name), incarnation)

class Node {
  readonly revoked = new Set<NodeId>()
  readonly effects: Effect[] = []
  readonly engine = new GossipEngine({
    signer: signerOf('self'),
    endpoint: OWN_ENDPOINT,
    incarnation: 1,
    firstVersion: 1,
    seed: 7,
    isRevoked: (node, keyProof) => this.revoked.has(node) || keyProof?.[0] === FORMER_KEY_PROOF[0],
    settings: {
      ...ENGINE_DEFAULTS,
      retentionMs: RETENTION_MS,
      probeIntervalMs: NEVER_MS,
      randomProbeIntervalMs: NEVER_MS,
    },
  })
  nowMs = 0

  constructor(saved: readonly SavedMember[] = []) {
    this.engine.restore(saved, 0)
  }

  handle(input: EngineInput): this {
    this.effects.push(...this.engine.handle(input, this.nowMs))
    return this
  }

  start(given: Partial<Extract<EngineInput, { kind: 'start' }>> = {}): this {
    return this.handle({ kind: 'start', seeds: [], members: [], ...given })
  }

  /** Receives messages from the node `a`. */
  receive(...messages: readonly Message[]): this {
    return this.handle({
      kind: 'received',
      from: nodeOf('a'),
      endpoint: endpointNamed('a'),
      messages,
    })
  }

  pass(durationMs: number): this {
    const endMs = this.nowMs + durationMs
    while (this.nowMs < endMs) {
      this.nowMs = Math.min(endMs, this.engine.nextDueMs)
      this.handle({ kind: 'tick' })
    }
    return this
  }

  save(): SavedMember[] {
    return this.engine.savedNodes().map((node) => this.engine.exportNode(node, 0))
  }

  statesOf(...names: readonly string[]): string {
    return names.map((name) => this.engine.member(nodeOf(name))?.state ?? 'unknown').join(' ')
  }

  /** Clears the effects, and returns the endpoints that were sent a message of this kind. */
  takeRecipients(kind: Message['kind']) {
    return this.effects
      .splice(0)
      .flatMap((effect) =>
        effect.kind === 'send' && effect.messages.some((each) => each.kind === kind)
          ? [effect.to.endpoint]
          : [],
      )
  }

  get milestones(): string[] {
    return this.effects
      .map(({ kind }) => kind)
      .filter((kind) => kind === 'settled' || kind === 'complete')
  }
}

const nodeWith = (...names: readonly string[]) =>
  new Node().start().receive(...names.map((name) => alive(name)))

describe('a revoked node', () => {
  test('is removed with its records, and admitted again only without the revocation', () => {
    const node = nodeWith('a', 'owner').receive(ownerOf({ x: '1' }).deltaFrom(0))
    expect([...node.engine.records()]).toHaveLength(1)
    node.revoked.add(nodeOf('owner'))
    node.handle({ kind: 'revocations-changed' })
    expect([...node.engine.records()]).toEqual([])
    expect(node.receive(alive('owner', { incarnation: 2 })).statesOf('a', 'owner')).toBe(
      'alive unknown',
    )
    node.revoked.clear()
    expect(node.receive(alive('owner')).statesOf('owner')).toBe('alive')
  })

  test('is not restored from the saved state', () => {
    const node = new Node()
    node.revoked.add(nodeOf('b'))
    node.engine.restore(nodeWith('a', 'b', 'c').save(), 0)
    expect(node.statesOf('a', 'b', 'c')).toBe('alive unknown alive')
    node.revoked.add(nodeOf('c'))
    expect(node.start().statesOf('a', 'c')).toBe('alive unknown')
  })
})

describe('an evicted node', () => {
  const evictB = () => nodeWith('a', 'b').receive(left('b'), evictionOf('a', 'b', 2))

  test.each([
    ['without a restart', evictB],
    ['after a restart', () => new Node(evictB().save()).start()],
  ])('is not brought back by an old message for seven retention periods, %s', (_, open) => {
    const node = open()
      .pass(7 * RETENTION_MS - 100)
      .receive(alive('a', { incarnation: 2 }))
    node.takeRecipients('eviction')
    expect(node.receive(alive('b')).pass(99).statesOf('b')).toBe('unknown')
    expect(node.takeRecipients('eviction')).toEqual([endpointNamed('a')])
    expect(node.pass(1).receive(alive('b')).statesOf('b')).toBe('alive')
    expect(node.engine.exportNode(nodeOf('b'), 0).evictedIncarnation).toBe(0)
  })

  test('that has rejoined is no longer saved as removed', () => {
    const { engine } = evictB().receive(alive('b', { incarnation: 3 }))
    expect(engine.exportNode(nodeOf('b'), 0).removedIncarnation).toBe(0)
  })

  test('is removed by a later entry of the saved state', () => {
    const node = new Node([...nodeWith('a', 'b').save(), ...evictB().save()])
    expect(node.statesOf('a', 'b')).toBe('alive unknown')
  })

  test('is marked in the member table while it is still alive', () => {
    const { effects, engine } = nodeWith('a', 'b').receive(evictionOf('a', 'b'))
    expect(effects.findLast(({ kind }) => kind === 'members')).toMatchObject({
      changes: [[nodeOf('b'), { state: 'alive', isEvicted: true }]],
    })
    expect(engine.member(nodeOf('a'))?.isEvicted).toBeUndefined()
  })

  test('does not count towards isolation', () => {
    const node = nodeWith('a', 'b', 'c').receive(
      suspected('b'),
      suspected('c'),
      evictionOf('a', 'c'),
    )
    expect(node.pass(SUSPICION_MS).statesOf('a', 'b', 'c')).toBe('alive dead unknown')
    expect(node.engine.isIsolated).toBe(false)
    expect(node.receive(suspected('a')).engine.isIsolated).toBe(true)
  })
})

describe('after a restart', () => {
  test('suspect members die, and dead and departed ones are forgotten', () => {
    const before = nodeWith('a', 'b', 'c', 'd')
      .receive(suspected('c'), left('d'))
      .pass(SUSPICION_MS)
    const node = new Node(before.receive(suspected('b')).save()).start()
    expect(node.statesOf('a', 'b', 'c', 'd')).toBe('alive suspect dead left')
    expect(node.pass(RETENTION_MS - 1).statesOf('a', 'b', 'c', 'd')).toBe('alive dead dead left')
    expect(node.pass(1).statesOf('a', 'b', 'c', 'd')).toBe('alive dead unknown unknown')
  })

  test('a member that was saved as departed and then as alive is kept', () => {
    const before = nodeWith('a').receive(left('a'))
    const saved = [...before.save(), ...before.receive(alive('a', { incarnation: 3 })).save()]
    expect(new Node(saved).start().pass(RETENTION_MS).statesOf('a')).toBe('alive')
  })

  test('an eviction removes an alive member only while the saved state is its only evidence', () => {
    const node = new Node(nodeWith('a', 'b', 'c', 'd').save()).start()
    node.receive(evictionOf('a', 'b'), alive('c', { incarnation: 2 }), evictionOf('a', 'c', 2))
    node.receive({ kind: 'sync-end' }, evictionOf('a', 'd'))
    expect(node.statesOf('b', 'c', 'd')).toBe('unknown alive alive')
  })

  test.each([
    { peers: 'are partly alive', messages: [alive('a'), alive('b'), suspected('b')], asked: ['a'] },
    { peers: 'are all suspect', messages: [alive('b'), suspected('b')], asked: ['b'] },
    { peers: 'have left', messages: [left('b')], asked: [] },
    {
      peers: 'are its former identities',
      messages: [alive('b', { endpoint: OWN_ENDPOINT })],
      asked: [],
    },
  ])('a node whose saved peers $peers waits for $asked', ({ messages, asked }) => {
    const node = new Node(
      nodeWith()
        .receive(...messages)
        .save(),
    ).start()
    expect(node.milestones).toEqual(asked.length > 0 ? [] : ['complete'])
    expect(node.takeRecipients('join')).toEqual(asked.map(endpointNamed))
  })

  test('a node that lost its member list completes only after a sync with a peer that finds it', () => {
    const node = new Node().start({ mayHaveUnknownPeers: true }).pass(10_000)
    expect(node.milestones).toEqual(['settled'])
    expect(node.receive(alive('a')).pass(3000).takeRecipients('sync-open')).toContainEqual(
      endpointNamed('a'),
    )
    expect(node.receive({ kind: 'sync-end' }).milestones).toEqual(['complete'])
  })

  test('a node waits for the records of every member that has not left', () => {
    const node = new Node().start({ members: [alive('owner'), left('b')] })
    const partialSync = { kind: 'sync-end', isPartial: true } as const
    expect(node.receive(partialSync).milestones).toEqual(['settled'])
    node.receive(ownerOf({ x: '1' }).deltaFrom(0), partialSync)
    expect(node.milestones).toEqual(['settled', 'complete'])
  })
})

describe('a node', () => {
  test('evicts only the dead member at its own endpoint, once it has published all its records', () => {
    const node = nodeWith('a').receive(
      ...['b', 'c'].map((name) => alive(name, { endpoint: OWN_ENDPOINT })),
    )
    node.receive(alive('c', { incarnation: 2 }), suspected('a'), suspected('b'), suspected('c', 2))
    expect(node.pass(SUSPICION_MS).statesOf('a', 'b', 'c')).toBe('dead dead dead')
    node.handle({ kind: 'publish', changes: [change('x', '1')], isComplete: true })
    expect(node.pass(100).statesOf('a', 'b', 'c')).toBe('dead unknown dead')
  })

  test('admits a joining node only in the sender’s own name', () => {
    const node = nodeWith().receive(
      { kind: 'join', aliveMessage: alive('b') },
      { kind: 'join', aliveMessage: alive('a') },
    )
    expect(node.statesOf('a', 'b')).toBe('alive unknown')
    expect(node.takeRecipients('welcome')).toEqual([endpointNamed('a')])
  })

  test('joins through a seed that it learns after its start', () => {
    const node = nodeWith().handle({ kind: 'seeds', seeds: [OWN_ENDPOINT, endpointOf(9)] })
    expect(node.takeRecipients('join')).toEqual([endpointOf(9)])
  })

  test('announces a new address, and rejoins even through dead members', () => {
    const node = nodeWith('a').receive(suspected('a')).pass(SUSPICION_MS)
    node.handle({ kind: 'moved', endpoint: endpointOf(9) })
    expect(node.engine.member(nodeOf('self'))).toMatchObject({
      endpoint: endpointOf(9),
      incarnation: 2,
    })
    expect(node.takeRecipients('join')).toEqual([endpointNamed('a')])
  })

  test('keeps contacting a seed on the other side of a partition', () => {
    const node = new Node().start({ seeds: [endpointOf(9)] })
    node.receive({ kind: 'welcome', aliveMessages: [alive('a')] }).takeRecipients('join')
    expect(node.pass(90_000).takeRecipients('join')).toHaveLength(3)
  })

  test.each([
    [RETENTION_MS - 1, 'alive alive'],
    [RETENTION_MS, 'alive unknown'],
  ])('that stalled for %i ms lists itself and its peer as: %s', (lateMs, states) => {
    const node = nodeWith('a')
    node.nowMs = node.engine.nextDueMs + lateMs
    expect(node.handle({ kind: 'tick' }).statesOf('self', 'a')).toBe(states)
    expect(node.receive(alive('a')).statesOf('a')).toBe('alive')
  })

  test.each<EngineInput>([
    { kind: 'report', node: nodeOf('a') },
    { kind: 'unreachable', to: { node: nodeOf('a'), endpoint: endpointNamed('a') } },
  ])('suspects a silent member after the input $kind', (input) => {
    const node = nodeWith('a', 'b').handle(input).pass(5000)
    expect(node.statesOf('a', 'b')).toBe('suspect alive')
    expect(node.effects).toContainEqual({
      kind: 'event',
      event: { kind: 'probe-overdue', node: nodeOf('a') },
    })
  })
})

test('a later entry of the saved state keeps the records of an earlier one', () => {
  const before = nodeWith('owner').receive(ownerOf({ x: '1' }).deltaFrom(0))
  const { engine } = new Node([...before.save(), before.engine.exportNode(nodeOf('owner'), 1)])
  expect([...engine.records()]).toMatchObject([{ key: 'x' }])
})

test('a node that has left and starts again does not forget itself', () => {
  const node = new Node(nodeWith().handle({ kind: 'leave' }).save()).start()
  expect(node.pass(RETENTION_MS).statesOf('self')).toBe('alive')
})

test('a node joins again after a stall in which it forgot its peers', () => {
  const node = new Node().start({ seeds: [endpointOf(9)] })
  node.receive({ kind: 'welcome', aliveMessages: [alive('a')] }).pass(1000)
  node.nowMs += 2 * RETENTION_MS
  node.handle({ kind: 'tick' }).takeRecipients('join')
  expect(node.pass(2000).takeRecipients('join')).toContainEqual(endpointOf(9))
})

test('a node that proves only a former key is not admitted', () => {
  const node = nodeWith('a').receive(alive('b', { keyProof: FORMER_KEY_PROOF }), alive('c'))
  expect(node.statesOf('b', 'c')).toBe('unknown alive')
})
