import { mkdir } from 'node:fs/promises'
import { afterEach, beforeEach, expect, test } from 'vitest'
import {
  checkConfiguredCertificate,
  issueNodeCertificate,
  loadNodeId,
} from '../../../src/gossip/gossip.ts'
import { waitFor } from '../../wait.ts'
import { fact, type RunningNode, RunningNodes, recordsStoredBy, seedOf } from '../running-nodes.ts'

const INVALID = { code: 'GOSSIP_CERTIFICATE_INVALID' }

let nodes: RunningNodes

beforeEach(async () => {
  nodes = await RunningNodes.open()
})
afterEach(() => nodes.close())

async function certified(name: string, caName: string) {
  const node = await loadNodeId(nodes.options(name).stateDirectory)
  const caKeyFile = `${nodes.directory}/${caName}.pem`
  const { ca, ...issued } = await issueNodeCertificate({ caKeyFile, clusterId: 'blue', node })
  return { caKey: ca, ...issued }
}

const lists = (node: RunningNode, peer: RunningNode) =>
  node.gossip.members.snapshot.rows.has(peer.gossip.self)

/** Starts a peer with one record, and leaves a stopped node `a` that has saved this record. */
async function startPeerOfStoppedNode(): Promise<RunningNode> {
  const peer = await nodes.start('peer', await certified('peer', 'old'))
  const node = await nodes.start('a', { seeds: [seedOf(peer)], ...(await certified('a', 'old')) })
  peer.own.update([fact('name', 'x')], true)
  await waitFor(() => {
    expect(recordsStoredBy(node)).toHaveLength(1)
    expect(node.gossip.records.snapshot.isComplete).toBe(true)
  })
  await node.stop()
  return peer
}

test('saved members stay while their CA is listed, and are removed with it', async () => {
  const peer = await startPeerOfStoppedNode()
  const [old, next] = [await certified('a', 'old'), await certified('a', 'new')]
  const during = await nodes.start('a', { ...old, caKey: `${next.caKey},${old.caKey}` })
  await waitFor(() => expect(recordsStoredBy(during)).toHaveLength(1))
  expect(during.gossip.certificates.current).toBeUndefined()
  await during.stop()

  const after = await nodes.start('a', next)
  await waitFor(() => expect(lists(after, after)).toBe(true))
  expect([lists(after, peer), recordsStoredBy(after)]).toEqual([false, []])
  // Both sides report the mismatch.
  await waitFor(() => expect(peer.gossip.certificates.current).toMatchObject(INVALID))
  expect(after.gossip.certificates.current).toMatchObject(INVALID)
  expect(peer.lines.filter((line) => line.includes('rejected a node whose'))).toHaveLength(1)
  await after.stop()

  const again = await nodes.start('a', next)
  await waitFor(() => expect(lists(again, again)).toBe(true))
  expect([lists(again, peer), recordsStoredBy(again)]).toEqual([false, []])
})

test('a node whose certificate is not from its CA reports that, and keeps its members', async () => {
  await startPeerOfStoppedNode()
  const wrong = { ...(await certified('a', 'old')), caKey: (await certified('a', 'new')).caKey }
  const node = await nodes.start('a', wrong)
  await waitFor(() => expect(recordsStoredBy(node)).toHaveLength(1))
  expect(await node.health.list(['CREDENTIALS_UNUSABLE'])).toMatchObject([
    { errorCode: INVALID.code },
  ])
  expect(node.lines.join()).toContain('the certificate of this node is not valid')
})

test('the configured certificate is checked against the state directory', async () => {
  const issued = await certified('a', 'old')
  expect([issued.isNewCa, (await certified('b', 'old')).isNewCa]).toEqual([true, false])
  await mkdir(nodes.options('empty').stateDirectory)
  const check = (name: string) => checkConfiguredCertificate(nodes.options(name, issued))
  expect(await check('a')).toBe('valid')
  expect(await check('b')).toMatchObject(INVALID)
  expect(await check('empty')).toMatchObject(INVALID)
})
