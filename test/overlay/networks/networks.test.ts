import { describe, expect, test, vi } from 'vitest'
import { parseCidr } from '../../../src/model/cidr.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import { toNetworkJson } from '../../../src/overlay/config.ts'
import {
  deleteOrphanSubnets,
  type NetworkRegistry,
} from '../../../src/overlay/networks/networks.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testDirectory } from '../../context.ts'
import { DCOS, documentOf, seenBlockOf } from '../cluster.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'
import {
  definition,
  type Node,
  namesOf,
  networkOf,
  overwrite,
  secretsOf,
  start,
  startCurrent,
  storedIn,
  trustWith,
} from './registry-node.ts'

const WEB = { name: 'web', subnets: ['10.7.0.0/16/24'] }

describe('the initial networks', () => {
  test('are the DC/OS defaults in a new store, identical on all nodes', async () => {
    const tree = new MemoryTree()
    const nodes = await Promise.all([1, 2, 3].map(() => startCurrent(tree)))
    for (const node of nodes) expect(namesOf(node)).toEqual(['dcos', 'dcos6'])
    const ids = nodes.map((node) => networkOf(node, 'dcos')?.id)
    expect(new Set(ids).size).toBe(1)
  })

  test('are not recreated after their removal', async () => {
    const tree = new MemoryTree()
    const { networks } = await startCurrent(tree)
    await networks.remove('dcos', { isForced: false })
    await networks.remove('dcos6', { isForced: false })
    expect(namesOf(await startCurrent(tree))).toEqual([])
  })

  test('are the configured ones, including those configured later', async () => {
    const tree = new MemoryTree()
    expect(namesOf(await startCurrent(tree, { configured: [definition(WEB)] }))).toEqual(['web'])
    const db = definition({ name: 'db', subnets: ['10.8.0.0/16/24'] })
    expect(namesOf(await startCurrent(tree, { configured: [db] }))).toEqual(['db', 'web'])
  })

  test('stay unchanged if the configuration differs, which is reported', async () => {
    const tree = new MemoryTree()
    await startCurrent(tree, { configured: [definition(WEB)] })
    const other = definition({ ...WEB, subnets: ['10.9.0.0/16/24'] })
    const node = await startCurrent(tree, { configured: [other] })
    expect(networkOf(node, 'web')).toMatchObject(definition(WEB))
    expect(node.networks.problems()).toMatchObject([
      { code: 'NETWORK_CONFIG_MISMATCH', message: expect.stringContaining('10.7.0.0/16/24') },
    ])
  })

  test('may have fields that the configuration does not set', async () => {
    const tree = new MemoryTree()
    await startCurrent(tree, { configured: [definition({ ...WEB, mtu: 1350, fastPath: false })] })
    const node = await startCurrent(tree, { configured: [definition(WEB)] })
    expect(networkOf(node, 'web')).toMatchObject({ mtu: 1350 })
    expect(node.networks.problems()).toEqual([])
  })

  test('omit a network that overlaps a reserved range', async () => {
    const cidr = parseCidr('9.1.0.0/16')
    const reserved = () => (cidr === undefined ? [] : [{ name: 'this host', cidr }])
    const node = await startCurrent(new MemoryTree(), { reserved })
    expect(namesOf(node)).toEqual(['dcos6'])
    expect(node.networks.problems()).toMatchObject([{ code: 'NETWORK_INVALID' }])
  })
})

