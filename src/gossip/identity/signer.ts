/**
 * Signs this node's messages and verifies those of its peers with Ed25519. A node id is a hash of
 * the node's public key, so a valid signature under that key also authenticates the id.
 *
 * **Source:** RFC 8032; `docs/gossip.md`, Identity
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
import {
  encodeCertificatePayload,
  encodeMessageForSigning,
  PUBLIC_KEY_BYTES,
  SIGNATURE_BYTES,
} from '../wire/codec.ts'
import type {
  AliveMessage,
  MessageSigner,
  SignedMessage,
  UnsignedMessage,
} from '../wire/messages.ts'

/** A node's key pair and the id derived from it. */
export interface NodeKeyPair {
  readonly node: NodeId
  /** The raw Ed25519 public key, 32 bytes. */
  readonly publicKey: Uint8Array
  /** The secret key in PKCS #8 format. */
  readonly privateKeyPem: string
}

export interface MessageSignerOptions {
  /** An Ed25519 key, as PEM (PKCS #8) or as a key object. */
  readonly privateKey: string | KeyObject
  readonly clusterId: string
  /** This node's certificate, from {@link signCertificate}. */
  readonly certificate?: Uint8Array
  /** The CA's public key, 32 bytes. If it is set, only certified nodes are accepted. */
  readonly caKey?: Uint8Array
}

export interface CertificateRequest {
  /** An Ed25519 key, as PEM (PKCS #8) or as a key object. */
  readonly caPrivateKey: string | KeyObject
  readonly clusterId: string
  readonly node: NodeId
}

/**
 * The maximum number of cached public keys. In a cluster with more nodes, keys are parsed
 * repeatedly, which only costs time.
 */
const MAX_CACHED_KEYS = 1024

const NO_CERTIFICATE = new Uint8Array(0)

/** Generates a key pair from the operating system's random source. */
export function generateNodeKeyPair(): NodeKeyPair {
  const pair = generateKeyPairSync('ed25519')
  const publicKey = exportPublicKey(pair.publicKey)
  const privateKeyPem = pair.privateKey.export({ format: 'pem', type: 'pkcs8' }) as string
  return { node: deriveNodeId(publicKey), publicKey, privateKeyPem }
}

/**
 * Creates a node's certificate: the CA's signature over the cluster id and the node id.
 *
 * @returns the certificate, 64 bytes
 * @throws NavstarError `IDENTITY_KEY_INVALID`
 */
export function signCertificate(request: CertificateRequest): Uint8Array {
  const key = parsePrivateKey(request.caPrivateKey, 'read the private key of the cluster CA')
  return signBytes(encodeCertificatePayload(request.node, request.clusterId), key)
}

/**
 * Creates the object that signs this node's gossip messages and verifies those of its peers.
 *
 * @throws NavstarError `IDENTITY_KEY_INVALID`
 */
export function createMessageSigner(options: MessageSignerOptions): MessageSigner {
  const { clusterId, certificate = NO_CERTIFICATE, caKey } = options
  const privateKey = parsePrivateKey(options.privateKey, 'read the private key of this node')
  const publicKey = exportPublicKey(createPublicKey(privateKey))
  const keys = new PublicKeyCache(MAX_CACHED_KEYS)
  const ca = caKey === undefined ? undefined : parseCaKey(caKey)

  function isCertified(aliveMessage: AliveMessage, author: CachedPublicKey): boolean {
    if (ca === undefined) return true
    const { node, certificate: presented } = aliveMessage
    if (author.certificate !== undefined && isEqual(author.certificate, presented)) return true
    if (!isSigned(encodeCertificatePayload(node, clusterId), presented, ca)) return false
    author.certificate = presented
    return true
  }

  function isAuthentic(
    signedMessage: SignedMessage,
    author: CachedPublicKey,
    authorKey: Uint8Array,
  ): boolean {
    if (author.node !== authorOf(signedMessage)) return false
    const content = encodeMessageForSigning(signedMessage, clusterId)
    if (!isSigned(content, signedMessage.signature, author.object)) return false
    if (signedMessage.kind !== 'announcement') return true
    return isEqual(signedMessage.publicKey, authorKey) && isCertified(signedMessage, author)
  }

  return {
    node: deriveNodeId(publicKey),
    publicKey,
    certificate,
    sign: <S extends SignedMessage>(signedMessage: UnsignedMessage<S>): S => {
      const signature = signBytes(
        encodeMessageForSigning(signedMessage as UnsignedMessage<SignedMessage>, clusterId),
        privateKey,
      )
      return { ...signedMessage, signature } as unknown as S
    },
    isValid: (signedMessage, authorKey) => {
      try {
        const author = keys.get(authorKey)
        return author !== undefined && isAuthentic(signedMessage, author, authorKey)
      } catch {
        // A message that cannot be encoded, or a malformed key, cannot have a valid signature.
        return false
      }
    },
  }
}

