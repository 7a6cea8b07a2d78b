/**
 * The format of UDP packets and its AES-256-GCM encryption. A packet consists of a 32-byte plaintext header
 * (magic, version, type, key number, session id, counter), the encrypted sender and content, and
 * the tag. Each session derives its own subkey from the cluster key, so the counter is a unique
 * nonce.
 *
 * **Source:** docs/design/gossip.md, Bytes; NIST SP 800-38D §8.2.1; RFC 5869
 */
import {
  createCipheriv,
  createDecipheriv,
  createSecretKey,
  hkdfSync,
  type KeyObject,
} from 'node:crypto'
import type { NodeId } from '../../model/node.ts'
import type { ClusterKey } from '../identity/keyring.ts'

export type PacketType = 'messages' | 'challenge' | 'response'

/** The packet types. Each type's index in this list is its number on the wire. */
const TYPES: readonly PacketType[] = ['messages', 'challenge', 'response']

/** Changes only if nodes can no longer understand each other. Formats 1 and 2 were never published. */
const FORMAT_VERSION = 3

const MAGIC = 0x4e2a
const KEY_AT = 4
const SESSION_AT = 8
const COUNTER_AT = 24
const HEADER_BYTES = 32
const NONCE_BYTES = 12
const TAG_BYTES = 16
const NODE_BYTES = 16
const SENDER_BYTES = NODE_BYTES + 2

/** The length of the random id that identifies an encryption session in each packet header. */
export const SESSION_ID_BYTES = 16

/** The overhead of a packet: its header, sender field and authentication tag. */
export const PACKET_OVERHEAD_BYTES: number = HEADER_BYTES + SENDER_BYTES + TAG_BYTES

/** The plaintext header of a packet. It is authenticated but not encrypted. */
export interface PacketHeader {
  readonly type: PacketType
  /** The numeric id of the cluster key with which the packet was encrypted. */
  readonly key: number
  /**
   * A lookup key for the packet's encryption session: the header bytes of the key id and the
   * session id, as a Latin-1 string.
   */
  readonly sessionId: string
  readonly counter: number
}

/** The decrypted payload of a packet. */
export interface DecryptedPacket {
  readonly sender: NodeId
  /** The sender's gossip port. */
  readonly port: number
  readonly content: Buffer
}

/** The inputs for encrypting one packet. */
export interface PacketEncryptionInput {
  readonly type: PacketType
  readonly key: ClusterKey
  readonly subkey: KeyObject
  readonly session: Uint8Array
  readonly counter: number
  readonly content: Uint8Array
}

/** Parses the header without any cryptography, so that junk packets are cheap to reject. */
export function parsePacketHeader(packet: Buffer): PacketHeader | 'junk' | 'version' {
  if (packet.length < PACKET_OVERHEAD_BYTES || packet.readUInt16BE(0) !== MAGIC) return 'junk'
  if (packet[2] !== FORMAT_VERSION) return 'version'
  const type = TYPES[packet[3] ?? TYPES.length]
  const counter = packet.readUInt32BE(COUNTER_AT) * 2 ** 32 + packet.readUInt32BE(COUNTER_AT + 4)
  if (type === undefined || counter > Number.MAX_SAFE_INTEGER) return 'junk'
  const sessionId = packet.toString('latin1', KEY_AT, COUNTER_AT)
  return { type, key: packet.readUInt32BE(KEY_AT), sessionId, counter }
}

/**
 * Returns the bytes of the encryption session's id from a packet's header, without copying them.
 */
export function readSessionId(packet: Buffer): Buffer {
  return packet.subarray(SESSION_AT, COUNTER_AT)
}

/** Derives a session's AES key from the cluster key with HKDF, using the session id as salt. */
export function deriveSessionKey(key: ClusterKey, session: Uint8Array): KeyObject {
  const bytes = hkdfSync('sha256', key.secret, session, 'navstar gossip 1', 32)
  return createSecretKey(new Uint8Array(bytes))
}

/**
 * Encrypts and decrypts gossip packets with AES-256-GCM. The cluster id is authenticated with each
 * packet but not sent, so packets from another cluster fail to decrypt.
 */
export class PacketCipher {
  /** The reusable buffer for the additional authenticated data: the header, then the cluster id. */
  readonly #authenticated: Buffer
  readonly #nonce: Buffer = Buffer.alloc(NONCE_BYTES)
  readonly #sender: Buffer

  /** `node` and `port` are this node's id and gossip port, which every packet carries. */
  constructor({ clusterId, node, port }: { clusterId: string; node: NodeId; port: number }) {
    this.#authenticated = Buffer.concat([Buffer.alloc(HEADER_BYTES), Buffer.from(clusterId)])
    this.#sender = Buffer.alloc(SENDER_BYTES)
    this.#sender.write(node, 'hex')
    this.#sender.writeUInt16BE(port, NODE_BYTES)
  }

  seal({ type, key, subkey, session, counter, content }: PacketEncryptionInput): Buffer {
    const packet = Buffer.allocUnsafe(PACKET_OVERHEAD_BYTES + content.length)
    packet.writeUInt16BE(MAGIC, 0)
    packet[2] = FORMAT_VERSION
    packet[3] = TYPES.indexOf(type)
    packet.writeUInt32BE(key.number, KEY_AT)
    packet.set(session, SESSION_AT)
    packet.writeUInt32BE(Math.floor(counter / 2 ** 32), COUNTER_AT)
    packet.writeUInt32BE(counter >>> 0, COUNTER_AT + 4)
    const cipher = createCipheriv('aes-256-gcm', subkey, this.#nonceOf(packet))
    cipher.setAAD(this.#authenticatedOf(packet))
    // Assemble the plaintext directly in the packet buffer, then overwrite it with the ciphertext.
    // This avoids allocating a separate plaintext buffer.
    packet.set(this.#sender, HEADER_BYTES)
    packet.set(content, HEADER_BYTES + SENDER_BYTES)
    packet.set(cipher.update(packet.subarray(HEADER_BYTES, -TAG_BYTES)), HEADER_BYTES)
    cipher.final()
    packet.set(cipher.getAuthTag(), packet.length - TAG_BYTES)
    return packet
  }

  /** Decrypts a packet. Returns undefined if it was altered or has another key or cluster id. */
  open(packet: Buffer, subkey: KeyObject): DecryptedPacket | undefined {
    const cipher = createDecipheriv('aes-256-gcm', subkey, this.#nonceOf(packet), {
      authTagLength: TAG_BYTES,
    })
    cipher.setAAD(this.#authenticatedOf(packet))
    cipher.setAuthTag(packet.subarray(-TAG_BYTES))
    const plain = cipher.update(packet.subarray(HEADER_BYTES, -TAG_BYTES))
    try {
      cipher.final()
    } catch {
      return undefined
    }
    return {
      sender: plain.toString('hex', 0, NODE_BYTES) as NodeId,
      port: plain.readUInt16BE(NODE_BYTES),
      content: plain.subarray(SENDER_BYTES),
    }
  }

  #nonceOf(packet: Buffer): Buffer {
    packet.copy(this.#nonce, NONCE_BYTES - 8, COUNTER_AT, HEADER_BYTES)
    return this.#nonce
  }

  #authenticatedOf(packet: Buffer): Buffer {
    packet.copy(this.#authenticated, 0, 0, HEADER_BYTES)
    return this.#authenticated
  }
}
