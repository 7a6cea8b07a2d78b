/** The decisions of one node in a key rotation, on a virtual clock. `rotation.test.ts` runs whole clusters. */
import { afterEach, describe, expect, test, vi } from 'vitest'
import { Table } from '../../src/base/table.ts'
import {
  createClusterKey,
  formatKeyFile,
  type KeyFile,
  KeyRing,
} from '../../src/gossip/identity/keyring.ts'
import { KeyRotation } from '../../src/gossip/rotation.ts'
import type { AliveMessage } from '../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../src/model/endpoint.ts'
import type { Member, NodeId, RpcRequest } from '../../src/model/node.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { LOOPBACK } from '../loopback.ts'
import { announce, endpointOf, idOf, memberOf } from './engine/nodes.ts'
import { localRpc } from './local-rpc.ts'
import {
  closeAll,
  identityOf,
  KEY,
  nodeId,
  OTHER_KEY,
  realSignerOf,
  startTransport,
} from './transport/running-transport.ts'

const SELF = nodeId(1)
const PEER = nodeId(2)
/** These ids sort before this node's. */
const [A, B, C] = [idOf('00000000000a'), idOf('00000000000b'), idOf('00000000000c')]
const THIRD_KEY = createClusterKey(Buffer.alloc(32, 3))
const FIRST: KeyFile = { keys: [KEY] }
const NEXT: KeyFile = { keys: [OTHER_KEY, KEY], members: [SELF] }
const AFTER_NEXT: KeyFile = { keys: [THIRD_KEY, OTHER_KEY, KEY], members: [SELF] }
const RIVAL: KeyFile = { keys: [THIRD_KEY, KEY], members: [SELF] }
const EXCLUDING: KeyFile = { ...NEXT, members: [PEER] }

afterEach(closeAll)

interface Setup {
  readonly file?: KeyFile
  /** The other members. Without them, gossip has not started and the member table is empty. */
  readonly peers?: readonly Member[]
  readonly saved?: readonly AliveMessage[]
  /** Answers this node's requests. */
  readonly answer?: (node: NodeId, request: RpcRequest) => unknown
}

function openNode({ file = FIRST, peers, saved = [], answer = () => true }: Setup = {}) {
  const clock = new VirtualClock()
  const savedFiles: KeyFile[] = []
  const announced: Endpoint[] = []
  const calls: { node: NodeId; kind: string }[] = []
  const keys = new KeyRing(file, (next) => savedFiles.push(next))
  const tls = identityOf(1)
  const members = new Table<NodeId, Member>()
  if (peers)
    members.update([memberOf(SELF, { isSelf: true }), ...peers].map((each) => [each.id, each]))
  const rpc = localRpc(SELF, async (node, request) => {
    calls.push({ node, kind: request.kind })
    return answer(node, request)
  })
  const rotation = new KeyRotation(testContext(clock), {
    keys,
    tls,
    rpc,
    members,
    saved,
    announce: (to) => announced.push(to),
  })
  return {
    clock,
    keys,
    tls,
    rotation,
    savedFiles,
    announced,
    lock: () => rpc.call(SELF, { kind: 'lock-key' }, 0),
    offer: (offered: KeyFile) =>
      rpc.call(SELF, { kind: 'offer-key', file: formatKeyFile(offered) }, 0),
    recipientsOf: (kind: string) =>
      new Set(calls.filter((each) => each.kind === kind).map(({ node }) => node)),
    rotate: async (...kept: readonly NodeId[]) => {
      const [result] = await Promise.all([
        rotation.rotate({ members: kept, removed: [] }),
        clock.advance(20_000),
      ])
      return result
    },
  }
}

/** Starts a peer that serves these keys, and returns its alive message. */
async function startPeer(node: number, file: KeyFile): Promise<AliveMessage> {
  const { endpoint } = await startTransport(node, {
    keys: new KeyRing(file),
    clock: new VirtualClock(),
  })
  return announce(realSignerOf(node), { endpoint })
}

describe('an offered key', () => {
  test('is used after four seconds, and excludes any other offer', async () => {
    const { offer, clock, keys } = openNode()
    expect([await offer(NEXT), await offer(RIVAL), await offer(NEXT)]).toEqual([true, false, true])
    await clock.advance(3999)
    expect(keys.current.id).toBe(KEY.id)
    await clock.advance(1)
    expect(keys.current.id).toBe(OTHER_KEY.id)
  })

  test('is used with the first packet under it, and does not return after the next rotation', async () => {
    const { offer, clock, keys, rotation } = openNode()
    for (const file of [NEXT, AFTER_NEXT]) {
      await offer(file)
      rotation.onUnknownKey(endpointOf(2), file.keys[0].number)
      await clock.advance(2000)
      expect(keys.current.id).toBe(file.keys[0].id)
    }
  })

  test.each<[string, KeyFile]>([
    ['does not descend from the current key', RIVAL],
    ['is a former key', { ...NEXT, keys: [KEY, OTHER_KEY] }],
    ['is for other members', { ...AFTER_NEXT, members: [PEER] }],
    ['has no member list', { keys: AFTER_NEXT.keys }],
    ['removes this node', { ...AFTER_NEXT, removed: [{ id: PEER }, { id: SELF }] }],
  ])('is refused if it %s', async (_, file) => {
    const { offer } = openNode({ file: NEXT })
    expect([await offer(file), await offer(AFTER_NEXT)]).toEqual([false, true])
  })
})

