import { describe, expect, test } from 'vitest'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import {
  encodeLease,
  encodeOwner,
  type NodeLease,
  parseLease,
  RELEASED,
  subnetsPathOf,
} from '../../../src/overlay/subnets/schema.ts'
import { cidr, documentOf, networkOf, nodeIdOf } from '../cluster.ts'
import type { MemoryTree } from '../memory-store.ts'
import { EngineNode } from './engine-node.ts'

/** Each network has 256 subnets. */
const [FULL, ROOMY] = [
  networkOf('full', ['10.1.0.0/16 24']),
  networkOf('roomy', ['10.2.0.0/16 24']),
]

const HOUR_MS = 3_600_000
const PEER = nodeIdOf(1)
const [OURS, THEIRS] = [encodeOwner(nodeIdOf(0)), encodeOwner(PEER)]
const LEASE = `nodes/${nodeIdOf(0)}`
const POOL = subnetsPathOf(ROOMY.id)
const [SUBNET, VTEP] = [`${POOL}/7`, 'vteps/5']
const BOTH = [SUBNET, VTEP]

test('a search in a full network does not delay another network', () => {
  const node = new EngineNode([FULL, ROOMY])
  for (let index = 0; index < 256; index++) {
    node.tree.create(`${subnetsPathOf(FULL.id)}/${index}`, encodeOwner(nodeIdOf(1)))
  }
  node.setNetworks(FULL, ROOMY)
  expect(node.respondUntil(() => node.hasBlockOf(ROOMY))).toBeLessThan(20)
})

test('a peer’s advertisement alone does not make a node release its empty subnet', () => {
  const node = new EngineNode([ROOMY])
  node.setNetworks(ROOMY)
  node.respondUntil(() => node.hasBlockOf(ROOMY))
  const advertisersOf = () => [{ node: nodeIdOf(9), isUsed: true }]
  node.handle({ kind: 'peers', peers: { advertisersOf, isPredecessor: () => false } })
  const empty = { used: 0, leaked: 0, free: 253 } as SubnetUsage
  const usage = new Map(node.subnetKeysOf(ROOMY).map((key) => [key, empty]))
  node.handle({ kind: 'tick', usage })
  expect(node.hasBlockOf(ROOMY)).toBe(true)
})

test('failing requests for one network do not block claims in another', () => {
  const node = new EngineNode([FULL, ROOMY])
  node.isRefused = (path) => path.startsWith(subnetsPathOf(FULL.id))
  node.setNetworks(FULL, ROOMY)
  expect(node.respondUntil(() => node.hasBlockOf(ROOMY))).toBeLessThan(30)
  node.isRefused = () => false
  expect(node.respondUntil(() => node.hasBlockOf(FULL))).toBeLessThan(30)
})

test('releases an unconfirmed subnet of a removed network without using it', () => {
  const node = new EngineNode([ROOMY])
  node.setNetworks(FULL, ROOMY)
  node.respondUntil(() => node.hasBlockOf(ROOMY))
  node.respondUntil(() => node.hasBlockOf(FULL), 50)
  expect(node.hasBlockOf(FULL)).toBe(false)
  const leases = [...node.tree.readAll(subnetsPathOf(FULL.id)).values()]
  expect(leases.map(({ value }) => value)).toEqual([RELEASED])
})

test('releases a subnet whose network is removed while the claim is in flight', () => {
  const node = new EngineNode([ROOMY])
  const pool = subnetsPathOf(ROOMY.id)
  for (let index = 0; index < 256; index++) node.tree.create(`${pool}/${index}`, RELEASED)
  node.setNetworks(ROOMY)
  const isTaking = () =>
    node.pendingPath.startsWith(pool) && node.tree.read(node.pendingPath) !== undefined
  node.respondUntil(isTaking)
  node.respondUntil(() => false, 2) // The claim exists as released, so the next request replaces it.
  expect(node.pendingPath).toMatch(pool)
  node.setNetworks()
  node.tick()
  node.respondUntil(() => false, 20)
  const held = [...node.tree.readAll(pool).values()].filter(({ value }) => value !== RELEASED)
  expect(held).toEqual([])
})

function write(tree: MemoryTree, path: string, value: string): void {
  if (!tree.create(path, value)) tree.replace(path, value, tree.read(path)?.version ?? 0)
}

function editLease({ tree }: EngineNode, changes: Partial<NodeLease>): void {
  write(tree, LEASE, encodeLease({ ...parseLease(tree.read(LEASE)?.value ?? ''), ...changes }))
}

