/**
 * Fixed samples of every gossip format, encoded by the current code. `golden.json` contains the
 * output of the same samples. Once a version is published, only add entries to that file.
 */
import { createPrivateKey } from 'node:crypto'
import { DigestTree } from '../../src/gossip/engine/replication/digest-tree.ts'
import { CompactRecord, NodeRecordSet } from '../../src/gossip/engine/replication/record-set.ts'
import {
  createClusterKey,
  createDeriver,
  formatKeyFile,
} from '../../src/gossip/identity/keyring.ts'
import { createMessageSigner } from '../../src/gossip/identity/signer.ts'
import { deriveSessionKey, PacketCipher } from '../../src/gossip/transport/aead.ts'
import { encodeChallenge, encodeChallengeResponse } from '../../src/gossip/transport/handshake.ts'
import { encodeMessages, signedBytes } from '../../src/gossip/wire/codec.ts'
import type {
  AliveMessage,
  EvictionMessage,
  Message,
  SignedDigest,
  SuspectMessage,
} from '../../src/gossip/wire/messages.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { NodeId } from '../../src/model/node.ts'

export const CLUSTER_ID = 'blue'
export const PEER = '00112233445566778899aabbccddeeff' as NodeId

export const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex')

/** Returns the Ed25519 key whose seed consists of one repeated byte. */
function fixedKey(byte: number) {
  const prefix = Buffer.from('302e020100300506032b657004220420', 'hex')
  const key = Buffer.concat([prefix, Buffer.alloc(32, byte)])
  return createPrivateKey({ key, format: 'der', type: 'pkcs8' })
}

const privateKey = fixedKey(1)
const { node } = createMessageSigner({ privateKey, clusterId: CLUSTER_ID })
export const IDENTITY_PEM = privateKey.export({ format: 'pem', type: 'pkcs8' }) as string
export const signer = createMessageSigner({
  privateKey,
  clusterId: CLUSTER_ID,
  proveKey: () => new Uint8Array(16).fill(8),
})

const records = [
  {
    kind: 1,
    schema: 2,
    key: 'wéb',
    version: 2 ** 40 + 1,
    isDeleted: false,
    value: Uint8Array.of(1, 2, 255),
  },
  {
    kind: 3,
    schema: 1,
    key: 'old',
    version: 2 ** 40 + 2,
    isDeleted: true,
    value: new Uint8Array(),
  },
  {
    kind: 4,
    schema: 1,
    key: 'a/b',
    version: 2 ** 40 + 3,
    isDeleted: false,
    value: Uint8Array.of(9),
  },
]
const set = new NodeRecordSet(node)
set.apply(
  records.map((record) => new CompactRecord(node, record)),
  { tombstoneHorizon: 7, bucketBits: 2 },
)

export const aliveMessage = signer.sign<AliveMessage>({
  kind: 'alive',
  protocol: 1,
  node,
  publicKey: signer.publicKey,
  endpoint: { address: '10.1.2.3' as Ip, port: 62_501 },
  incarnation: 1_800_000_000,
  isLeaving: false,
  keyProof: signer.keyProof,
})
const leaving = signer.sign<AliveMessage>({
  kind: 'alive',
  protocol: 1,
  node,
  publicKey: signer.publicKey,
  endpoint: { address: 'fd00::7' as Ip, port: 9 },
  incarnation: 2 ** 33,
  isLeaving: true,
  keyProof: signer.keyProof,
})
const suspectMessage = signer.sign<SuspectMessage>({
  kind: 'suspect',
  subject: PEER,
  incarnation: 5,
  reporter: node,
})
const eviction = signer.sign<EvictionMessage>({
  kind: 'eviction',
  subject: PEER,
  incarnation: 6,
  issuer: node,
})
const signedDigest = signer.sign<SignedDigest>({
  kind: 'digest',
  node,
  version: 2 ** 40 + 3,
  tombstoneHorizon: 7,
  bucketBits: 2,
  digest: new Uint8Array(set.digest()),
})
export const SIGNED_SAMPLES = [aliveMessage, suspectMessage, eviction, signedDigest]

const rows = [
  { node, incarnation: 2 ** 33 + 1, isSuspected: false, storedVersion: 2 ** 40 + 3 },
  { node: PEER, incarnation: 5, isSuspected: true, storedVersion: 0 },
]
const tree = new DigestTree()
for (const row of rows) tree.toggle(row)
const digest = tree.root

export const MESSAGE_SAMPLES: readonly Message[] = [
  { kind: 'ping', sequence: 1, digest },
  { kind: 'ping', sequence: 2, digest, isIdle: true },
  { kind: 'ack', sequence: 3, digest },
  { kind: 'ack', sequence: 0xffff_ffff, digest, isIdle: true },
  { kind: 'ping-request', sequence: 4, subject: PEER },
  { kind: 'ping-report', sequence: 5, isAcked: true },
  aliveMessage,
  leaving,
  suspectMessage,
  { kind: 'delta', signedDigest, from: 2 ** 40, through: 2 ** 40 + 3, ageMs: 12, records },
  { kind: 'have', entries: [{ node: PEER, version: 2 ** 35 }] },
  { kind: 'want', isGraft: true, entries: [{ node: PEER, storedVersion: 8, isStaged: false }] },
  { kind: 'want-members', nodes: [node, PEER] },
  { kind: 'prune' },
  { kind: 'sync-open', digests: tree.ranges },
  { kind: 'sync-ranges', ranges: [{ digit: 0, digests: tree.below(0) }] },
  { kind: 'sync-rows', ranges: [0, 255], rows },
  { kind: 'join', aliveMessage },
  { kind: 'welcome', aliveMessages: [aliveMessage, leaving] },
  { kind: 'sync-end' },
  { kind: 'hint' },
  eviction,
  { kind: 'clone-query', node: PEER },
  { kind: 'request', sequence: 6, body: Uint8Array.of(1, 2) },
  { kind: 'response', sequence: 7, body: Uint8Array.of(3) },
]

const key = createClusterKey(Buffer.alloc(32, 3))
export const KEYS = {
  keys: [key, createClusterKey(Buffer.alloc(32, 4))],
  members: [node],
  removed: [{ id: PEER, host: '10.0.0.2', hostname: 'host2' }],
} as const
const session = Buffer.alloc(16, 5)
const random = Buffer.alloc(16, 6)
export const subkey = deriveSessionKey(key, session)
export const sealer = new PacketCipher({ clusterId: CLUSTER_ID, node, port: 62_501 })

export const PACKET_SAMPLES = [
  { type: 'messages', content: encodeMessages([{ kind: 'hint' }]) },
  { type: 'challenge', content: encodeChallenge({ random, session }) },
  { type: 'response', content: encodeChallengeResponse({ random, freshFrom: 2 ** 32 + 9 }) },
] as const

/** Encodes all samples. Binary values are returned as hex. */
export function encodeSamples() {
  const packets = PACKET_SAMPLES.map(({ type, content }, index) =>
    sealer.seal({ type, key, subkey, session, counter: 2 ** 32 + index, content }),
  )
  const derivation = { purpose: 'golden', salt: Uint8Array.of(1), lengthBytes: 20 }
  return {
    node,
    messages: MESSAGE_SAMPLES.map((message) => hex(encodeMessages([message]))),
    signed: SIGNED_SAMPLES.map((message) => hex(signedBytes(message, CLUSTER_ID))),
    packets: packets.map(hex),
    keyFile: formatKeyFile(KEYS),
    secrets: KEYS.keys.map((each) => hex(createDeriver(each).derive(derivation))),
  }
}