describe('a network', () => {
  test('appears on all nodes once it is added', async () => {
    const tree = new MemoryTree()
    const [one, other] = [await startCurrent(tree), await startCurrent(tree)]
    const added = await one.networks.add(WEB)
    expect(networkOf(one, 'web')).toEqual(added)
    await expect.poll(() => networkOf(other, 'web')).toEqual(added)
    expect(await other.networks.add(WEB)).toEqual(added)
  })

  test('cannot overlap another, even if both are added concurrently', async () => {
    const tree = new MemoryTree()
    const nodes = await Promise.all(Array.from({ length: 8 }, () => startCurrent(tree)))
    const added = await Promise.allSettled(
      nodes.map(({ networks }, index) =>
        networks.add({ name: `n${index}`, subnets: [`10.0.0.0/${8 + index}/24`] }),
      ),
    )
    const refused = added.filter(({ status }) => status === 'rejected')
    expect(refused).toHaveLength(7)
    const winner = added.findIndex(({ status }) => status === 'fulfilled')
    for (const { reason } of refused as PromiseRejectedResult[]) {
      expect(reason).toMatchObject({
        code: 'NETWORK_INVALID',
        message: expect.stringMatching(
          new RegExp(`of network n\\d overlaps with network n${winner}`),
        ),
      })
    }
  })

  test('keeps its id when options change, and gets a new id when ranges change', async () => {
    const { networks } = await startCurrent(new MemoryTree())
    const added = await networks.add(WEB)
    const isolated = await networks.set('web', { isolated: true, mtu: 1400, allow: ['dcos'] })
    expect(isolated).toEqual({ ...added, isIsolated: true, mtu: 1400, allows: ['dcos'] })
    expect(await networks.set('web', { isolated: false, mtu: null, allow: [] })).toEqual(added)
    const moved = await networks.set('web', { subnets: ['10.9.0.0/16/24'] })
    expect(moved.id).not.toBe(added.id)
  })

  test('that is in use keeps its ranges and can be removed only by force', async () => {
    const uses = new Map([['web', ['3 containers on node 1a2b']]])
    const describeUsers = ({ name }: Network) => uses.get(name) ?? []
    const node = await startCurrent(new MemoryTree(), { describeUsers })
    const { networks } = node
    await networks.add(WEB)
    const refusal = { code: 'NETWORK_IN_USE', message: expect.stringContaining('3 containers') }
    const change = { subnets: ['10.9.0.0/16/24'] }
    await expect(networks.set('web', change)).rejects.toMatchObject(refusal)
    await expect(networks.remove('web', { isForced: false })).rejects.toMatchObject(refusal)
    await networks.set('web', { isolated: true })
    expect(namesOf(node)).toContain('web')
    await networks.remove('web', { isForced: true })
    expect(namesOf(node)).not.toContain('web')
  })

  test('is deleted from the store once its last subnet is released', async () => {
    const tree = new MemoryTree()
    const { networks } = await startCurrent(tree)
    const { id } = await networks.add(WEB)
    const { id: other } = await networks.add({
      name: 'db',
      subnets: ['10.8.0.0/16/24'],
      allow: ['web'],
    })
    for (const pool of [id, other]) tree.create(`subnets/${pool}/0`, '{"node":"a"}')
    await networks.remove('web', { isForced: false })
    expect(JSON.stringify(storedIn(tree).networks)).not.toContain('web')
    tree.replace(`subnets/${id}/0`, '{}', 0)
    await networks.set('db', { isolated: true })
    expect([...tree.readAll('subnets').keys()]).toEqual([other])
    expect(storedIn(tree).former).toEqual({})
  })

  test('waits until the subnets of a removed network in its range are released', async () => {
    const tree = new MemoryTree()
    const node = await startCurrent(tree)
    const { id } = await node.networks.add(WEB)
    tree.create(`subnets/${id}/0`, '{"node":"a"}')
    await node.networks.remove('web', { isForced: true })
    expect(await node.networks.add(WEB)).toMatchObject({ awaits: [id] })
    tree.replace(`subnets/${id}/0`, '{}', 0)
    await node.networks.set('dcos', { isolated: true })
    await expect.poll(() => networkOf(node, 'web')).not.toHaveProperty('awaits')
  })

  test.each([
    [
      'add',
      (networks: NetworkRegistry) => networks.add({ name: 'web', subnets: [] }),
      'NETWORK_INVALID',
    ],
    [
      'add',
      (networks: NetworkRegistry) => networks.add({ ...WEB, name: 'dcos' }),
      'NETWORK_EXISTS',
    ],
    ['set', (networks: NetworkRegistry) => networks.set('web', {}), 'NETWORK_UNKNOWN'],
    [
      'set',
      (networks: NetworkRegistry) => networks.set('dcos6', { subnets: ['9.1.0.0/16/24'] }),
      'NETWORK_INVALID',
    ],
    ['set', (networks: NetworkRegistry) => networks.set('dcos', { mtu: 1 }), 'NETWORK_INVALID'],
    ['set', (networks: NetworkRegistry) => networks.set('dcos', { colour: 1 }), 'NETWORK_INVALID'],
    [
      'remove',
      (networks: NetworkRegistry) => networks.remove('web', { isForced: true }),
      'NETWORK_UNKNOWN',
    ],
  ])('%s rejects an invalid request (%#)', async (_verb, change, code) => {
    const { networks } = await startCurrent(new MemoryTree())
    await expect(change(networks)).rejects.toMatchObject({ code })
  })
})