function ownersIn({ tree }: EngineNode) {
  return BOTH.map((path) => tree.read(path)?.value)
}

/** Returns a node that has found {@link SUBNET} and {@link VTEP} in its lease and confirmed them. */
function startHolder(containers = 1): EngineNode {
  const node = new EngineNode([ROOMY])
  editLease(node, {
    holds: new Map([
      [POOL, [7]],
      ['vteps', [5]],
    ]),
  })
  for (const path of BOTH) node.tree.create(path, OURS)
  node.usage.set(`${ROOMY.id}/7`, { used: containers, leaked: 0, resting: 0, free: 200 })
  node.setNetworks(ROOMY)
  node.pass(0)
  expect(node.open).toEqual(BOTH)
  return node
}

function restart({ tree, saved }: EngineNode, hasPeers = true): EngineNode {
  if (saved === undefined) throw new Error('the node has saved no lease')
  return new EngineNode([ROOMY], { tree, firstEvent: { kind: 'restored', saved }, hasPeers })
}

function findInKernel(node: EngineNode, isUsed = true): void {
  const inKernel = [
    { pool: 'vteps', index: 5, isUsed },
    { pool: POOL, index: 7, isUsed },
  ]
  node.handle({ kind: 'networks', networks: [ROOMY], inKernel })
}

function stopEmbeddedStore(node: EngineNode): void {
  node.isStoreEmbedded = true
  node.isRefused = () => true
  node.reconnect()
}

describe('the lease', () => {
  test('is renewed every five minutes', () => {
    const node = startHolder()
    const version = node.tree.read(LEASE)?.version ?? 0
    expect(node.engine.nextDueMs).toBe(300_000)
    node.pass(299_999)
    expect(node.tree.read(LEASE)?.version).toBe(version)
    node.pass(1)
    expect(node.tree.read(LEASE)?.version).toBe(version + 1)
  })

  test('permits new addresses for 18 of its 24 hours', () => {
    const node = startHolder()
    node.isRefused = () => true
    node.pass(18 * HOUR_MS - 1)
    expect(node.isFresh).toBe(true)
    node.pass(1)
    expect(node.isFresh).toBe(false)
  })

  test.for<[string, (node: EngineNode) => unknown]>([
    ['has expired', (node) => editLease(node, { isExpired: true })],
    [
      'has expired after a clone wrote it',
      (node) => editLease(node, { isExpired: true, instanceId: 'clone' }),
    ],
    ['was rewritten', (node) => editLease(node, {})],
    ['was removed', ({ tree }) => tree.remove(LEASE, tree.read(LEASE)?.version ?? 0)],
  ])('that %s closes all claims until each is confirmed again', ([, change]) => {
    const node = startHolder()
    change(node)
    node.isRefused = (path) => path !== LEASE
    node.reconnect()
    expect(node).toMatchObject({ held: BOTH, open: [], saved: { held: [] } })
    node.isRefused = () => false
    node.pass(100)
    expect(node.open).toEqual(BOTH)
  })

  test.for<[string, Partial<NodeLease> | undefined, string[]]>([
    ['stays confirmed', undefined, BOTH],
    ['is not confused with a later write', {}, []],
  ])('whose renewal was applied without a response %s', ([, edit, open]) => {
    const node = startHolder()
    node.respondUntil(() => node.pendingPath === LEASE)
    node.loseResponse()
    if (edit !== undefined) editLease(node, edit)
    node.isRefused = () => true
    node.pass(100)
    node.isRefused = (path) => path !== LEASE
    node.pass(100)
    expect(node.open).toEqual(open)
  })

  test('does not mistake its expiry for the result of a failed renewal', () => {
    const node = startHolder()
    node.isRefused = () => true
    node.pass(300_000)
    editLease(node, { isExpired: true })
    node.isRefused = (path) => path !== LEASE
    node.pass(100)
    expect(node.open).toEqual([])
  })

  test('is left to a clone for as long as the clone renews it', () => {
    const node = startHolder()
    for (let renewals = 0; renewals < 3; renewals++) {
      editLease(node, { instanceId: 'clone' })
      node.pass(600_000)
      node.pass(599_999)
      expect([node.engine.isSuperseded, node.open, node.saved]).toEqual([true, [], undefined])
    }
    node.pass(1)
    expect([node.engine.isSuperseded, node.open]).toEqual([false, BOTH])
  })

  test('belongs to a clone that has written the same version to a restored store', () => {
    const node = startHolder()
    node.tree.remove(LEASE, 1)
    for (const instanceId of ['first', 'clone']) editLease(node, { instanceId })
    node.reconnect()
    expect(node.engine.isSuperseded).toBe(true)
  })
})

