/**
 * Mutual TLS 1.3 between daemons. Each side presents a self-signed certificate for its identity key,
 * so the handshake authenticates the node id, which is a hash of that key. Each side then sends a
 * hello, which proves the cluster key and the cluster id over the TLS exporter value. A proof is
 * therefore valid on one connection only, and cannot be relayed.
 *
 * **Source:** docs/design/gossip.md, Streams; RFC 8446 §7.5; RFC 8410
 */
import { createHmac, createPrivateKey, createPublicKey, sign, timingSafeEqual } from 'node:crypto'
import type { Socket } from 'node:net'
import {
  connect,
  createSecureContext,
  createServer,
  type SecureContext,
  type Server,
  type TLSSocket,
} from 'node:tls'
import type { Endpoint } from '../../model/endpoint.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import type { ClusterKey } from '../identity/keyring.ts'
import { deriveNodeId, exportPublicKey } from '../identity/signer.ts'

/** The first byte of a ClientHello. **Source:** RFC 8446 §5.1 */
export const TLS_HANDSHAKE_RECORD = 22

/** What the client wants: to send gossip messages, or to exchange its cluster key for the current one. */
const PURPOSES = ['messages', 'keys'] as const

const PROOF_AT = 7
export const HELLO_BYTES: number = PROOF_AT + 32

/** The first frame in each direction, without its proof. */
export interface Hello {
  readonly purpose: (typeof PURPOSES)[number]
  /** The sender's gossip port. */
  readonly port: number
  /** The number of the cluster key. The server repeats the client's. */
  readonly key: number
}

type Role = 'client' | 'server'

/** A node's certificate, with which it opens and accepts connections. */
export class TlsIdentity {
  readonly node: NodeId
  readonly #clusterId: string
  readonly #secureContext: SecureContext
  /** It does not listen, because the admission protocol shares the port. */
  readonly #server: Server
  /** The callbacks of the connections that {@link accept} has passed to the server. */
  readonly #accepted = new Map<string, (stream: TLSSocket) => void>()

  /** @param privateKeyPem the node's Ed25519 identity key */
  constructor(privateKeyPem: string, clusterId: string) {
    const cert = createCertificate(privateKeyPem)
    this.node = deriveNodeId(exportPublicKey(createPublicKey(privateKeyPem)))
    this.#clusterId = clusterId
    const options = {
      key: privateKeyPem,
      cert,
      ca: cert, // Without it, Node loads all public root certificates.
      minVersion: 'TLSv1.3',
      sigalgs: 'ed25519',
      ecdhCurve: 'X25519',
    } as const
    this.#secureContext = createSecureContext(options)
    this.#server = createServer({ ...options, requestCert: true, rejectUnauthorized: false })
    this.#server.on('secureConnection', (stream) => {
      stream.on('error', () => stream.destroy())
      this.#accepted.get(nameConnection(stream))?.(stream)
    })
  }

  /** Connects from the gossip address, because peers take a node's endpoint from the source address. */
  connect({ address, port }: Endpoint, from: Ip | undefined): TLSSocket {
    const isBound =
      from !== undefined &&
      !['0.0.0.0', '::'].includes(from) &&
      familyOf(from) === familyOf(address)
    const socket = connect({
      host: address,
      port,
      secureContext: this.#secureContext,
      rejectUnauthorized: false, // The caller compares the node id, and no CA is involved.
      ...(isBound && { localAddress: from }),
    })
    return socket.setNoDelay().on('error', () => undefined)
  }

  /** Performs the server's handshake. If that fails, the socket is closed. */
  accept(socket: Socket, onSecure: (stream: TLSSocket) => void): void {
    const name = nameConnection(socket)
    this.#accepted.set(name, onSecure)
    socket.once('close', () => this.#accepted.get(name) === onSecure && this.#accepted.delete(name))
    this.#server.emit('connection', socket)
  }

  /** Encodes a hello. Without `key`, its proof is invalid, which tells the client that the key is unknown. */
  encodeHello(socket: TLSSocket, role: Role, hello: Hello, key: ClusterKey | undefined): Buffer {
    const frame = Buffer.alloc(HELLO_BYTES)
    frame.writeUInt8(PURPOSES.indexOf(hello.purpose))
    frame.writeUInt16BE(hello.port, 1)
    frame.writeUInt32BE(hello.key, 3)
    if (key !== undefined) frame.set(this.#prove(socket, role, frame, key), PROOF_AT)
    return frame
  }

  /** True if the frame is a hello that the peer in this role has made with `key` for this connection. */
  isProven(socket: TLSSocket, role: Role, frame: Buffer, key: ClusterKey): boolean {
    return (
      frame.length === HELLO_BYTES &&
      timingSafeEqual(frame.subarray(PROOF_AT), this.#prove(socket, role, frame, key))
    )
  }

  #prove(socket: TLSSocket, role: Role, frame: Buffer, key: ClusterKey): Buffer {
    const context = Buffer.from(this.#clusterId)
    return createHmac('sha256', key.secret)
      .update(socket.exportKeyingMaterial(32, `EXPORTER-navstar-${role}`, context))
      .update(frame.subarray(0, PROOF_AT))
      .digest()
  }
}

function nameConnection({ localAddress, remoteAddress, remotePort }: Socket): string {
  return `${localAddress} ${remoteAddress} ${remotePort}`
}

/** Returns undefined if the frame is not a hello. The proof is not verified. */
export function decodeHello(frame: Buffer): Hello | undefined {
  const purpose = frame.length === HELLO_BYTES ? PURPOSES[frame.readUInt8()] : undefined
  return purpose && { purpose, port: frame.readUInt16BE(1), key: frame.readUInt32BE(3) }
}

/** Returns the node id of the peer, or undefined if it has presented no Ed25519 key. */
export function identifyPeer(socket: TLSSocket): NodeId | undefined {
  const key = socket.getPeerX509Certificate()?.publicKey
  return key?.asymmetricKeyType === 'ed25519' ? deriveNodeId(exportPublicKey(key)) : undefined
}

/** Builds an X.509 version 1 certificate. Only its key is ever read. **Source:** RFC 5280 §4.1 */
function createCertificate(privateKeyPem: string): string {
  const privateKey = createPrivateKey(privateKeyPem)
  const sequence = (...parts: Buffer[]) => encodeDer(0x30, Buffer.concat(parts))
  const ed25519 = sequence(encodeDer(0x06, Buffer.of(0x2b, 0x65, 0x70)))
  const commonName = encodeDer(0x06, Buffer.of(0x55, 0x04, 0x03))
  const name = sequence(encodeDer(0x31, sequence(commonName, encodeDer(0x0c, 'navstar'))))
  const validity = sequence(encodeDer(0x17, '700101000000Z'), encodeDer(0x18, '99991231235959Z'))
  const publicKey = createPublicKey(privateKey).export({ format: 'der', type: 'spki' })
  const content = sequence(encodeDer(0x02, Buffer.of(1)), ed25519, name, validity, name, publicKey)
  const signature = Buffer.concat([Buffer.of(0), sign(undefined, content, privateKey)])
  const der = sequence(content, ed25519, encodeDer(0x03, signature))
  return `-----BEGIN CERTIFICATE-----\n${der.toString('base64')}\n-----END CERTIFICATE-----\n`
}

/** Encodes a value of up to 255 bytes. **Source:** ITU-T X.690 §8.1 */
function encodeDer(tag: number, value: Buffer | string): Buffer {
  const length = value.length < 128 ? [value.length] : [0x81, value.length]
  return Buffer.concat([Buffer.of(tag, ...length), Buffer.from(value)])
}
