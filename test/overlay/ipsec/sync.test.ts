import { beforeEach, describe, expect, test } from 'vitest'
import { seededRandom } from '../../../src/base/random.ts'
import { XFRM_REQUEST_ID } from '../../../src/overlay/ipsec/keys.ts'
import { nodeIdOf } from '../cluster.ts'
import {
  FakeCluster,
  type FakeKeyring,
  type FakeNode,
  GOSSIP_MS,
  GRACE_MS,
  PROPAGATION_MS,
} from './fake-cluster.ts'

const ONE: FakeKeyring = { all: [1], used: 1 }
const ALL_MS = PROPAGATION_MS + GRACE_MS + 2 * GOSSIP_MS

let cluster: FakeCluster

beforeEach(async () => {
  cluster = await settledCluster(11)
})

async function settledCluster(seed: number): Promise<FakeCluster> {
  const made = new FakeCluster(3, seed)
  for (const node of made.nodes) {
    node.setKeys(ONE)
    node.start()
  }
  await made.run(ALL_MS)
  return made
}

/** Fails if a packet sent now could not be decrypted. */
async function nothingIsLost(): Promise<void> {
  expect((await cluster.packets()).filter((packet) => !packet.endsWith('ok'))).toEqual([])
}

/** Fails if a node has ever installed two SAs with the same secret. */
function noSecretTwice(): void {
  for (const node of cluster.nodes) {
    const secrets = secretsOf(node)
    expect(new Set(secrets).size).toBe(secrets.length)
  }
}

/**
 * Returns the secrets of all SAs that the node has installed, except those of the ESP feature
 * probe.
 */
function secretsOf({ xfrm }: FakeNode): string[] {
  const made = xfrm.made.filter(({ requestId }) => requestId === XFRM_REQUEST_ID)
  return made.map(({ secret }) => Buffer.from(secret).toString('hex'))
}

test('nodes that have exchanged keys reach each other, with one secret per direction', async () => {
  await nothingIsLost()
  noSecretTwice()
  expect(new Set(cluster.nodes.flatMap(secretsOf)).size).toBe(6)
})

test('loses no packet when a host restarts with a new node id and its previous VTEP', async () => {
  for (const node of cluster.nodes) {
    node.stop()
    node.endpoint = { ...node.endpoint, node: nodeIdOf(node.endpoint.index) }
    node.start()
    await cluster.run(ALL_MS, nothingIsLost)
  }
  noSecretTwice()
})

test('rotates the cluster key without packet loss, one node at a time', async () => {
  const steps: readonly FakeKeyring[] = [
    { all: [1, 2], used: 1 },
    { all: [1, 2], used: 2 },
    { all: [2], used: 2 },
    { all: [2, 3], used: 2 },
    { all: [2, 3], used: 3 },
    { all: [3], used: 3 },
  ]
  for (const keys of steps) {
    for (const node of cluster.nodes) {
      node.setKeys(keys)
      await cluster.run(700, nothingIsLost)
    }
    await cluster.run(2 * GOSSIP_MS, nothingIsLost)
  }
  await cluster.run(ALL_MS, nothingIsLost)
  for (const { xfrm } of cluster.nodes) expect(await xfrm.states(XFRM_REQUEST_ID)).toHaveLength(4)
  noSecretTwice()
})

describe('a daemon that restarts', () => {
  test('loses no packet, however long it is down or up', async () => {
    for (const seed of [1, 2]) {
      cluster = await settledCluster(seed)
      const random = seededRandom(seed)
      for (let restart = 0; restart < 6; restart++) {
        const node = cluster.nodes[Math.floor(random.next() * 3)]
        node?.stop()
        await cluster.run(random.next() * 2 * GRACE_MS, nothingIsLost)
        node?.start()
        await cluster.run(random.next() ** 3 * ALL_MS, nothingIsLost)
      }
      await cluster.run(2 * GRACE_MS, nothingIsLost)
      noSecretTwice()
    }
  })

  test('loses no packet when all nodes restart at once', async () => {
    for (const node of cluster.nodes) node.stop()
    for (const node of cluster.nodes) node.start()
    await cluster.run(3 * GRACE_MS, nothingIsLost)
    noSecretTwice()
  })
})

test('replaces externally deleted SAs with SAs that have new secrets', async () => {
  const [node] = cluster.nodes
  node?.xfrm.flushStates()
  expect(await cluster.packets()).toContain('1>2 lost')
  await cluster.run(4 * GOSSIP_MS)
  await nothingIsLost()
  await cluster.run(ALL_MS, nothingIsLost)
  noSecretTwice()
})

test('blocks traffic to and from a node that has no common cluster key', async () => {
  const [node, other] = cluster.nodes
  node?.setKeys({ all: [9], used: 9 })
  await cluster.run(2 * GOSSIP_MS)
  expect(await cluster.packets()).toEqual([
    '1>2 closed',
    '1>3 closed',
    '2>1 closed',
    '2>3 ok',
    '3>1 closed',
    '3>2 ok',
  ])
  expect(other?.closed).toEqual([node?.endpoint.node])
  await cluster.run(ALL_MS)
  // The remaining inbound SAs are ready for peers that get the key later.
  const states = (await node?.xfrm.states(XFRM_REQUEST_ID)) ?? []
  expect(states.map(({ destination }) => destination)).toEqual(['10.0.0.1', '10.0.0.1'])
})