describe('if the store names another owner, a node', () => {
  const reassign = (node: EngineNode) => {
    for (const path of BOTH) write(node.tree, path, THEIRS)
  }

  test.for([
    { containers: 1, ageMs: 18 * HOUR_MS - 1, owner: OURS },
    { containers: 1, ageMs: 18 * HOUR_MS, owner: THEIRS },
    { containers: 0, ageMs: 0, owner: THEIRS },
  ])(
    'takes its claims back only with containers and a valid lease ($containers, $ageMs ms)',
    ({ containers, ageMs, owner }) => {
      const node = startHolder(containers)
      reassign(node)
      editLease(node, {})
      node.pass(ageMs)
      node.reconnect()
      expect(ownersIn(node)).toEqual([owner, owner])
      expect(node.lost).toEqual(owner === OURS ? [] : BOTH)
      expect(node.held.includes(SUBNET)).toBe(owner === OURS)
    },
  )

  test.for([
    { version: 0, owner: OURS },
    { version: 1, owner: THEIRS },
  ])(
    'takes an expired claim back only from an older record (version $version)',
    ({ version, owner }) => {
      const node = startHolder()
      node.tree.remove(SUBNET, 1)
      for (let each = 0; each <= version; each++) write(node.tree, SUBNET, THEIRS)
      editLease(node, { isExpired: true })
      node.handle({ kind: 'verify' })
      node.pass(30 * HOUR_MS)
      expect(ownersIn(node)).toEqual([owner, OURS])
    },
  )

  test('gives up its claims if a clone had its lease meanwhile', () => {
    const node = startHolder()
    editLease(node, { instanceId: 'clone' })
    node.reconnect()
    reassign(node)
    node.pass(600_000)
    expect(node.lost).toEqual(BOTH)
  })

  test('notices it within 5 s while a peer advertises the subnet', () => {
    const node = startHolder()
    node.advertisers.set(SUBNET, [{ node: PEER, isUsed: true }])
    node.pass(0)
    write(node.tree, SUBNET, THEIRS)
    node.pass(4999)
    expect(node.open).toEqual(BOTH)
    node.pass(1)
    expect(node.lost).toEqual([SUBNET])
  })

  test('notices it right after a restart', () => {
    const node = restart(startHolder())
    node.usage.set(`${ROOMY.id}/7`, { used: 0, leaked: 0, resting: 0, free: 253 })
    reassign(node)
    node.pass(0)
    expect(node.lost).toEqual(BOTH)
  })

  test.for([
    { isUsed: true, isExpired: false, owner: OURS, lost: 0 },
    { isUsed: false, isExpired: false, owner: THEIRS, lost: 0 },
    { isUsed: true, isExpired: true, owner: THEIRS, lost: 2 },
  ])(
    'keeps the claims in its kernel only if used ($isUsed) and not expired ($isExpired)',
    ({ isUsed, isExpired, owner, lost }) => {
      const node = new EngineNode([ROOMY])
      reassign(node)
      node.advertisers.set(SUBNET, [{ node: PEER, isUsed: false }])
      editLease(node, { isExpired })
      node.settle()
      findInKernel(node, isUsed)
      node.settle()
      expect(ownersIn(node)).toEqual([owner, owner])
      expect(node.lost).toHaveLength(lost)
    },
  )

  test('gives up its VTEP address if its subnet is empty', () => {
    const node = startHolder(0)
    write(node.tree, VTEP, THEIRS)
    node.reconnect()
    expect(node.lost).toEqual([VTEP])
  })

  test('gives up its claims if its lease ran out during an outage, although nobody expired it', () => {
    const node = restart(startHolder(), false)
    reassign(node)
    node.tree.remove(LEASE, node.tree.read(LEASE)?.version ?? 0)
    node.handle({ kind: 'verify' })
    node.pass(18 * HOUR_MS)
    findInKernel(node)
    node.loadPeers()
    node.settle()
    expect(node.lost).toEqual(BOTH)
  })

  test('does not release the claim on behalf of that owner', () => {
    const node = startHolder()
    write(node.tree, SUBNET, THEIRS)
    node.setNetworks()
    node.settle()
    expect([ownersIn(node), node.lost]).toEqual([[THEIRS, OURS], []])
  })
})

