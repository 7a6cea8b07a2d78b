import { mkdir, rm } from 'node:fs/promises'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { issueNodeCertificate, loadNodeId, revokeNode } from '../../../src/gossip/gossip.ts'
import { watchRevocationList } from '../../../src/gossip/identity/revocations.ts'
import { testContext, testDirectory } from '../../context.ts'
import { fact, type RunningNode, RunningNodes, recordsStoredBy, seedOf } from '../running-nodes.ts'

const SOON = { timeout: 40_000, interval: 10 }

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

async function certified(name: string) {
  const node = await loadNodeId(nodes.options(name).stateDirectory)
  const caKeyFile = `${nodes.directory}/ca.pem`
  const { ca, certificate } = await issueNodeCertificate({ caKeyFile, clusterId: 'blue', node })
  return { caKey: ca, certificate }
}

test('a revoked node loses its membership and records, also if a peer still lists it', async () => {
  // The seed has its own copy of the key file, and never receives the revocation list.
  await nodes.writeKeys('seed-keys.json', 1)
  const keyFile = `${nodes.directory}/seed-keys.json`
  const seeds = [seedOf(await nodes.start('seed', { keyFile, ...(await certified('seed')) }))]
  const hostile = await nodes.start('hostile', { seeds, ...(await certified('hostile')) })
  const running = await nodes.start('running', { seeds, ...(await certified('running')) })
  hostile.own.update([fact('name', 'x')], true)
  await vi.waitFor(() => expect(recordsStoredBy(running)).toHaveLength(1), SOON)

  await revokeNode(`${nodes.directory}/keys.json`, hostile.gossip.self)
  const expectExcludedBy = (node: RunningNode) =>
    vi.waitFor(() => {
      expect(node.gossip.records.snapshot.isComplete).toBe(true)
      expect(node.gossip.members.snapshot.rows.has(hostile.gossip.self)).toBe(false)
      expect(recordsStoredBy(node)).toEqual([])
    }, SOON)
  await expectExcludedBy(running)
  await expectExcludedBy(await nodes.start('new', { seeds, ...(await certified('new')) }))
})

test('a list that is unreadable at startup is reported, and its revocations stay', async () => {
  const options = { keyFile: `${testDirectory()}/keys.json`, stateDirectory: testDirectory() }
  const node = await loadNodeId(nodes.options('hostile').stateDirectory)
  await revokeNode(options.keyFile, node)
  const firstRun = testContext(systemClock)
  await watchRevocationList(firstRun, options)
  await firstRun.scope.close()
  await rm(`${options.keyFile}.revoked`)
  await mkdir(`${options.keyFile}.revoked`)
  const list = await watchRevocationList(testContext(systemClock), options)
  expect([...list.nodes.snapshot.rows.keys()]).toEqual([node])
  expect(list.problem?.code).toBe('GOSSIP_REVOCATIONS_UNREADABLE')
})