describe('while the store is unreachable', () => {
  test('a restarted node uses its cached networks', async () => {
    const tree = new MemoryTree()
    const directory = testDirectory()
    const before = await startCurrent(tree, { stateDirectory: directory })
    const added = await before.networks.add(WEB)
    await before.stop()
    const store = new MemoryStore(tree)
    store.isReachable = false
    const after = await start(tree, { stateDirectory: directory, store })
    expect(networkOf(after, 'web')).toEqual(added)
    expect(after.networks.table.snapshot.isComplete).toBe(false)
    await expect
      .poll(() => after.networks.problems())
      .toMatchObject([{ code: 'STORE_UNREACHABLE' }])
    await expect(after.networks.add({ ...WEB, name: 'x' })).rejects.toMatchObject({
      code: 'STORE_UNREACHABLE',
    })
    store.isReachable = true
    await expect.poll(() => after.networks.table.snapshot.isComplete).toBe(true)
    expect(after.networks.problems()).toEqual([])
  })

  test('cached networks are restored if the store comes back empty', async () => {
    const directory = testDirectory()
    const before = await startCurrent(new MemoryTree(), { stateDirectory: directory })
    const added = await before.networks.add(WEB)
    await before.stop()
    const after = await startCurrent(new MemoryTree(), { stateDirectory: directory })
    expect(networkOf(after, 'web')).toEqual(added)
    expect(namesOf(after)).toEqual(['dcos', 'dcos6', 'web'])
  })
})

describe('a store that has lost changes', () => {
  test('gets back additions, changes and removals, and the repair is reported', async () => {
    const tree = new MemoryTree()
    const node = await startCurrent(tree)
    const backup = tree.read('networks')?.value ?? ''
    await node.networks.add(WEB)
    await node.networks.set('dcos', { isolated: true })
    await node.networks.remove('dcos6', { isForced: false })
    const { networks } = storedIn(tree)
    const { revision } = node.networks.table.snapshot
    overwrite(tree, backup)
    await expect.poll(() => storedIn(tree).networks).toEqual(networks)
    expect(node.networks.table.snapshot.revision, 'the node never used the backup').toBe(revision)
    expect(node.repairs.summary).toMatchObject({ count: 1, last: expect.stringContaining('web') })
  })

  test('is repaired by a daemon that was down, and keeps the edits made since', async () => {
    const [tree, stateDirectory] = [new MemoryTree(), testDirectory()]
    const before = await startCurrent(tree, { stateDirectory })
    const backup = tree.read('networks')?.value ?? ''
    await before.networks.add(WEB)
    await before.stop()
    overwrite(tree, backup)
    const other = await startCurrent(tree)
    await other.networks.add({ name: 'db', subnets: ['10.8.0.0/16/24'] })
    await other.networks.remove('dcos6', { isForced: false })
    expect(namesOf(await startCurrent(tree, { stateDirectory }))).toEqual(['db', 'dcos', 'web'])
    await expect.poll(() => namesOf(other)).toEqual(['db', 'dcos', 'web'])
  })

  test('gets from a new node only the default networks that peers use, with their ids', async () => {
    const dcos = networkOf(await startCurrent(new MemoryTree()), 'dcos') as Network
    const node = await startCurrent(new MemoryTree(), { peerSubnets: () => [seenBlockOf(dcos, 1)] })
    expect([...node.networks.table.snapshot.rows.values()]).toEqual([dcos])
  })

  test.each([
    { claimCount: 1, winner: 'returning' },
    { claimCount: 2, winner: 'stored' },
    { claimCount: 2, winner: 'returning', hasContainers: true },
    { claimCount: 3, winner: 'stored', hasContainers: true },
  ])(
    'keeps the $winner one of two networks of one name',
    async ({ claimCount, winner, hasContainers }) => {
      const stateDirectory = testDirectory()
      const before = await startCurrent(new MemoryTree(), { stateDirectory })
      const returning = await before.networks.add(WEB)
      await before.stop()
      const tree = new MemoryTree()
      const stored = { id: '00000000000000ff', subnets: WEB.subnets }
      tree.create('networks', JSON.stringify({ networks: { web: stored } }))
      for (let index = 0; index < claimCount; index++)
        tree.create(`subnets/${stored.id}/${index}`, '{"node":"a"}')
      const peerSubnets = () => [seenBlockOf(returning, 1), seenBlockOf(DCOS, 1)]
      const describeUsers = ({ id }: Network) =>
        hasContainers && id === returning.id ? ['1 container'] : []
      const node = await startCurrent(tree, { stateDirectory, peerSubnets, describeUsers })
      expect(networkOf(node, 'web')?.id).toBe(winner === 'stored' ? stored.id : returning.id)
    },
  )

  test('cannot remove a bridge with containers if no node remembers its network', async () => {
    const { networks } = await start(new MemoryTree(), { bridgesInUse: ['web' as NetworkName] })
    await expect.poll(() => networks.problems()).toMatchObject([{ code: 'NETWORK_LOST' }])
    expect(networks.table.snapshot.isComplete).toBe(false)
    await networks.add(WEB)
    expect(networks.table.snapshot.isComplete).toBe(true)
    expect(networks.problems()).toEqual([])
  })
})

