/**
 * Signs this node's messages and verifies those of its peers with Ed25519. A node id is a hash of
 * the node's public key, so a valid signature under that key also authenticates the id.
 *
 * **Source:** RFC 8032; `docs/design/gossip.md`, Identity
 */

import { Buffer } from 'node:buffer'
import {
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  hash,
  KeyObject,
  sign,
  verify,
} from 'node:crypto'
import { NavstarError } from '../../base/errors.ts'
import type { NodeId } from '../../model/node.ts'
import { PUBLIC_KEY_BYTES, SIGNATURE_BYTES, signedBytes } from '../wire/codec.ts'
import type { MessageSigner, SignedMessage, UnsignedMessage } from '../wire/messages.ts'

/** A node's key pair and the id derived from it. */
export interface NodeKeyPair {
  readonly node: NodeId
  /** The raw Ed25519 public key, 32 bytes. */
  readonly publicKey: Uint8Array
  /** The secret key in PKCS #8 format. */
  readonly privateKeyPem: string
}

export interface SignerOptions {
  /** An Ed25519 key, as PEM (PKCS #8) or as a key object. */
  readonly privateKey: string | KeyObject
  readonly clusterId: string
  /** Returns the key proof of a node. The default is an empty one. */
  readonly proveKey?: ((node: NodeId) => Uint8Array) | undefined
  /** The default uses `node:crypto`, which needs no native build but is slower. */
  readonly verifySignature?: SignatureVerifier | undefined
}

/** Returns true if an Ed25519 signature is valid for the content under a raw public key. */
export type SignatureVerifier = (
  content: Uint8Array,
  signature: Uint8Array,
  publicKey: Uint8Array,
) => boolean

const EMPTY = new Uint8Array(0)

/** Generates a key pair from the operating system's random source. */
export function generateNodeKeyPair(): NodeKeyPair {
  const pair = generateKeyPairSync('ed25519')
  const publicKey = exportPublicKey(pair.publicKey)
  const privateKeyPem = pair.privateKey.export({ format: 'pem', type: 'pkcs8' }) as string
  return { node: deriveNodeId(publicKey), publicKey, privateKeyPem }
}

/**
 * Creates the object that signs this node's gossip messages and verifies those of its peers.
 *
 * @throws NavstarError `IDENTITY_KEY_INVALID`
 */
export function createMessageSigner(options: SignerOptions): MessageSigner {
  const { clusterId } = options
  const privateKey = parsePrivateKey(options.privateKey)
  const publicKey = exportPublicKey(createPublicKey(privateKey))
  const isSigned = options.verifySignature ?? verifyEd25519

  function isValid(signedMessage: SignedMessage, authorKey: Uint8Array): boolean {
    try {
      if (deriveNodeId(authorKey) !== authorOf(signedMessage)) return false
      const content = signedBytes(signedMessage, clusterId)
      if (!isSigned(content, signedMessage.signature, authorKey)) return false
      return signedMessage.kind !== 'alive' || isEqual(signedMessage.publicKey, authorKey)
    } catch {
      // A message that cannot be encoded, or a malformed key, cannot have a valid signature.
      return false
    }
  }

  const node = deriveNodeId(publicKey)
  return {
    node,
    publicKey,
    get keyProof() {
      return options.proveKey?.(node) ?? EMPTY
    },
    sign: <S extends SignedMessage>(signedMessage: UnsignedMessage<S>): S => {
      const signature = signBytes(
        signedBytes(signedMessage as UnsignedMessage<SignedMessage>, clusterId),
        privateKey,
      )
      return { ...signedMessage, signature } as unknown as S
    },
    isValid,
  }
}

/** Returns the node that must have signed the message. */
function authorOf(signedMessage: SignedMessage): NodeId {
  if (signedMessage.kind === 'suspect') return signedMessage.reporter
  return 'issuer' in signedMessage ? signedMessage.issuer : signedMessage.node
}

function signBytes(content: Uint8Array, key: KeyObject): Uint8Array {
  return new Uint8Array(sign(undefined, content, key))
}

/** The {@link SignatureVerifier} of `node:crypto`. */
export function verifyEd25519(
  content: Uint8Array,
  signature: Uint8Array,
  publicKey: Uint8Array,
): boolean {
  if (signature.length !== SIGNATURE_BYTES || publicKey.length !== PUBLIC_KEY_BYTES) return false
  // OpenSSL imports a JWK ten times faster than it parses DER.
  const key = { kty: 'OKP', crv: 'Ed25519', x: Buffer.from(publicKey).toString('base64url') }
  return verify(undefined, content, { key, format: 'jwk' }, signature)
}

function isEqual(one: Uint8Array, other: Uint8Array): boolean {
  return one.length === other.length && one.every((byte, index) => byte === other[index])
}

function parsePrivateKey(key: string | KeyObject): KeyObject {
  const attempt = 'read the private key of this node'
  try {
    const object = key instanceof KeyObject ? key : createPrivateKey(key)
    if (object.type === 'private' && object.asymmetricKeyType === 'ed25519') return object
  } catch (cause) {
    throw new NavstarError('IDENTITY_KEY_INVALID', { attempt, cause })
  }
  throw new NavstarError('IDENTITY_KEY_INVALID', { attempt })
}

/** The DER bytes that precede a raw Ed25519 public key. **Source:** RFC 8410 §4 */
const DER_PREFIX = Buffer.from('302a300506032b6570032100', 'hex')

/** Derives the node id: the first 16 bytes of the public key's SHA-256, in hex. */
export function deriveNodeId(publicKey: Uint8Array): NodeId {
  return hash('sha256', publicKey, 'hex').slice(0, 32) as NodeId
}

/** Returns the 32 raw bytes of an Ed25519 public key. */
export function exportPublicKey(key: KeyObject): Uint8Array {
  return new Uint8Array(key.export({ format: 'der', type: 'spki' }).subarray(DER_PREFIX.length))
}
