import { describe, expect, test } from 'vitest'
import type { JoinProtocol } from '../../../../src/gossip/engine/swim/join.ts'
import type { AliveMessage } from '../../../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../../../src/model/endpoint.ts'
import type { NodeId } from '../../../../src/model/node.ts'
import { EngineHarness, overrideGetter } from '../harness.ts'
import { announce, endpointOf, nodeOf, signerOf, suspect } from '../nodes.ts'
import { change } from '../replication/record-sets.ts'

const SEEDS = [endpointOf(11), endpointOf(12)]

/** A fixture for a joining node. */
class Newcomer {
  readonly harness: EngineHarness = new EngineHarness('self')
  readonly joining: JoinProtocol = this.harness.modules.joining
  readonly synced: NodeId[] = []
  isBehind = false

  constructor() {
    const { antiEntropy, missing } = this.harness.modules
    antiEntropy.open = (peer) => this.synced.push(peer)
    overrideGetter(missing, 'size', () => Number(this.isBehind))
  }

  get completions(): number {
    return this.harness.completions
  }

  start(seeds: readonly Endpoint[], members: readonly AliveMessage[] = []): this {
    for (const member of members) this.harness.ctx.membership.announce(member)
    this.harness.call(() => this.joining.start(seeds, false))
    return this
  }

  /** Members whose names start with the same letter have the same gossip endpoint. */
  welcome(...names: readonly string[]): void {
    const aliveMessages = names.map((name) =>
      announce(signerOf(name), { endpoint: endpointOf(name.charCodeAt(0)) }),
    )
    const [from = nodeOf('unknown')] = names.map(nodeOf)
    this.harness.call(() => this.joining.onWelcome(from, { kind: 'welcome', aliveMessages }))
  }

  /** Returns the endpoints that were sent a join since the last call. */
  asked(): string[] {
    return this.harness.take('join').map(({ to }) => to)
  }
}