/** Returns the node that must have signed the message. */
function authorOf(signedMessage: SignedMessage): NodeId {
  if (signedMessage.kind === 'accusation') return signedMessage.reporter
  return signedMessage.kind === 'eviction' ? signedMessage.issuer : signedMessage.node
}

function signBytes(content: Uint8Array, key: KeyObject): Uint8Array {
  return new Uint8Array(sign(undefined, content, key))
}

function isSigned(content: Uint8Array, signature: Uint8Array, key: KeyObject): boolean {
  return signature.length === SIGNATURE_BYTES && verify(undefined, content, key, signature)
}

function isEqual(one: Uint8Array, other: Uint8Array): boolean {
  return one.length === other.length && one.every((byte, index) => byte === other[index])
}

function parsePrivateKey(key: string | KeyObject, attempt: string): KeyObject {
  try {
    const object = key instanceof KeyObject ? key : createPrivateKey(key)
    if (object.type === 'private' && object.asymmetricKeyType === 'ed25519') return object
  } catch (cause) {
    throw new NavstarError('IDENTITY_KEY_INVALID', { attempt, cause })
  }
  throw new NavstarError('IDENTITY_KEY_INVALID', { attempt })
}

function parseCaKey(bytes: Uint8Array): KeyObject {
  if (bytes.length === PUBLIC_KEY_BYTES) return importPublicKey(bytes)
  throw new NavstarError('IDENTITY_KEY_INVALID', {
    attempt: `read the public key of the cluster CA, ${bytes.length} bytes`,
  })
}

/** The DER bytes that precede a raw Ed25519 public key. **Source:** RFC 8410 §4 */
const DER_PREFIX = Buffer.from('302a300506032b6570032100', 'hex')

/** Derives the node id: the first 16 bytes of the public key's SHA-256, in hex. */
export function deriveNodeId(publicKey: Uint8Array): NodeId {
  return hash('sha256', publicKey, 'hex').slice(0, 32) as NodeId
}

/** Converts the 32 raw bytes of an Ed25519 public key to a key object. */
function importPublicKey(bytes: Uint8Array): KeyObject {
  // OpenSSL imports a JWK ten times faster than it parses DER.
  const key = { kty: 'OKP', crv: 'Ed25519', x: Buffer.from(bytes).toString('base64url') }
  // Node.js throws and catches two errors while it inspects the argument. Capturing their stack
  // traces would take several times as long as the import itself.
  const { stackTraceLimit } = Error
  Error.stackTraceLimit = 0
  try {
    return createPublicKey({ key, format: 'jwk' })
  } finally {
    Error.stackTraceLimit = stackTraceLimit
  }
}

/** Returns the 32 raw bytes of an Ed25519 public key. */
export function exportPublicKey(key: KeyObject): Uint8Array {
  return new Uint8Array(key.export({ format: 'der', type: 'spki' }).subarray(DER_PREFIX.length))
}

/** A cached public key with its node id. */
export interface CachedPublicKey {
  readonly node: NodeId
  readonly object: KeyObject
  /**
   * The node certificate that was last verified for this key. It is cached to avoid verifying the
   * same certificate twice.
   */
  certificate?: Uint8Array
}

/**
 * An LRU cache of parsed public keys (Node.js `KeyObject`), about 700 bytes each. It saves parsing
 * a key, and verifying its certificate, for every signature.
 */
export class PublicKeyCache {
  readonly #maxKeys: number
  readonly #keys = new Map<string, CachedPublicKey>()

  constructor(maxKeys: number) {
    this.#maxKeys = maxKeys
  }

  get size(): number {
    return this.#keys.size
  }

  /** Returns the parsed form of a raw Ed25519 public key, or undefined if its length is wrong. */
  get(bytes: Uint8Array): CachedPublicKey | undefined {
    if (bytes.length !== PUBLIC_KEY_BYTES) return undefined
    const name = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1')
    const cached = this.#keys.get(name)
    if (cached !== undefined) this.#keys.delete(name)
    const key = cached ?? { node: deriveNodeId(bytes), object: importPublicKey(bytes) }
    this.#keys.set(name, key)
    if (this.#keys.size > this.#maxKeys) this.#dropOldest()
    return key
  }

  #dropOldest(): void {
    for (const name of this.#keys.keys()) {
      this.#keys.delete(name)
      return
    }
  }
}
