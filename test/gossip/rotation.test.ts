/** Removes a node from a cluster of real gossip nodes, and lets it use everything that it still has. */
import { copyFile, mkdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest'
import { JoinTokenStore, readCurrentKeys, redeemJoinToken } from '../../src/gossip/gossip.ts'
import { rotatedKeysPathOf } from '../../src/gossip/identity/keyring.ts'
import { port } from '../l4lb/records.ts'
import { LOOPBACK } from '../loopback.ts'
import { waitFor } from '../wait.ts'
import {
  fact,
  type RunningNode,
  RunningNodes,
  recordsStoredBy,
  seedOf,
  startThree,
} from './running-nodes.ts'

const CONFIRMED = { offline: [], failed: [] }

let nodes: RunningNodes
let a: RunningNode
let b: RunningNode
let thief: RunningNode

const keyOf = ({ gossip }: RunningNode) => [...gossip.secrets.snapshot.rows.keys()].join()
const idsOf = (all: readonly RunningNode[]) => all.map(({ gossip }) => gossip.self).sort()
const remove = (on: RunningNode, kept: RunningNode[], removed: RunningNode[]) =>
  on.gossip.rotateKey({ members: idsOf(kept), removed: idsOf(removed).map((id) => ({ id })) })

/** Waits until each of the nodes lists exactly these, all alive, and has all their records. */
function expectCluster(...all: RunningNode[]): Promise<void> {
  return waitFor(() => {
    for (const { gossip } of all) {
      const members = [...gossip.members.snapshot.rows.values()]
      expect(members.map(({ id, state }) => `${id} ${state}`).sort()).toEqual(
        idsOf(all).map((id) => `${id} alive`),
      )
      expect(gossip.records.snapshot.isComplete).toBe(true)
    }
  })
}

function expectOutdated({ health }: RunningNode, text: string): Promise<void> {
  const problem = { code: 'KEY_OUTDATED', message: expect.stringContaining(text) }
  return waitFor(async () =>
    expect(await health.list()).toContainEqual(expect.objectContaining(problem)),
  )
}

/** Stops a node, and returns a function that starts it again on the same port. */
async function stop(node: RunningNode, name: string): Promise<() => Promise<RunningNode>> {
  const listen = { port: seedOf(node).port }
  await node.stop()
  return () => nodes.start(name, { listen, seeds: [seedOf(a)] })
}

beforeEach(async () => {
  nodes = await RunningNodes.open()
  ;[a, b, thief] = await startThree(nodes)
  thief.own.update([fact('name', 'x')], true)
  await expectCluster(a, b, thief)
  await waitFor(() => expect([a, b].flatMap(recordsStoredBy)).toHaveLength(2))
})
afterEach(() => nodes.close())

describe('a removed node', () => {
  test('loses its membership and records, gets no key, and is told so', async () => {
    const before = keyOf(a)
    expect(await remove(a, [a, b], [thief])).toEqual(CONFIRMED)
    await expectCluster(a, b)
    await expectOutdated(thief, 'it was removed')
    expect([a, b].flatMap(recordsStoredBy)).toEqual([])
    expect([keyOf(b), keyOf(thief)]).toEqual([keyOf(a), before])
    expect(keyOf(a)).not.toBe(before)
  })

  test('gets no key under a new identity, or with an earlier token of any member', async () => {
    const seeds = [{ host: LOOPBACK, port: port(seedOf(b).port) }]
    const token = await new JoinTokenStore(nodes.options('b').stateDirectory).issue(
      { clusterId: 'blue', seeds },
      { nowMs: 0, expiresMs: Date.now() + 3_600_000, keyId: keyOf(b) },
    )
    await redeemJoinToken(token)
    await remove(a, [a, b], [thief])
    await expect(redeemJoinToken(token)).rejects.toMatchObject({ code: 'JOIN_TOKEN_REVOKED' })
    const disguised = await nodes.start('d', { seeds: [seedOf(a)] })
    await expectOutdated(disguised, 'was not a member')
    expect(keyOf(disguised)).toBe(keyOf(thief))
  })

  test('cannot give a member another key with a token that a script repeats', async () => {
    const issue = (keyId: string) =>
      new JoinTokenStore(nodes.options('c').stateDirectory).issue(
        { clusterId: 'blue', seeds: [{ host: LOOPBACK, port: port(seedOf(thief).port) }] },
        { nowMs: 0, expiresMs: Date.now() + 3_600_000, keyId },
      )
    const keysOfB = () => readCurrentKeys({ keyFile: '', ...nodes.options('b') })
    const token = await issue(keyOf(thief))
    await redeemJoinToken(token, await keysOfB())
    await remove(a, [a, b], [thief])
    await redeemJoinToken(token)
    await expect(redeemJoinToken(token, await keysOfB())).rejects.toMatchObject({
      code: 'JOIN_TOKEN_REVOKED',
    })

    // The thief poses as the issuer of a leaked token from after its removal.
    const leaked = await issue(keyOf(b))
    const path = join(nodes.options('c').stateDirectory, 'join-tokens', `${leaked.id}.json`)
    await writeFile(path, (await readFile(path, 'utf8')).replace(keyOf(b), keyOf(thief)))
    await expect(redeemJoinToken(leaked, await keysOfB())).rejects.toThrow('lacks the cluster key')
  })

  test('cannot win a member over with a rotation of its own once it notices the new key', async () => {
    // The first offer is lost.
    const call = a.gossip.rpc.call.bind(a.gossip.rpc)
    let offers = 0
    a.gossip.rpc.call = (node, request, timeoutMs) =>
      request.kind === 'offer-key' && offers++ === 0
        ? Promise.reject(new Error('lost'))
        : call(node, request, timeoutMs)
    const stop = a.gossip.secrets.onChange(() => {
      stop()
      void remove(thief, [thief, b], [a]).catch(() => undefined)
    })
    expect(await remove(a, [a, b], [thief])).toEqual(CONFIRMED)
    await expectCluster(a, b)
  })

  test('is not reported as locked out after it has split the cluster', async () => {
    await remove(thief, [thief, b], [a])
    expect(await remove(a, [a, b], [thief])).toEqual({ offline: [], failed: [b.gossip.self] })
  })

  test('cannot hide that it has just excluded a member', async () => {
    await remove(thief, [thief, a], [b])
    expect(await remove(a, [a, b], [thief])).toEqual({ offline: [], failed: [b.gossip.self] })
  })

  test('cannot prevent its removal by holding the lock', async () => {
    const lock = () =>
      [a, b].map(({ gossip }) =>
        thief.gossip.rpc.call(gossip.self, { kind: 'lock-key' }, 500).catch(() => undefined),
      )
    await Promise.all(lock())
    const timer = setInterval(lock, 20)
    onTestFinished(() => clearInterval(timer))
    expect(await remove(a, [a, b], [thief])).toEqual(CONFIRMED)
  })

  test('is not reported as locked out of a member that cannot save the key', async () => {
    await mkdir(rotatedKeysPathOf(nodes.options('b').stateDirectory))
    expect(await remove(a, [a, b], [thief])).toEqual({ offline: [], failed: [b.gossip.self] })
  })

  test('returns under a new identity if an operator gives it the key', async () => {
    await remove(a, [a, b], [thief])
    // It saves its suspicions of the others, which they must refute although they no longer know its key.
    await waitFor(() =>
      expect(thief.gossip.members.snapshot.rows.get(a.gossip.self)?.state).not.toBe('alive'),
    )
    await waitFor(() => expect(thief.lines.join().match(/member is suspect/g)).toHaveLength(2))
    await thief.stop()
    const keyFile = join(nodes.directory, 'new.json')
    await copyFile(rotatedKeysPathOf(nodes.options('a').stateDirectory), keyFile)
    const back = await nodes.start('c', { keyFile, seeds: [seedOf(a)] })
    await expectCluster(a, b, back)
    expect(back.gossip.self).not.toBe(thief.gossip.self)
  })
})

describe('a member that was offline', () => {
  test('is named, and catches up over two rotations', async () => {
    const start = await stop(b, 'b')
    await waitFor(() =>
      expect(a.gossip.members.snapshot.rows.get(b.gossip.self)?.state).not.toBe('alive'),
    )
    expect(await remove(a, [a, b], [thief])).toEqual({ offline: [], failed: [b.gossip.self] })
    await remove(a, [a, b], [])
    await expectCluster(a, await start())
  })

  test('does not introduce a node that it met under the old key', async () => {
    const startB = await stop(b, 'b')
    await waitFor(() =>
      expect(a.gossip.members.snapshot.rows.get(b.gossip.self)?.state).not.toBe('alive'),
    )
    await remove(a, [a, b], [thief])
    const startA = await stop(a, 'a')
    const stale = await startB()
    const disguised = await nodes.start('d', { seeds: [seedOf(stale)] })
    disguised.own.update([fact('name', 'y')], true)
    await waitFor(() => expect(recordsStoredBy(stale)).toHaveLength(2))
    a = await startA()
    await expectCluster(a, stale)
    expect([a, stale].flatMap(recordsStoredBy)).toEqual([])
  })

  test('does not follow the removed node’s own rotation while a member contradicts it', async () => {
    const before = keyOf(b)
    const start = await stop(b, 'b')
    for (const { gossip } of [a, thief])
      await waitFor(() =>
        expect(gossip.members.snapshot.rows.get(b.gossip.self)?.state).not.toBe('alive'),
      )
    await Promise.all([remove(a, [a, b], [thief]), remove(thief, [thief, b], [a])])
    const stale = await start()
    await expectOutdated(stale, 'different cluster keys')
    expect([keyOf(stale), stale.gossip.endpoint()]).toEqual([before, undefined])
    await thief.stop()
    await expectCluster(a, stale)
  })
})

test('concurrent rotations end with one key, and with the removals of both', async () => {
  const other = await nodes.start('d', { seeds: [seedOf(a)] })
  await expectCluster(a, b, thief, other)
  const [first, second, ...rest] = [a, b, thief, other].sort((x, y) =>
    x.gossip.self < y.gossip.self ? -1 : 1,
  )
  if (!first || !second) throw new Error('four nodes run')
  await Promise.all(
    [first, second].map((on, index) =>
      remove(on, [first, second, ...rest.toSpliced(index, 1)], rest.slice(index, index + 1)),
    ),
  )
  await expectCluster(first, second)
  expect(first.gossip.lastRotation.removed.map(({ id }) => id).sort()).toEqual(idsOf(rest))
})