test('only the node that removes a network reads its claims', async () => {
  const tree = new MemoryTree()
  const nodes = await Promise.all([1, 2, 3, 4].map(() => startCurrent(tree)))
  const { networks } = await startCurrent(tree)
  const { id } = await networks.add(WEB)
  await expect.poll(() => nodes.every((node) => networkOf(node, 'web'))).toBe(true)
  tree.create(`subnets/${id}/0`, '{"node":"a"}')
  const readAll = vi.spyOn(tree, 'readAll')
  await networks.remove('web', { isForced: true })
  await expect.poll(() => nodes.some((node) => networkOf(node, 'web'))).toBe(false)
  await Promise.all(nodes.map((node) => node.stop()))
  expect(readAll.mock.calls.filter(([path]) => path === `subnets/${id}`)).toHaveLength(1)
})

test('an edit preserves fields written by a newer version', async () => {
  const tree = new MemoryTree()
  const { networks } = await startCurrent(tree)
  const { value = '', version = 0 } = tree.read('networks') ?? {}
  const text = value
    .replace(
      '"networks":{',
      '"colour":"red","networks":{"new":{"id":"00000000000000ff","shape":1},',
    )
    .replace('"subnets":["9', '"smell":"none","subnets":["9')
  tree.create('subnets/00000000000000ff/1', '{}')
  tree.replace('networks', text, version)
  await networks.set('dcos', { isolated: true })
  const after = JSON.parse(tree.read('networks')?.value ?? '')
  expect(after).toMatchObject({
    colour: 'red',
    networks: { new: { shape: 1 }, dcos: { smell: 'none', isolated: true } },
  })
  expect(tree.read('subnets/00000000000000ff/1')).toBeDefined()
  expect(networks.problems()).toMatchObject([{ message: expect.stringContaining('network new') }])
  await expect(networks.add({ ...WEB, name: 'new' })).rejects.toMatchObject({
    code: 'NETWORK_EXISTS',
  })
  await networks.remove('new', { isForced: false })
  expect(networks.problems()).toEqual([])
})

test('an unparsable network manifest is reported and not overwritten', async () => {
  const tree = new MemoryTree()
  tree.create('networks', 'scribble')
  const { networks } = await start(tree)
  await expect.poll(() => networks.problems()).toMatchObject([{ code: 'NETWORKS_UNREADABLE' }])
  await expect(networks.add(WEB)).rejects.toMatchObject({ code: 'NETWORKS_UNREADABLE' })
  expect(tree.read('networks')?.value).toBe('scribble')
})

