import { copyFileSync, existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { RECORD_KINDS } from '../../../src/model/record.ts'
import { encodeStoreRecord } from '../../../src/overlay/store/placement.ts'
import { type StoreNode, StoreNodes } from './store-nodes.ts'

const UNREACHABLE = { code: 'STORE_UNREACHABLE' }

/** Starts three nodes. The first holds the store, in which `vteps/1` has version 1. */
async function startThree() {
  const nodes = new StoreNodes()
  const [a, b, c] = [await nodes.add(1), await nodes.add(2), await nodes.add(3)]
  await expect.poll(() => nodes.pass(100).then(() => c.problemCodes)).toEqual([])
  await b.store.create('vteps/1', 'old')
  await b.store.replace('vteps/1', 'b', 0)
  const move = (operator: StoreNode, target: StoreNode) =>
    nodes.finish(operator.store.move({ node: target.id }))
  const expectAllUse = async (holder: StoreNode, users: readonly StoreNode[]) => {
    await nodes.pass(3000)
    for (const { store } of users) {
      expect(store.status()).toMatchObject({ holder: { id: holder.id }, nodes: users.length })
      expect(store.problems()).toEqual([])
    }
  }
  const expectFenced = async ({ store }: StoreNode) => {
    await expect(nodes.finish(store.create('vteps/9', 'x'))).rejects.toThrow('fenced')
    expect(store.problems()).toMatchObject([UNREACHABLE])
  }
  return { nodes, a, b, c, move, expectAllUse, expectFenced }
}

describe('a move', () => {
  test('copies values with their versions, notifies watchers and deletes the old file', async () => {
    const { nodes, a, b, c, move, expectAllUse } = await startThree()
    const file = a.store.status().holder?.file ?? ''
    expect(existsSync(file)).toBe(true)
    const unrelated = join(nodes.directory, b.id, 'addresses.db')
    writeFileSync(unrelated, '')
    let notifications = 0
    c.store.watch('', () => notifications++)
    expect(await move(c, b)).toEqual({
      location: 'node://192.0.2.2',
      outcome: 'copied',
      pendingNodes: 0,
    })
    expect(await a.store.read('vteps/1')).toEqual({ value: 'b', version: 1 })
    expect(notifications).toBeGreaterThan(0)
    expect([existsSync(file), existsSync(unrelated)]).toEqual([false, true])
    await expectAllUse(b, [a, b, c])
    expect(await move(a, b)).toMatchObject({ outcome: 'unchanged' })
  })

  test('survives restarts, and reaches nodes that were down or join later', async () => {
    const { nodes, a, b, c, move, expectAllUse } = await startThree()
    await c.stop()
    await nodes.pass(100)
    expect(await move(a, b)).toMatchObject({ pendingNodes: 1 })
    for (const node of [a, b]) await node.stop()
    a.records.replace(new Map())
    await nodes.start(a)
    await nodes.start(c)
    const d = await nodes.add(4)
    expect(d.store.status()).toMatchObject({ location: 'node://192.0.2.2', moves: 1 })
    await nodes.start(b)
    await expectAllUse(b, [a, b, c, d])
    expect((await d.store.read('vteps/1'))?.value).toBe('b')
  })

  test('is forgotten by a node that joins another cluster', async () => {
    const { nodes, a, b, c, move } = await startThree()
    await move(a, b)
    for (const node of [a, b, c]) await node.stop()
    c.records.replace(new Map())
    nodes.clusterId = 'green'
    await nodes.start(c)
    expect(c.store.status()).toMatchObject({ location: 'node://192.0.2.1', moves: 0 })
  })

  test('has one winner if both sides of a partition make one', async () => {
    const { nodes, a, b, c, move, expectAllUse } = await startThree()
    c.side = 1
    await nodes.pass(100)
    await Promise.all([move(b, b), move(c, c)])
    c.side = 0
    await nodes.pass(500)
    await expectAllUse(a.store.status().holder?.id === b.id ? b : c, [a, b, c])
  })

  test('is refused if the target is down', async () => {
    const { nodes, a, c, move } = await startThree()
    await c.stop()
    await nodes.pass(100)
    await expect(move(a, c)).rejects.toThrow('does not respond')
  })

  test('is possible after a member has published the highest counter', async () => {
    const { a, b, c, move, expectAllUse } = await startThree()
    const target = { node: c.id, address: c.address }
    const placement = { id: 'f'.repeat(16), moves: Number.MAX_SAFE_INTEGER, generation: 0, target }
    a.receive(c.id, encodeStoreRecord({ kind: 'node', location: 'node://c', placement }))
    await move(a, b)
    await expectAllUse(b, [a, b, c])
  })

  test('is refused while another is in progress, or if the target has no store', async () => {
    const { a, b, c, move } = await startThree()
    await Promise.all([move(b, b), expect(move(b, b)).rejects.toThrow('in progress')])
    a.records.replace(new Map())
    await expect(move(a, c)).rejects.toThrow('no overlay-store')
  })

  test('is refused for a URL that the peers would reject', async () => {
    const { store } = await new StoreNodes().add(2)
    await expect(store.move({ zooKeeper: `zk://127.0.0.1:1/${'x'.repeat(1008)}` })).rejects.toThrow(
      'too long',
    )
  })

  test('ends the old holder’s service, and moves the watches to the new store', async () => {
    const { nodes, a, b, c, move } = await startThree()
    const file = a.store.status().holder?.file ?? ''
    let notifications = 0
    c.store.watch('vteps', () => notifications++)
    await move(b, b)
    expect(c.store.status().holder?.id).toBe(b.id)
    await nodes.pass(5500)
    expect(existsSync(file)).toBe(false)
    notifications = 0
    await a.store.create('vteps/2', 'a')
    await nodes.pass(100)
    expect(notifications).toBe(1)
  })

  test('to the serving holder unites the nodes that use another store', async () => {
    const { nodes, a, move } = await startThree()
    const d = await nodes.add(4, { kind: 'file', path: join(nodes.directory, 'own.db') })
    await nodes.pass(2500)
    expect(await move(a, a)).toMatchObject({ outcome: 'copied', pendingNodes: 0 })
    expect(d.store.status().holder?.id).toBe(a.id)
  })

  test('waits until the target has joined, because it may learn of other moves', async () => {
    const nodes = new StoreNodes()
    const a = await nodes.add(1)
    await a.stop()
    const joined = Promise.withResolvers<void>()
    a.whenJoinSettled = joined.promise
    await nodes.start(a)
    const moving = a.store.move({ node: a.id })
    await nodes.pass(100)
    expect(a.store.status().moves).toBe(0)
    joined.resolve()
    await nodes.finish(moving)
    expect(a.store.status().moves).toBe(1)
  })

  test('yields to a move that arrives while it copies the store', async () => {
    const { nodes, a, b, c } = await startThree()
    const target = { node: c.id, address: c.address }
    const placement = { id: '0'.repeat(16), moves: 1, generation: 0, target }
    const serve = a.rpcHandlers.get('store')
    a.rpcHandlers.set('store', (request, sender) => {
      b.receive(c.id, encodeStoreRecord({ kind: 'node', location: 'node://c', placement }))
      return serve?.(request, sender)
    })
    await expect(nodes.finish(b.store.move({ node: b.id }))).rejects.toThrow('concurrent move')
    expect(b.store.status().holder?.id).toBe(c.id)
    expect(readdirSync(join(nodes.directory, b.id)).filter((name) => name.endsWith('.db'))).toEqual(
      [],
    )
  })
})

describe('the store’s node', () => {
  test('is fenced when it returns in a partition, also if new nodes join it there', async () => {
    const { nodes, a, b, c, move, expectAllUse, expectFenced } = await startThree()
    await a.stop()
    await nodes.pass(100)
    expect(b.store.problems()).toMatchObject([UNREACHABLE])
    expect(await move(c, b)).toMatchObject({ outcome: 'rebuilt', pendingNodes: 1 })
    a.side = 1
    await nodes.start(a)
    const joined = [await nodes.add(4, undefined, 1), await nodes.add(5, undefined, 1)]
    for (const node of [a, ...joined]) await expectFenced(node)
    for (const node of [a, ...joined]) node.side = 0
    await expectAllUse(b, [a, b, c, ...joined])
  })

  test('fences itself while it is cut off, and resumes if no move has happened', async () => {
    const { nodes, a, b, c, expectAllUse, expectFenced } = await startThree()
    a.side = 1
    await nodes.pass(200)
    await expectFenced(a)
    a.side = 0
    await expectAllUse(a, [a, b, c])
    expect((await c.store.read('vteps/1'))?.value).toBe('b')
  })

  test('keeps its data if it is the only survivor and the store is moved to it', async () => {
    const { nodes, a, b, c, move, expectAllUse, expectFenced } = await startThree()
    for (const node of [b, c]) await node.stop()
    await nodes.pass(200)
    await expectFenced(a)
    expect(await move(a, a)).toMatchObject({ outcome: 'copied' })
    await a.stop()
    await nodes.start(a)
    await expectAllUse(a, [a])
    expect((await a.store.read('vteps/1'))?.value).toBe('b')
  })

  test('keeps serving when most nodes have left the cluster', async () => {
    const { nodes, a, b, c } = await startThree()
    for (const node of [b, c]) {
      node.absentState = 'left'
      await node.stop()
    }
    await nodes.pass(200)
    expect(await a.store.create('vteps/2', 'a')).toBeDefined()
  })

  test('is fenced after a restart until its attempt to join has ended', async () => {
    const nodes = new StoreNodes()
    const a = await nodes.add(1)
    await a.stop()
    const joined = Promise.withResolvers<void>()
    a.whenJoinSettled = joined.promise
    await nodes.start(a)
    expect(a.store.problems()[0]?.message).toContain('fenced')
    joined.resolve()
    await nodes.pass(100)
    expect(a.problemCodes).toEqual([])
  })

  test('does not wait for the former identity of a host that has lost its files', async () => {
    const nodes = new StoreNodes()
    const [a, b] = [await nodes.add(1), await nodes.add(2)]
    await expect.poll(() => nodes.pass(100).then(() => b.problemCodes)).toEqual([])
    for (const node of [a, b]) await node.stop()
    await nodes.start(a)
    expect(a.store.problems()[0]?.message).toContain('fenced')
    await nodes.add(2)
    expect(a.problemCodes).toEqual([])
  })

  test('keeps serving when the other one of two nodes fails', async () => {
    const nodes = new StoreNodes()
    const [a, b] = [await nodes.add(1), await nodes.add(2)]
    await expect.poll(() => nodes.pass(100).then(() => b.problemCodes)).toEqual([])
    await b.stop()
    await nodes.pass(3000)
    expect(await a.store.create('vteps/1', 'a')).toBeDefined()
  })

  test.for([0, 1])('holds it again after returning with an empty disk on side %i', async (side) => {
    const { nodes, a, b, c, expectAllUse } = await startThree()
    await a.stop()
    const reinstalled = await nodes.add(1, undefined, side)
    reinstalled.side = 0
    await expectAllUse(reinstalled, [reinstalled, b, c])
  })

  test('does not take it back with an empty disk after a move', async () => {
    const { nodes, a, b, c, move, expectAllUse } = await startThree()
    await move(a, b)
    await a.stop()
    const reinstalled = await nodes.add(1, undefined, 1)
    reinstalled.side = 0
    await expectAllUse(b, [reinstalled, b, c])
  })

  test('can be named by DNS on some nodes, and by its address on the rest', async () => {
    const nodes = new StoreNodes()
    const a = await nodes.add(1, { kind: 'node', host: 'localhost' })
    await expect.poll(() => nodes.pass(100).then(() => a.problemCodes)).toEqual([])
    const b = await nodes.add(2)
    await expect.poll(() => nodes.pass(100).then(() => b.problemCodes)).toEqual([])
    expect(b.store.status()).toMatchObject({ holder: { id: a.id }, nodes: 2 })
  })

  test('lists more children than fit in one response', async () => {
    const { b } = await startThree()
    for (const name of ['x', 'y', 'z']) await b.store.create(`nodes/${name}`, name.repeat(150_000))
    expect([...(await b.store.readAll('nodes')).keys()]).toEqual(['x', 'y', 'z'])
  })
})

describe('a member with the cluster key', () => {
  test('cannot use the fencing token of another node, or one that it has replaced', async () => {
    const { nodes, a, b, c } = await startThree()
    const [open, sent] = ['store-open', 'store'].map((kind) =>
      nodes.requests.findLast((each) => each.kind === kind),
    )
    const serve = async (request: typeof sent, { id, address }: StoreNode) =>
      request && a.rpcHandlers.get(request.kind)?.(request, { node: id, address })
    await expect(serve(sent, b)).resolves.toBeDefined()
    await expect(serve(sent, c)).rejects.toThrow('fencing token')
    await serve(open, b)
    await expect(serve(sent, b)).rejects.toThrow('fencing token')
  })

  test('loses its fencing token when it is removed', async () => {
    const { nodes, a, b } = await startThree()
    const sent = nodes.requests.findLast(({ kind }) => kind === 'store')
    const replay = async () =>
      sent && a.rpcHandlers.get('store')?.(sent, { node: b.id, address: b.address })
    await b.stop()
    await nodes.pass(100)
    await expect(replay()).resolves.toBeDefined()
    b.absentState = 'forgotten'
    await nodes.pass(100)
    await expect(replay()).rejects.toThrow('fencing token')
  })

  test('exhausts only its own quota, and reports that', async () => {
    const { b, c } = await startThree()
    const fill = async () => {
      for (let index = 0; index < 20; index++)
        await b.store.create(`x/${index}`, 'x'.repeat(800_000))
    }
    await expect(fill()).rejects.toThrow('quota')
    expect(b.problemCodes).toEqual(['STORE_UNREACHABLE'])
    expect(await c.store.create('vteps/2', 'c')).toBeDefined()
  })
})

describe('nodes with different stores', () => {
  const fileIn = ({ directory }: StoreNodes, name: string) =>
    ({ kind: 'file', path: join(directory, name) }) as const

  test('are not reported if they share one file, also after a restart', async () => {
    const nodes = new StoreNodes()
    const file = fileIn(nodes, 'claims.db')
    const [a, b] = [await nodes.add(1, file), await nodes.add(2, file)]
    await a.stop()
    await nodes.start(a, file)
    await nodes.pass(8000)
    expect([a.problemCodes, b.problemCodes, a.store.status().nodes]).toEqual([[], [], 2])
  })

  test('are reported if they use copies of one file, until a move unites them', async () => {
    const nodes = new StoreNodes()
    const [original, copy] = [fileIn(nodes, 'a.db'), fileIn(nodes, 'b.db')]
    const a = await nodes.add(1, original)
    await a.stop()
    copyFileSync(original.path, copy.path)
    await nodes.start(a, original)
    const b = await nodes.add(2, copy)
    await nodes.pass(2500)
    for (const node of [a, b]) expect(node.problemCodes).toEqual(['STORE_MISMATCH'])
    await nodes.finish(a.store.move({ node: b.id }))
    await nodes.pass(2500)
    for (const node of [a, b]) expect(node.problemCodes).toEqual([])
  })

  test('are reported if each names itself, until the option is corrected', async () => {
    const { nodes, a, b, c, expectAllUse } = await startThree()
    const d = await nodes.add(4, { kind: 'node', host: '192.0.2.4' })
    await expect.poll(() => nodes.pass(2500).then(() => d.problemCodes)).toEqual(['STORE_MISMATCH'])
    expect(b.store.problems()[0]?.message).toContain('node 192.0.2.4 uses node://192.0.2.4')
    await d.stop()
    await nodes.start(d)
    await expectAllUse(a, [a, b, c, d])
  })

  test('do not include a joining node that has not received the placement', async () => {
    const { nodes, a, b } = await startThree()
    const joining = await nodes.add(4, undefined, 1)
    joining.receive = () => undefined
    joining.side = 0
    await nodes.pass(3000)
    expect([...a.records.snapshot.rows.keys()].some((id) => id.startsWith(joining.id))).toBe(true)
    for (const node of [a, b]) expect(node.problemCodes).toEqual([])
  })

  test('include a node that has advertised only its VTEP', async () => {
    const { a, c } = await startThree()
    a.records.update(
      [...a.records.snapshot.rows.keys()]
        .filter((id) => id.startsWith(c.id))
        .map((id) => [id, undefined]),
    )
    expect(a.problemCodes).toEqual([])
    a.receive(c.id, {
      kind: RECORD_KINDS.vtep,
      schema: 1,
      key: 'node',
      value: Buffer.from('{}'),
    })
    expect(a.problemCodes).toEqual(['STORE_MISMATCH'])
  })
})

test('a damaged placement file is recovered from gossip, and its content is not logged', async () => {
  const { nodes, a, b, c, expectAllUse } = await startThree()
  await a.stop()
  writeFileSync(join(nodes.directory, a.id, 'store.json'), 'u:secret@zk')
  await nodes.start(a)
  await expectAllUse(a, [a, b, c])
  expect((await c.store.read('vteps/1'))?.value).toBe('b')
  expect(nodes.logLines.join()).toContain('store.json')
  expect(nodes.logLines.join()).not.toContain('secret')
})
