import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { issueNodeCertificate, loadNodeId, revokeNode } from '../../../src/gossip/gossip.ts'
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