describe('the stored networks, with a cluster key,', () => {
  const configured = [definition({ ...WEB, isolated: true })]
  const textIn = (tree: MemoryTree) => tree.read('networks')?.value ?? ''
  const withoutIsolation = (text: string) => text.replace('"isolated":true', '"isolated":false')
  const withoutTags = (text: string) => JSON.stringify({ ...JSON.parse(text), tags: undefined })
  const isIsolated = (node: Node) => networkOf(node, 'web')?.isIsolated === true
  const codesOf = ({ networks }: Node) => networks.problems().map(({ code }) => code)

  /** Advances the clock until the condition holds. */
  const advanceUntil = (clock: VirtualClock, condition: () => boolean) =>
    expect.poll(() => clock.advance(1000).then(condition), { interval: 1 }).toBe(true)

  test.each([
    { change: 'an edit', forge: withoutIsolation },
    {
      change: 'an edit without tags',
      forge: (text: string) => withoutTags(withoutIsolation(text)),
    },
    {
      change: 'a revision from the future',
      forge: (text: string) => withoutIsolation(text).replace('"revision":1', '"revision":9e15'),
    },
    {
      change: 'a removal',
      forge: (text: string) => JSON.stringify({ ...JSON.parse(text), networks: {} }),
    },
  ])('ignore $change by a writer without the key, and are written back', async ({ forge }) => {
    const [tree, clock] = [new MemoryTree(), new VirtualClock()]
    const node = await startCurrent(tree, { configured, clock, trust: trustWith([1]) })
    const original = textIn(tree)
    overwrite(tree, forge(original))
    const joining = await start(tree, { clock, trust: trustWith([1]) })
    for (const each of [node, joining])
      await expect.poll(() => codesOf(each)).toEqual(['NETWORKS_UNAUTHENTICATED'])
    expect([isIsolated(node), namesOf(joining)]).toEqual([true, []])
    await advanceUntil(clock, () => isIsolated(joining) && codesOf(node).length === 0)
    expect(textIn(tree)).toBe(original)
  })

  test('are not rolled back by a replay of an earlier authentic version', async () => {
    const tree = new MemoryTree()
    const node = await startCurrent(tree, { configured: [definition(WEB)], trust: trustWith([1]) })
    const earlier = textIn(tree)
    await node.networks.set('web', { isolated: true })
    overwrite(tree, earlier)
    await expect.poll(() => textIn(tree)).toContain('"isolated":true')
    expect(isIsolated(node)).toBe(true)
  })

  test('of a standalone node are tagged once it is in a cluster', async () => {
    const [tree, stateDirectory] = [new MemoryTree(), testDirectory()]
    const old = await startCurrent(tree, { configured, stateDirectory })
    await old.networks.add({ name: 'db', subnets: ['10.8.0.0/16/24'] })
    await old.stop()
    await startCurrent(tree, { stateDirectory, trust: trustWith([1]) })
    expect(namesOf(await startCurrent(tree, { trust: trustWith([1]) }))).toEqual(['db', 'web'])
  })

  test('are adopted without a valid tag only once it is certain that no node has a copy', async () => {
    const [tree, clock] = [new MemoryTree(), new VirtualClock()]
    await (await startCurrent(tree, { configured, trust: trustWith([1]) })).stop()
    const isMemberListCurrent = () => clock.nowMs() > joinedMs
    const joinedMs = clock.nowMs() + 60_000
    const trust = trustWith([2], { hasOverlayPeers: () => false, isMemberListCurrent })
    const node = await start(tree, { clock, trust })
    await advanceUntil(clock, () => isIsolated(node))
    expect(isMemberListCurrent()).toBe(true)
  })

  test('that a new node has adopted yield to an authenticated copy', async () => {
    const [tree, clock, stateDirectory] = [new MemoryTree(), new VirtualClock(), testDirectory()]
    const first = await startCurrent(tree, { configured, stateDirectory, trust: trustWith([1]) })
    await first.networks.set('web', { mtu: 1300 })
    await first.stop()
    overwrite(tree, withoutIsolation(textIn(tree)).replace(/"revision":\d+/, '"revision":9e12'))
    const trust = trustWith([1], { hasOverlayPeers: () => false })
    const fresh = await start(tree, { clock, trust })
    await advanceUntil(clock, () => namesOf(fresh).length > 0)
    const returned = await startCurrent(tree, { stateDirectory, trust: trustWith([1]) })
    expect(isIsolated(returned)).toBe(true)
    await advanceUntil(clock, () => isIsolated(fresh))
  })

  test.each(['x', '[]'])('are written back over the text %s', async (garbage) => {
    const tree = new MemoryTree()
    await startCurrent(tree, { configured, trust: trustWith([1]) })
    const original = textIn(tree)
    overwrite(tree, garbage)
    await expect.poll(() => textIn(tree)).toBe(original)
  })

  test('are refused by another cluster that has the same key', async () => {
    const tree = new MemoryTree()
    await (await startCurrent(tree, { configured, trust: trustWith([1]) })).stop()
    const node = await start(tree, { trust: trustWith([1], { clusterId: 'green' }) })
    await expect.poll(() => codesOf(node)).toEqual(['NETWORKS_UNAUTHENTICATED'])
  })

  test('stay usable for new nodes after each key rotation', async () => {
    const [tree, trust] = [new MemoryTree(), trustWith([1])]
    await startCurrent(tree, { configured, trust })
    for (const keyBytes of [[2], [3]]) {
      trust.secrets.replace(secretsOf(keyBytes))
      const joining = await startCurrent(tree, { trust: trustWith(keyBytes) })
      expect(isIsolated(joining)).toBe(true)
      await joining.stop()
    }
  })
})

