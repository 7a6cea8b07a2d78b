/**
 * Fake signatures: a hash over the signer's key and the fields. They detect any changed field and
 * are fast enough to simulate ten thousand nodes.
 */
import { createHash } from 'node:crypto'
import type {
  MessageSigner,
  SignedDigest,
  SignedMessage,
  UnsignedMessage,
} from '../../src/gossip/wire/messages.ts'
import type { NodeId } from '../../src/model/node.ts'

const NO_KEY_PROOF = new Uint8Array(0)

/** The messages signed in this process. One that is passed by reference needs no hashing. */
const genuine = new WeakMap<object, Uint8Array>()

/** Creates the signer for an identity name, e.g. `7/n12/1`. */
export function createFakeSigner(identity: string): MessageSigner {
  const publicKey = new Uint8Array(createHash('sha256').update(`sim ${identity}`).digest())
  const node = idOf(publicKey)
  return {
    node,
    publicKey,
    keyProof: NO_KEY_PROOF,
    sign: <S extends SignedMessage>(unsigned: UnsignedMessage<S>): S => {
      const signature = signatureOf(unsigned, publicKey)
      const signedMessage = { ...unsigned, signature } as S
      genuine.set(signedMessage, publicKey)
      return signedMessage
    },
    isValid: (signedMessage, key) => {
      if (genuine.get(signedMessage) === key) return true
      return isSignedBy(signedMessage, key)
    },
  }
}

function isSignedBy(signedMessage: SignedMessage, key: Uint8Array): boolean {
  if (signedMessage.kind === 'alive') {
    if (
      idOf(signedMessage.publicKey) !== signedMessage.node ||
      !areEqual(signedMessage.publicKey, key)
    ) {
      return false
    }
  }
  return areEqual(signedMessage.signature, signatureOf(signedMessage, key))
}

function idOf(publicKey: Uint8Array): NodeId {
  return createHash('sha256').update(publicKey).digest('hex').slice(0, 32) as NodeId
}

function signatureOf(signedMessage: UnsignedMessage<SignedMessage>, key: Uint8Array): Uint8Array {
  const signature = new Uint8Array(64)
  const hash = createHash('sha512')
    .update(key)
    .update(textOf(signedMessage as SignedMessage))
  if (signedMessage.kind === 'digest')
    hash.update((signedMessage as unknown as SignedDigest).digest)
  signature.set(hash.digest())
  return signature
}

function textOf(signedMessage: SignedMessage): string {
  switch (signedMessage.kind) {
    case 'alive': {
      const { address, port } = signedMessage.endpoint
      const fields = [
        signedMessage.protocol,
        signedMessage.node,
        address,
        port,
        signedMessage.incarnation,
        signedMessage.isLeaving,
      ]
      return `alive ${fields.join(' ')}`
    }
    case 'suspect':
      return `suspect ${signedMessage.subject} ${signedMessage.incarnation} ${signedMessage.reporter}`
    case 'eviction':
      return `eviction ${signedMessage.subject} ${signedMessage.incarnation} ${signedMessage.issuer}`
    case 'digest':
      return `head ${signedMessage.node} ${signedMessage.version} ${signedMessage.tombstoneHorizon} ${signedMessage.bucketBits}`
  }
}

function areEqual(left: Uint8Array, right: Uint8Array): boolean {
  return Buffer.compare(left, right) === 0
}