test('the lock is granted once in five seconds', async () => {
  const { lock, clock } = openNode()
  expect(await lock()).toBe(true)
  clock.leap(4999)
  expect(await lock()).toBe(false)
  clock.leap(1)
  expect(await lock()).toBe(true)
})

describe('the node that rotates', () => {
  test('gives the key only to the named members that are still listed and not revoked', async () => {
    const node = openNode({
      file: { ...FIRST, removed: [{ id: B }] },
      peers: [memberOf(A, { endpoint: endpointOf(5) }), memberOf(B), memberOf(PEER)],
    })
    expect(await node.rotate(SELF, A, B, C)).toEqual({ offline: [], failed: [B, C] })
    expect(node.keys.file).toMatchObject({ members: [SELF, A], removed: [{ id: B }] })
    expect(node.recipientsOf('offer-key')).toEqual(new Set([A]))
    expect(node.announced).toEqual([endpointOf(5)])
  })

  test('refuses to exclude itself', async () => {
    const node = openNode({ peers: [memberOf(A)] })
    await expect(node.rotate(A)).rejects.toMatchObject({ code: 'NOT_READY' })
    expect([node.savedFiles, node.recipientsOf('offer-key').size]).toEqual([[], 0])
  })

  test('waits eight seconds for the lock, saves the key, and offers it for two before it switches', async () => {
    const { rotation, clock, keys, savedFiles, recipientsOf } = openNode({
      peers: [memberOf(A, { state: 'suspect' }), memberOf(B), memberOf(C)],
      answer: (_, { kind }) => kind === 'confirm-key',
    })
    const done = rotation.rotate({ members: [SELF, C, B, A], removed: [] })
    await clock.advance(7999)
    expect([recipientsOf('lock-key'), savedFiles]).toEqual([new Set([B]), []])
    await clock.advance(2000)
    expect(recipientsOf('offer-key')).toEqual(new Set([A, B, C]))
    expect([savedFiles.length, keys.current.id]).toEqual([1, KEY.id])
    await clock.advance(1)
    expect(keys.current.id).toBe(savedFiles[0]?.keys[0].id)
    await done
  })

  test('continues from an offer that it has accepted', async () => {
    const node = openNode({ peers: [memberOf(A), memberOf(B)] })
    await node.offer({ ...NEXT, removed: [{ id: B }] })
    await node.rotate(SELF, A, B)
    expect(node.keys.file).toMatchObject({
      keys: [{}, { id: OTHER_KEY.id }, { id: KEY.id }],
      members: [SELF, A],
    })
  })

  test('reports each member that has not saved the key, and only a dead one as offline', async () => {
    const node = openNode({
      peers: [memberOf(A), memberOf(B, { state: 'suspect' }), memberOf(C, { state: 'dead' })],
      answer: (peer) => peer === A,
    })
    node.keys.isSaved = false
    expect(await node.rotate(SELF, A, B, C)).toEqual({ offline: [C], failed: [SELF, B] })
  })

  test('offers the key to 128 members, alive ones first', async () => {
    const peers = Array.from({ length: 129 }, (_, index) => memberOf(idOf(`${index}`, 'f')))
    const node = openNode({ peers: [memberOf(A, { state: 'suspect' }), ...peers] })
    expect(await node.rotate(SELF, A, ...peers.map(({ id }) => id))).toEqual({
      offline: [],
      failed: [A],
    })
    expect(node.recipientsOf('offer-key').size).toBe(128)
  })
})