describe('joining', () => {
  test.each([
    { seeds: [], names: 'without seeds' },
    { seeds: [endpointOf(1)], names: 'with itself as the only seed' },
  ])('$names is complete at once', ({ seeds }) => {
    const newcomer = new Newcomer().start(seeds)
    expect(newcomer.completions).toBe(1)
    expect(newcomer.asked()).toEqual([])
    newcomer.harness.pass(100_000)
    expect(newcomer.completions).toBe(1)
  })

  test('contacts a few seeds at a time and different ones on retry', () => {
    const seeds = Array.from({ length: 40 }, (_, number) => endpointOf(100 + number))
    const newcomer = new Newcomer().start(seeds)
    const first = newcomer.asked()
    expect(new Set(first).size).toBe(3)
    newcomer.harness.pass(500)
    expect(newcomer.asked()).not.toEqual(first)
  })

  test('contacts cached members in addition to the seeds', () => {
    const members = [announce(signerOf('a'), { endpoint: endpointOf(30) })]
    const newcomer = new Newcomer().start(SEEDS.slice(0, 1), members)
    expect(newcomer.asked().sort()).toEqual(['10.0.0.11:62080', '10.0.0.30:62080'])
  })

  test('syncs with the first peer that responds and completes when the sync ends', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a', 'b')
    newcomer.welcome('c')
    expect(newcomer.synced).toEqual([nodeOf('a')])
    newcomer.asked()
    newcomer.harness.pass(5000)
    expect(newcomer.asked()).toEqual([])
    expect(newcomer.completions).toBe(0)
    newcomer.harness.call(() => newcomer.joining.onSynced())
    expect(newcomer.completions).toBe(1)
    expect(newcomer.joining.isComplete).toBe(true)
  })

  test('publishes after a timeout if the sync never ends, but does not complete', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a')
    newcomer.harness.pass(9000)
    expect(newcomer.joining.mayPublish).toBe(false)
    newcomer.harness.pass(100_000)
    expect(newcomer.joining.mayPublish).toBe(true)
    expect(newcomer.completions).toBe(0)
  })

  test('publishes soon after meeting a peer that is joining too, although a source is loading', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a')
    newcomer.harness.call(() => newcomer.joining.onSynced(true))
    expect(newcomer.joining.mayPublish).toBe(false)
    newcomer.harness.pass(500)
    expect(newcomer.joining.mayPublish).toBe(true)
  })

  test('does not complete if a request for records was given up', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.isBehind = true
    newcomer.welcome('a')
    newcomer.harness.call(() => newcomer.joining.onSynced())
    newcomer.harness.modules.missing.abandonedCount++
    newcomer.isBehind = false
    newcomer.harness.call(() => newcomer.joining.check())
    newcomer.harness.pass(2000)
    expect(newcomer.completions).toBe(0)
    expect(newcomer.synced).toHaveLength(2)
  })

  test('completes with a peer that is still joining only if all members have records', () => {
    const newcomer = new Newcomer().start(SEEDS)
    const { membership } = newcomer.harness.ctx
    newcomer.welcome('a', 'b')
    membership.setStoredVersion(nodeOf('a'), 1)
    newcomer.harness.call(() => newcomer.joining.onSynced(true))
    expect(newcomer.completions).toBe(0)
    membership.setStoredVersion(nodeOf('b'), 1)
    newcomer.harness.call(() => newcomer.joining.onSynced(true))
    expect(newcomer.completions).toBe(1)
  })

  test('does not wait for the records of a former identity of a host', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a', 'a-former')
    newcomer.harness.ctx.membership.setStoredVersion(nodeOf('a'), 1)
    newcomer.harness.call(() => newcomer.joining.onSynced(true))
    expect(newcomer.completions).toBe(1)
  })

  test('needs a complete peer while its host has entries of unknown nodes', () => {
    const newcomer = new Newcomer().start(SEEDS)
    Object.assign(newcomer.harness.ctx, { hasUnknownPeers: () => true })
    newcomer.welcome('a')
    newcomer.harness.ctx.membership.setStoredVersion(nodeOf('a'), 1)
    newcomer.harness.call(() => newcomer.joining.onSynced(true))
    expect(newcomer.completions).toBe(0)
    newcomer.harness.call(() => newcomer.joining.onSynced(false))
    expect(newcomer.completions).toBe(1)
  })

  test('ignores a welcome from an unverified node', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome()
    newcomer.asked()
    newcomer.harness.pass(500)
    expect(newcomer.asked()).toHaveLength(2)
    newcomer.welcome('a')
    expect(newcomer.synced).toEqual([nodeOf('a')])
  })

  test('proceeds alone after a timeout and keeps retrying', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.harness.pass(2999)
    expect(newcomer.joining.mayPublish).toBe(false)
    newcomer.harness.pass(1)
    expect(newcomer.joining.mayPublish).toBe(true)
    expect(newcomer.completions).toBe(0)
    newcomer.asked()
    newcomer.harness.pass(20_000)
    const count = newcomer.asked().length
    expect(count).toBeGreaterThan(10)
    expect(count).toBeLessThan(30)
    newcomer.welcome('a')
    newcomer.harness.call(() => newcomer.joining.onSynced())
    expect(newcomer.completions).toBe(1)
    newcomer.harness.pass(5000)
    newcomer.asked()
    newcomer.harness.pass(20_000)
    expect(newcomer.synced).toEqual([nodeOf('a')])
  })

  test('syncs with another member if the first sync does not finish', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a', 'b', 'c')
    expect(newcomer.synced).toHaveLength(1)
    newcomer.harness.pass(5000)
    expect(newcomer.synced.length).toBeGreaterThan(2)
    newcomer.harness.call(() => newcomer.joining.onSynced())
    const count = newcomer.synced.length
    newcomer.harness.pass(5000)
    expect(newcomer.synced).toHaveLength(count)
  })

  test('starts no further sync while it waits for the records of the first', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.isBehind = true
    newcomer.welcome('a', 'b', 'c')
    newcomer.harness.call(() => newcomer.joining.onSynced())
    newcomer.harness.pass(5000)
    expect(newcomer.completions).toBe(0)
    expect(newcomer.synced).toHaveLength(1)
  })

  test('restarts after this node has forgotten all peers', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a')
    newcomer.harness.pass(5000)
    newcomer.asked()
    newcomer.harness.call(() => newcomer.joining.restart())
    expect(newcomer.asked()).toHaveLength(2)
    newcomer.welcome('b')
    expect(newcomer.synced.at(-1)).toEqual(nodeOf('b'))
    expect(newcomer.completions).toBeLessThanOrEqual(1)
  })

  test('periodically contacts seeds that are not alive members', () => {
    const newcomer = new Newcomer().start(SEEDS)
    newcomer.welcome('a')
    const aliveMembers = announce(signerOf('seed'), { endpoint: endpointOf(11) })
    newcomer.harness.ctx.membership.announce(aliveMembers)
    newcomer.harness.pass(1000)
    newcomer.asked()
    newcomer.harness.pass(60_000)
    expect(new Set(newcomer.asked())).toEqual(new Set(['10.0.0.12:62080']))
  })

  test('responds with this node first, then alive members, 24 in total at most', () => {
    const { joining, harness } = new Newcomer()
    const names = Array.from({ length: 40 }, (_, number) => `m${number}`)
    harness.addMembers(...names)
    const { membership } = harness.ctx
    for (const name of names.slice(0, 10)) {
      membership.suspect(suspect(signerOf('m39'), nodeOf(name)), 0)
    }
    const { aliveMessages } = joining.welcome()
    expect(aliveMessages).toHaveLength(24)
    expect(aliveMessages[0]).toEqual(harness.modules.localMember.aliveMessage)
    expect(new Set(aliveMessages.map(({ node }) => node)).size).toBe(24)
    for (const { node } of aliveMessages) expect(membership.stateOf(node)).toBe('alive')
    expect(joining.welcome().aliveMessages).not.toEqual(aliveMessages)
  })
})

test.each([
  { has: 'loaded its records', isLoaded: true, storedVersion: 0 },
  { has: 'the records of its last run', isLoaded: false, storedVersion: 1 },
])(
  'a node that has $has publishes with its first sync, and not before',
  ({ isLoaded, storedVersion }) => {
    const { harness, joining } = new Newcomer().start(SEEDS, [
      announce(signerOf('a'), { endpoint: endpointOf(2) }),
    ])
    const { localRecords } = harness.modules
    harness.ctx.membership.setStoredVersion(nodeOf('self'), storedVersion)
    localRecords.publish([change('x', '1')], isLoaded)
    harness.pass(100)
    expect(localRecords.hasPublished).toBe(false)
    joining.onSynced(true)
    harness.pass(100)
    expect(localRecords.hasPublished).toBe(true)
  },
)