test('a claim that the store has lost is closed until it is written back', () => {
  const node = startHolder()
  node.tree.remove(SUBNET, 1)
  node.handle({ kind: 'verify' })
  node.respondUntil(() => !node.open.includes(SUBNET), 10)
  expect(node).toMatchObject({ held: BOTH, open: [VTEP] })
  node.settle()
  expect([node.open, ownersIn(node)]).toEqual([BOTH, [OURS, OURS]])
})

test('an outdated lease does not release a subnet that is in use', () => {
  const node = startHolder()
  editLease(node, { frees: new Map([[POOL, [7]]]) })
  node.reconnect()
  expect(node.open).toEqual(BOTH)
})

test('a response to another request confirms nothing', () => {
  const node = new EngineNode([ROOMY])
  findInKernel(node)
  const request = { kind: 'create', path: VTEP, value: OURS } as const
  node.handle({
    kind: 'response',
    request,
    response: { kind: 'done', claim: { value: OURS, version: 0 } },
  })
  expect(node.held).toEqual([])
})

describe('a starting node', () => {
  test('releases nothing and is not settled until it knows the networks', () => {
    const node = restart(startHolder())
    node.settle()
    expect([node.engine.isSettled, node.held]).toEqual([false, BOTH])
    node.setNetworks(ROOMY)
    expect(node.engine.isSettled).toBe(true)
  })

  test('writes no claim until it knows the advertisements of its peers', () => {
    const node = new EngineNode([ROOMY], { hasPeers: false })
    findInKernel(node)
    node.settle()
    expect([ownersIn(node), node.held]).toEqual([[undefined, undefined], []])
    node.loadPeers()
    node.settle()
    expect(ownersIn(node)).toEqual([OURS, OURS])
  })

  test('is not settled until every claim in its kernel is confirmed, even in an outage', () => {
    const node = new EngineNode([ROOMY])
    findInKernel(node)
    node.respondUntil(() => node.held.includes(VTEP))
    expect(node.engine).toMatchObject({ isSettled: false, isRecovering: true })
    stopEmbeddedStore(node)
    expect(node.engine).toMatchObject({ isSettled: false, isBridgingOutage: true })
    node.isRefused = () => false
    node.reconnect()
    expect(node.engine).toMatchObject({ isSettled: true, isRecovering: false })
  })

  test('keeps the VTEP address in its kernel, and releases another one in its lease', () => {
    const node = new EngineNode([ROOMY])
    editLease(node, { holds: new Map([['vteps', [2]]]) })
    node.tree.create('vteps/2', OURS)
    node.settle()
    findInKernel(node)
    node.settle()
    expect([node.held, node.tree.read('vteps/2')?.value]).toEqual([BOTH, RELEASED])
  })

  test('finishes a release that the restart has interrupted', () => {
    const before = startHolder()
    before.setNetworks()
    expect(before).toMatchObject({ held: [VTEP], saved: { held: [{ pool: 'vteps' }] } })
    expect(before.engine.isSettled).toBe(true)
    before.respondUntil(() => before.pendingPath === SUBNET)
    const node = restart(before)
    node.settle()
    expect([node.held, ownersIn(node)]).toEqual([[VTEP], [RELEASED, OURS]])
  })
})

describe('a node that needs a subnet', () => {
  test('drops its candidate when a peer advertises it', () => {
    const node = new EngineNode([ROOMY])
    node.setNetworks(ROOMY)
    node.respondUntil(() => node.pendingPath.startsWith(POOL))
    const candidate = node.pendingPath
    node.advertisers.set(candidate, [{ node: PEER, isUsed: false }])
    node.settle()
    expect([node.tree.read(candidate)?.value, node.hasBlockOf(ROOMY)]).toEqual([RELEASED, true])
  })

  test('waits while the network overlaps the subnets of a removed one', () => {
    const node = new EngineNode([ROOMY])
    node.setNetworks({ ...ROOMY, awaits: [FULL.id] })
    node.settle()
    expect(node.hasBlockOf(ROOMY)).toBe(false)
    node.setNetworks(ROOMY)
    node.settle()
    expect(node.hasBlockOf(ROOMY)).toBe(true)
  })

  test.for([RELEASED, OURS, encodeOwner(nodeIdOf(2))])(
    'finds the last one that is free, its own or its predecessor’s: %s',
    (value) => {
      const node = new EngineNode([ROOMY])
      node.predecessor = nodeIdOf(2)
      for (let index = 0; index < 256; index++) node.tree.create(`${POOL}/${index}`, THEIRS)
      node.setNetworks(ROOMY)
      node.settle()
      expect(node.actions).toContainEqual({ kind: 'list', pool: POOL })
      write(node.tree, SUBNET, value)
      node.handle({ kind: 'listed', pool: POOL, claims: node.tree.readAll(POOL) })
      expect(node.respondUntil(() => node.open.includes(SUBNET))).toBeLessThan(7)
    },
  )

  test('claims none that its host uses, and searches again after a minute', () => {
    const node = new EngineNode([ROOMY])
    const rangesInUse = ['10.2.0.0/17', '10.2.128.0/17'].map(
      (range) => ({ name: 'br0', kind: 'bridge', cidr: cidr(range) }) as const,
    )
    node.handle({ kind: 'host', rangesInUse })
    node.setNetworks(ROOMY)
    node.settle()
    node.handle({ kind: 'listed', pool: POOL, claims: new Map() })
    node.handle({ kind: 'host', rangesInUse: [] })
    node.pass(59_999)
    expect(node.actions.filter(({ kind }) => kind === 'full')).toHaveLength(1)
    node.pass(1)
    expect(node.hasBlockOf(ROOMY)).toBe(true)
  })
})