describe('a starting node', () => {
  test.each([
    { peers: 'have its key', files: [FIRST], key: KEY },
    { peers: 'are one and two rotations ahead', files: [NEXT, AFTER_NEXT], key: THIRD_KEY },
    { peers: 'never had its key', files: [{ keys: [OTHER_KEY] } as const], key: KEY },
  ])('starts with the newest related key if its former peers $peers', async ({ files, key }) => {
    const saved = await Promise.all(files.map((file, index) => startPeer(index + 2, file)))
    const { rotation, keys } = openNode({ saved })
    expect(await rotation.catchUp(LOOPBACK)).toBe(true)
    expect([keys.current.id, rotation.problem]).toEqual([key.id, undefined])
  })

  test('neither starts nor takes a key while its former peers contradict each other', async () => {
    const { rotation, keys, clock } = openNode({
      saved: [await startPeer(2, NEXT), await startPeer(3, RIVAL)],
    })
    expect(await rotation.catchUp(LOOPBACK)).toBe(false)
    expect([keys.current.id, rotation.problem]).toEqual([
      KEY.id,
      expect.stringContaining('different cluster keys'),
    ])
    await closeAll()
    expect(await rotation.catchUp(LOOPBACK)).toBe(false)
    clock.leap(2000)
    expect(await rotation.catchUp(LOOPBACK)).toBe(true)
  })

  test.each<[string, Setup]>([
    [
      'was removed',
      { file: { ...FIRST, removed: [{ id: PEER }] }, peers: [memberOf(PEER), memberOf(nodeId(3))] },
    ],
    ['was left out of the last rotation', { file: { ...FIRST, members: [SELF, nodeId(3)] } }],
    ['is no longer a member', { peers: [memberOf(nodeId(3))] }],
  ])('does not ask a former peer that %s', async (_, setup) => {
    const { rotation, keys } = openNode({
      ...setup,
      saved: [await startPeer(2, RIVAL), await startPeer(3, NEXT)],
    })
    await rotation.catchUp(LOOPBACK)
    expect(keys.current.id).toBe(OTHER_KEY.id)
  })

  test('keeps an offer that it has accepted, whatever a peer answers', async () => {
    const { rotation, keys, offer, clock } = openNode({ saved: [await startPeer(2, RIVAL)] })
    await offer(NEXT)
    await rotation.catchUp(LOOPBACK)
    expect(keys.current.id).toBe(KEY.id)
    clock.leap(4000)
    expect(keys.current.id).toBe(OTHER_KEY.id)
  })

  test('takes a newer key from a member that joined while it was away', async () => {
    const { rotation, keys } = openNode({ saved: [{ ...(await startPeer(3, NEXT)), node: PEER }] })
    await rotation.catchUp(LOOPBACK)
    expect(keys.current.id).toBe(OTHER_KEY.id)
  })
})

describe('a refusal', () => {
  test.each([
    { by: 'a member', server: 2, setup: { peers: [memberOf(PEER)] }, isReported: true },
    {
      by: 'a stranger to a node with peers',
      server: 3,
      setup: { peers: [memberOf(PEER)] },
      isReported: false,
    },
    { by: 'a stranger to a lone node', server: 3, setup: {}, isReported: true },
  ])('by $by is reported: $isReported', async ({ server, setup, isReported }) => {
    const { rotation, clock } = openNode({
      ...setup,
      saved: [{ ...(await startPeer(server, EXCLUDING)), node: PEER }],
    })
    await rotation.catchUp(LOOPBACK)
    expect(rotation.problem !== undefined).toBe(isReported)
    clock.leap(60_000)
    expect(rotation.problem).toBeUndefined()
  })

  test('is ignored if the key has changed since the request', async () => {
    const { rotation, keys } = openNode({ saved: [await startPeer(2, EXCLUDING)] })
    const done = rotation.catchUp(LOOPBACK)
    keys.adopt(NEXT)
    await done
    expect(rotation.problem).toBeUndefined()
  })
})

test('packets under unknown keys from strangers cause one request, and do not delay that to a member', async () => {
  const { endpoint } = await startPeer(2, NEXT)
  const { rotation, keys, tls } = openNode({ peers: [memberOf(PEER, { endpoint })] })
  const connect = vi.spyOn(tls, 'connect')
  for (const port of [9, 10, endpoint.port, endpoint.port])
    rotation.onUnknownKey({ address: LOOPBACK, port }, OTHER_KEY.number)
  await expect.poll(() => keys.current.id).toBe(OTHER_KEY.id)
  expect(connect.mock.calls.map(([{ port }]) => port)).toEqual([9, endpoint.port])
})

test('a member is asked again two seconds after a failure, and at once after a success', async () => {
  const peerKeys = new KeyRing({ keys: [OTHER_KEY] })
  const { endpoint } = await startTransport(2, { keys: peerKeys, clock: new VirtualClock() })
  const { rotation, keys, clock } = openNode({ peers: [memberOf(PEER, { endpoint })] })
  rotation.onUnknownKey(endpoint, OTHER_KEY.number)
  await expect.poll(() => rotation.problem ?? '').toContain('neither can catch up')
  clock.leap(2000)
  for (const file of [NEXT, AFTER_NEXT]) {
    peerKeys.adopt(file)
    rotation.onUnknownKey(endpoint, peerKeys.current.number)
    await expect.poll(() => keys.current.id).toBe(peerKeys.current.id)
  }
  expect(rotation.problem).toBeUndefined()
})