test('two embedded stores give a configured network the same id, so that they can merge', async () => {
  const configured = [definition({ name: 'web', subnets: ['10.7.0.0/16/24'] })]
  const createId = async () =>
    networkOf(
      await startCurrent(new MemoryTree(), { configured, isStoreEmbedded: () => true }),
      'web',
    )?.id
  expect(await createId()).toBe((await createId()) ?? 'missing')
})

test('an added network inherits no id from other subnets or from a removed network', async () => {
  const subnets = [seenBlockOf(DCOS, 1)]
  const { networks } = await start(new MemoryTree(), { configured: [], peerSubnets: () => subnets })
  const addAndRemove = async (json: object) => {
    const { id, name } = await networks.add({ ...toNetworkJson(DCOS), ...json })
    await networks.remove(name, { isForced: true })
    return id === DCOS.id
  }
  const inherited: boolean[] = []
  for (const json of [{ name: 'web' }, { subnets: WEB.subnets }, {}, {}])
    inherited.push(await addAndRemove(json))
  expect(inherited).toEqual([false, false, true, false])
})

test('a manifest is this cluster’s if it has a known network or a valid tag', async () => {
  const textOf = async (key: number) => {
    const tree = new MemoryTree()
    await startCurrent(tree, { trust: trustWith([key]) })
    return tree.read('networks')?.value ?? ''
  }
  const { networks } = await start(new MemoryTree(), { trust: trustWith([1]) })
  const texts = [documentOf([DCOS, await networks.add(WEB)]).text, await textOf(1), await textOf(2)]
  expect(texts.map((text) => networks.isOwnManifest(text))).toEqual([true, true, false])
})

test('the claims of a network are deleted only if a manifest lacks it and all are released', async () => {
  const tree = new MemoryTree()
  for (const pool of [DCOS.id, 'released', 'held']) tree.create(`subnets/${pool}/0`, '{}')
  tree.create('subnets/held/1', '{"node":"a"}')
  const sweep = () =>
    deleteOrphanSubnets(new MemoryStore(tree)).then(() => [...tree.readAll('subnets').keys()])
  expect(await sweep()).toHaveLength(3)
  tree.create('networks', documentOf([DCOS]).text)
  expect(await sweep()).toEqual([DCOS.id, 'held'])
})

test('a running node does not recreate a configured network that an operator has removed', async () => {
  const node = await startCurrent(new MemoryTree(), { configured: [DCOS] })
  await node.networks.remove('dcos', { isForced: false })
  await node.networks.add(WEB)
  expect(namesOf(node)).toEqual(['web'])
})