describe('while the store lacks the definition of a network, a node', () => {
  test.for(['lease', 'kernel'])('keeps the subnet in its %s, but does not open it', (source) => {
    const node = source === 'lease' ? startHolder() : new EngineNode([ROOMY])
    if (source === 'kernel') findInKernel(node)
    write(node.tree, 'networks', documentOf([]).text)
    editLease(node, {})
    node.reconnect()
    expect([node.open, ownersIn(node)]).toEqual([[VTEP], [OURS, OURS]])
    write(node.tree, 'networks', documentOf([ROOMY]).text)
    node.reconnect()
    expect(node.open).toEqual(BOTH)
  })

  test.for([documentOf([]).text, 'damaged'])('opens no new subnet (%s)', (manifest) => {
    const node = new EngineNode([ROOMY])
    write(node.tree, 'networks', manifest)
    node.setNetworks(ROOMY)
    node.settle()
    expect(node.hasBlockOf(ROOMY)).toBe(false)
    write(node.tree, 'networks', documentOf([ROOMY]).text)
    node.reconnect()
    node.pass(5000)
    expect(node.hasBlockOf(ROOMY)).toBe(true)
  })
})

describe('during an outage of the embedded store, a node', () => {
  const reboot = ({ saved }: EngineNode, hasPeers = true) =>
    new EngineNode([ROOMY], { firstEvent: { kind: 'rebooted', held: saved?.held ?? [] }, hasPeers })

  test('assigns no address if a clone has its lease', () => {
    const node = startHolder()
    editLease(node, { instanceId: 'clone' })
    node.reconnect()
    stopEmbeddedStore(node)
    node.pass(600_000)
    expect(node).toMatchObject({ isFresh: false, open: [] })
  })

  test.for([restart, reboot])('relies on old claims only once it knows its peers (%o)', (start) => {
    const node = start(startHolder(), false)
    stopEmbeddedStore(node)
    node.pass(48 * HOUR_MS)
    expect(node.isFresh).toBe(false)
    node.loadPeers()
    expect(node).toMatchObject({ isFresh: true, open: BOTH })
  })

  test('resumes no subnet after a reboot if a peer has its VTEP address', () => {
    const node = reboot(startHolder())
    node.advertisers.set(VTEP, [{ node: PEER, isUsed: false }])
    stopEmbeddedStore(node)
    expect(node).toMatchObject({ isFresh: false, held: [] })
  })

  test('resumes nothing after a reboot if the store has responded since', () => {
    const node = reboot(startHolder())
    node.settle()
    stopEmbeddedStore(node)
    expect(node.held).toEqual([])
  })

  test('is settled although a further subnet has to wait', () => {
    const node = startHolder()
    stopEmbeddedStore(node)
    node.setNetworks(ROOMY, FULL)
    expect(node.engine.isSettled).toBe(true)
  })

  test('does not rely on a VTEP address that was never confirmed', () => {
    const node = new EngineNode([ROOMY])
    findInKernel(node)
    stopEmbeddedStore(node)
    expect(node.isFresh).toBe(false)
  })

  test.for([true, false])(
    'keeps an advertised subnet open only if it is confirmed (%s)',
    (isConfirmed) => {
      const node = startHolder()
      if (!isConfirmed) editLease(node, {})
      node.isRefused = (path) => path !== LEASE
      node.reconnect()
      node.advertisers.set(SUBNET, [{ node: PEER, isUsed: true }])
      stopEmbeddedStore(node)
      node.pass(100)
      expect(node.open).toEqual(isConfirmed ? BOTH : [VTEP])
    },
  )
})
