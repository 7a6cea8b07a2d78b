import { generateKeyPairSync } from 'node:crypto'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import {
  createMessageSigner,
  deriveNodeId,
  generateNodeKeyPair,
} from '../../../src/gossip/identity/signer.ts'
import type {
  AliveMessage,
  EvictionMessage,
  MessageSigner,
  SignedDigest,
  SignedMessage,
  SuspectMessage,
  UnsignedMessage,
} from '../../../src/gossip/wire/messages.ts'
import { announce } from '../engine/nodes.ts'
import { realSignerOf } from '../transport/running-transport.ts'
import { ANY_OF_KINDS } from '../wire/any-message.ts'

const clusterId = 'test'
const one = generateNodeKeyPair()
const other = generateNodeKeyPair()
const signer = createMessageSigner({ privateKey: one.privateKeyPem, clusterId })
const reader = createMessageSigner({ privateKey: other.privateKeyPem, clusterId })

function aliveMessageOf({ node, publicKey }: MessageSigner): UnsignedMessage<AliveMessage> {
  const endpoint = { address: '10.0.0.1' as never, port: 62501 }
  const incarnation = 5
  return {
    kind: 'alive',
    protocol: 1,
    node,
    publicKey,
    endpoint,
    incarnation,
    isLeaving: false,
    keyProof: new Uint8Array(16),
  }
}

const aliveMessage: AliveMessage = signer.sign(aliveMessageOf(signer))
const suspectMessage: SuspectMessage = signer.sign({
  kind: 'suspect',
  subject: other.node,
  incarnation: 3,
  reporter: one.node,
})
const signedDigest: SignedDigest = signer.sign({
  kind: 'digest',
  node: one.node,
  version: 9,
  tombstoneHorizon: 2,
  bucketBits: 1,
  digest: new Uint8Array(32).fill(7),
})
const eviction: EvictionMessage = signer.sign({
  kind: 'eviction',
  subject: other.node,
  incarnation: 3,
  issuer: one.node,
})
const signedMessages: readonly SignedMessage[] = [
  aliveMessage,
  suspectMessage,
  eviction,
  signedDigest,
]

test.for(signedMessages)('another node accepts a signed $kind', (signedMessage) => {
  expect(reader.isValid(signedMessage, one.publicKey)).toBe(true)
})

test.for(signedMessages)('rejects a $kind under the key of a different node', (signedMessage) => {
  expect(reader.isValid(signedMessage, other.publicKey)).toBe(false)
})

test.for(signedMessages)('rejects a $kind from another cluster', (signedMessage) => {
  const foreign = createMessageSigner({ privateKey: other.privateKeyPem, clusterId: 'test2' })
  expect(foreign.isValid(signedMessage, one.publicKey)).toBe(false)
})

const CHANGED: readonly (readonly [string, SignedMessage])[] = [
  ['node', { ...aliveMessage, node: other.node }],
  ['public key', { ...aliveMessage, publicKey: other.publicKey }],
  [
    'address',
    { ...aliveMessage, endpoint: { ...aliveMessage.endpoint, address: '10.0.0.2' as never } },
  ],
  ['port', { ...aliveMessage, endpoint: { ...aliveMessage.endpoint, port: 1 } }],
  ['incarnation', { ...aliveMessage, incarnation: 6 }],
  ['leaving', { ...aliveMessage, isLeaving: true }],
  ['subject', { ...suspectMessage, subject: one.node }],
  ['suspected incarnation', { ...suspectMessage, incarnation: 4 }],
  ['reporter', { ...suspectMessage, reporter: other.node }],
  ['evicted subject', { ...eviction, subject: one.node }],
  ['evicted incarnation', { ...eviction, incarnation: 4 }],
  ['issuer', { ...eviction, issuer: other.node }],
  ['kind', { ...suspectMessage, kind: 'eviction', issuer: one.node }],
  ['version', { ...signedDigest, version: 10 }],
  ['floor', { ...signedDigest, tombstoneHorizon: 3 }],
  ['bucket bits', { ...signedDigest, bucketBits: 2 }],
  ['digest', { ...signedDigest, digest: new Uint8Array(32) }],
  ['signature', { ...signedDigest, signature: new Uint8Array(64) }],
]

test.for(CHANGED)('rejects a message whose %s was changed', ([, signedMessage]) => {
  expect(reader.isValid(signedMessage, one.publicKey)).toBe(false)
})

test('rejects a valid signature if the key does not match the node id', () => {
  const claimed = signer.sign<AliveMessage>({ ...aliveMessageOf(signer), node: other.node })
  expect(reader.isValid(claimed, one.publicKey)).toBe(false)
})

test('rejects junk without throwing', () => {
  const { alive: anyAlive, suspect: anySuspect } = ANY_OF_KINDS
  const anySigned = fc.oneof(
    anyAlive,
    anySuspect,
    ANY_OF_KINDS.delta.map((delta) => delta.signedDigest),
  )
  const anyKey = fc.oneof(
    fc.uint8Array({ maxLength: 40 }),
    fc.uint8Array({ minLength: 32, maxLength: 32 }),
  )
  fc.assert(
    fc.property(anySigned, anyKey, (signedMessage, key) => {
      const named =
        signedMessage.kind === 'suspect'
          ? { ...signedMessage, reporter: deriveNodeId(key) }
          : { ...signedMessage, node: deriveNodeId(key) }
      expect(reader.isValid(named, key)).toBe(false)
      expect(reader.isValid({ ...named, signature: new Uint8Array(3) }, key)).toBe(false)
    }),
  )
  expect(reader.isValid({ ...signedDigest, version: Number.NaN }, one.publicKey)).toBe(false)
})

test.for([
  ['no PEM', { privateKey: 'x', clusterId }],
  ['a key of another kind', { privateKey: generateKeyPairSync('x25519').privateKey, clusterId }],
  ['a public key', { privateKey: generateKeyPairSync('ed25519').publicKey, clusterId }],
] as const)('rejects %s', ([, options]) => {
  expect(() => createMessageSigner(options)).toThrow(
    expect.objectContaining({ code: 'IDENTITY_KEY_INVALID' }),
  )
})

test('rejects an alive message that carries another key than its signer’s', () => {
  const signer = realSignerOf(1)
  const altered = signer.publicKey.map((byte, index) => (index === 31 ? byte ^ 1 : byte))
  const isValid = (publicKey: Uint8Array) =>
    signer.isValid(announce({ ...signer, publicKey }), signer.publicKey)
  expect([signer.publicKey, altered].map(isValid)).toEqual([true, false])
})
