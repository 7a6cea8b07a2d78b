/**
 * The keys of IPsec: their generation, their gossip record, and the derivation of ESP secrets.
 *
 * Each node has one X25519 sending key, and one receiving key, called an offer, per cluster key.
 * The secret for traffic from A to B is derived from A's sending key, B's offer and the cluster
 * key. The SPI encodes the sender and both key numbers, so the two nodes compute the same security
 * association (SA) without a handshake. Private keys exist only in memory. They are regenerated
 * when the daemon starts and whenever an SA derived from them disappears.
 */
import { Buffer } from 'node:buffer'
import {
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  hkdfSync,
  type KeyObject,
  randomInt,
} from 'node:crypto'
import { type Ip, type Ipv4, ipToBigint } from '../../model/ip.ts'
import type { NodeId, SubkeyDeriver } from '../../model/node.ts'

/** An X25519 public key that a node publishes by gossip. */
export interface IpsecPublicKey {
  /**
   * The id of this IPsec key, from 0 to 63. A node has several keys at once, and the id is encoded
   * in the SPI to show which key an SA uses.
   */
  readonly number: number
  /** The 32-byte X25519 public key in hexadecimal. */
  readonly hex: string
}

/** A key pair of this node. It is never saved, so each run of the daemon has different keys. */
export interface LocalX25519KeyPair extends IpsecPublicKey {
  readonly privateKey: KeyObject
}

/** The DER (SubjectPublicKeyInfo) header of a 32-byte X25519 public key. **Source:** RFC 8410 §4 */
const DER_PREFIX = '302a300506032b656e032100'

/** The length of an ESP secret: a 32-byte AES-256 key followed by the 4-byte salt of RFC 4106. */
const ESP_SECRET_BYTES = 36

/** Generates an X25519 key pair from the operating system's random source. */
export function generateX25519KeyPair(number: number): LocalX25519KeyPair {
  const { privateKey, publicKey } = generateKeyPairSync('x25519')
  const der = publicKey.export({ format: 'der', type: 'spki' }).toString('hex')
  return { number, hex: der.slice(DER_PREFIX.length), privateKey }
}

/** The inputs for deriving the ESP secret of one direction between two nodes. */
export interface EspKeyDerivationParameters {
  /**
   * This node's X25519 key pair for this direction of traffic. A node uses separate key pairs to
   * send and to receive. This field holds the sending pair if `isSender` is true, and a receiving
   * pair otherwise.
   */
  readonly own: LocalX25519KeyPair
  /**
   * The peer's X25519 public key. Each node has separate keys for sending and receiving. Pass the
   * peer's receiving key if `isSender` is true, and its sending key otherwise.
   */
  readonly theirs: IpsecPublicKey
  /** A pre-shared cluster key that both nodes have. */
  readonly secret: SubkeyDeriver
  readonly sender: NodeId
  readonly receiver: NodeId
  readonly isSender: boolean
}

/**
 * Derives the ESP secret for traffic in one direction between two nodes, using X25519 and HKDF (ADR
 * 12). Only those two nodes can compute it. The strings `overlay esp` and `navstar esp 1` are
 * inputs to the derivation, so changing them would break compatibility with other nodes.
 *
 * @throws Error if the peer's public key is invalid
 */
export function deriveEspSecret(agreement: EspKeyDerivationParameters): Uint8Array {
  const { own, theirs, secret, sender, receiver, isSender } = agreement
  const der = Buffer.from(DER_PREFIX + theirs.hex, 'hex')
  const publicKey = createPublicKey({ key: der, format: 'der', type: 'spki' })
  const shared = diffieHellman({ privateKey: own.privateKey, publicKey })
  const keys = isSender ? own.hex + theirs.hex : theirs.hex + own.hex
  const salt = Buffer.from(keys + sender + receiver, 'hex')
  const clusters = secret.derive({ purpose: 'overlay esp', salt, lengthBytes: 32 })
  const input = Buffer.concat([shared, clusters])
  return new Uint8Array(hkdfSync('sha256', input, salt, 'navstar esp 1', ESP_SECRET_BYTES))
}

/**
 * Limits the ESP key derivations in one reconciliation pass. Each takes 0.1 ms, so thousands would
 * block the event loop.
 */
const MAX_DERIVATIONS_PER_ROUND = 200

/**
 * Caches derived ESP secrets, and limits the number of new derivations in each reconciliation pass.
 */
export class EspSecretCache {
  #previous = new Map<string, Uint8Array | undefined>()
  #current = new Map<string, Uint8Array | undefined>()
  #derivations = 0

  /**
   * True if the current update of the IPsec configuration needed more ESP keys than the limit per
   * update allows. The remaining keys are derived during the next update.
   */
  get hasDeferred(): boolean {
    return this.#derivations > MAX_DERIVATIONS_PER_ROUND
  }

  /**
   * Prepares this cache of ESP secrets for the next update of the kernel's IPsec configuration. It
   * evicts the secrets that the previous update did not use. It also resets the counter that limits
   * how many secrets one update may derive.
   */
  beginRound(): void {
    this.#previous = this.#current
    this.#current = new Map()
    this.#derivations = 0
  }

  /**
   * Returns the secret for ESP traffic between this node and a peer, from the cache if possible.
   * Returns undefined in two cases:
   *
   * - The peer's public key is invalid.
   * - The secret is not cached, and the current update of the IPsec configuration has already
   *   derived {@link MAX_DERIVATIONS_PER_ROUND} secrets.
   */
  find(agreement: EspKeyDerivationParameters): Uint8Array | undefined {
    const name = agreement.own.hex + agreement.theirs.hex
    if (!this.#previous.has(name) && ++this.#derivations > MAX_DERIVATIONS_PER_ROUND)
      return undefined
    let secret = this.#previous.get(name)
    try {
      if (!this.#previous.has(name)) secret = deriveEspSecret(agreement)
    } catch {
      // The peer's public key is invalid, so no ESP secret is derived. For example, OpenSSL rejects
      // X25519 low-order points, which would yield a predictable secret.
    }
    this.#current.set(name, secret)
    return secret
  }
}

/** One of this node's X25519 key pairs for decrypting inbound IPsec traffic. */
export interface InboundIpsecKeyPair extends LocalX25519KeyPair, InboundIpsecPublicKey {
  /**
   * The life cycle state of this IPsec key. `preparing`: its inbound SAs are being installed, and
   * it is not published yet. `open`: it is ready to be published. `lost`: one of its SAs has
   * disappeared from the kernel. A `lost` key gets no new SAs, but stays published until its
   * replacement is ready.
   */
  readonly stage: 'preparing' | 'open' | 'lost'
}

/**
 * The numeric ids of the IPsec keys that installed SAs use. A new key must get a different id,
 * because the id becomes part of the SPI.
 */
export interface IpsecKeyIdsInUse {
  readonly sending: ReadonlySet<number>
  readonly offers: ReadonlySet<number>
}

/**
 * Manages this node's X25519 key pairs for IPsec. Outbound traffic uses a single key pair. For
 * inbound traffic, the node has a separate key pair for each of the cluster's pre-shared keys.
 */
export class LocalIpsecKeys {
  /** The key for outbound SAs. Undefined before the first call to {@link LocalIpsecKeys.update}. */
  sending: LocalX25519KeyPair | undefined
  offers: readonly InboundIpsecKeyPair[] = []

  /**
   * Generates any missing IPsec key pairs of this node, and returns the key pair for outbound
   * traffic. The node needs one outbound key pair in total, and one inbound key pair for each
   * pre-shared cluster key. An inbound key pair is discarded when its cluster key has been removed.
   */
  update(secretIds: ReadonlySet<string>, taken: IpsecKeyIdsInUse): LocalX25519KeyPair {
    this.sending ??= generateX25519KeyPair(pickKeyNumber(taken.sending))
    if (this.offers.some(({ secretId }) => !secretIds.has(secretId)))
      this.offers = this.offers.filter(({ secretId }) => secretIds.has(secretId))
    for (const secretId of secretIds) {
      const hasLiving = this.offers.some(
        (offer) => offer.secretId === secretId && offer.stage !== 'lost',
      )
      if (!hasLiving) this.offers = [...this.offers, this.#makeOffer(secretId, taken.offers)]
    }
    return this.sending
  }

  /**
   * Generates a new sending key. This is required when an outbound SA has disappeared from the
   * kernel, because reinstalling the SA with the same key would reuse nonces.
   */
  replaceSending(taken: IpsecKeyIdsInUse): void {
    const numbers = new Set(taken.sending)
    if (this.sending !== undefined) numbers.add(this.sending.number)
    this.sending = generateX25519KeyPair(pickKeyNumber(numbers))
  }

  /**
   * Marks a receiving key for replacement, because one of its inbound SAs has disappeared from the
   * kernel. The next call to `update` generates the replacement.
   */
  loseOffer(number: number): void {
    this.offers = this.offers.flatMap((offer): InboundIpsecKeyPair[] => {
      if (offer.number !== number) return [offer]
      return offer.stage === 'preparing' ? [] : [{ ...offer, stage: 'lost' }]
    })
  }

  /**
   * Allows this node's new public keys for inbound IPsec traffic to be published to peers, and
   * discards the old keys that they replace. The kernel must already have the inbound security
   * associations (SAs) for the new keys.
   */
  open(): void {
    if (this.offers.every(({ stage }) => stage === 'open')) return
    this.offers = this.offers
      .filter(({ stage }) => stage !== 'lost')
      .map((offer) => (offer.stage === 'open' ? offer : { ...offer, stage: 'open' }))
  }

  #makeOffer(secretId: string, taken: ReadonlySet<number>): InboundIpsecKeyPair {
    const numbers = new Set([...taken, ...this.offers.map(({ number }) => number)])
    return { ...generateX25519KeyPair(pickKeyNumber(numbers)), secretId, stage: 'preparing' }
  }
}

/**
 * Picks an id from 0 to 63 for a new IPsec key, avoiding the ids in `taken` if possible. The id is
 * random, so that it is unlikely to match a key from before a daemon restart, for which peers may
 * still have SAs.
 */
function pickKeyNumber(taken: ReadonlySet<number>): number {
  const first = randomInt(KEY_NUMBERS)
  for (let step = 0; step < KEY_NUMBERS; step++) {
    const number = (first + step) % KEY_NUMBERS
    if (!taken.has(number)) return number
  }
  return first
}

const PUBLIC_KEY_BYTES = 32

/** The format version of the gossip record in which a node publishes its IPsec public keys. */
export const KEY_ADVERTISEMENT_VERSION = 1

/**
 * A public key that a node publishes so that peers can encrypt IPsec traffic to it. The node
 * publishes the key only after installing the SAs that decrypt this traffic.
 */
export interface InboundIpsecPublicKey extends IpsecPublicKey {
  /**
   * The id of a pre-shared cluster key. The ESP secrets are derived from that cluster key together
   * with this public key.
   */
  readonly secretId: string
}

/**
 * The public keys that a node publishes by gossip, from which peers derive SAs in both directions.
 */
export interface IpsecKeyAdvertisement {
  /**
   * The public key that the node uses for its outbound IPsec traffic. Peers need it to derive the
   * SAs that decrypt this traffic.
   */
  readonly sending: IpsecPublicKey
  /**
   * The numeric ids of the node's previous IPsec keys for outbound traffic. The node still uses
   * these keys for some peers during a rekey.
   */
  readonly previous: readonly number[]
  readonly offers: readonly InboundIpsecPublicKey[]
}

/**
 * Encodes a node's IPsec public keys as the value of a gossip record. The format has three parts.
 *
 * First comes the key for outbound traffic: its id (1 byte) and public key (32 bytes).
 *
 * Next come a count (1 byte) and the ids of older outbound keys that are still in use (1 byte
 * each).
 *
 * Last come a count (1 byte) and the keys for inbound traffic. Each has an id (1 byte), the id of a
 * pre-shared cluster key (4 bytes) and a public key (32 bytes).
 */
export function encodeKeyAdvertisement({
  sending,
  previous,
  offers,
}: IpsecKeyAdvertisement): Uint8Array {
  return new Uint8Array(
    Buffer.concat([
      Buffer.from([sending.number]),
      Buffer.from(sending.hex, 'hex'),
      Buffer.from([previous.length, ...previous, offers.length]),
      ...offers.flatMap(({ number, secretId, hex }) => [
        Buffer.from([number]),
        Buffer.from(secretId + hex, 'hex'),
      ]),
    ]),
  )
}

/**
 * Decodes the gossip record that holds a node's IPsec public keys, or returns undefined if it is
 * malformed. Trailing bytes are ignored, so that newer versions can append fields.
 */
export function decodeKeyAdvertisement(value: Uint8Array): IpsecKeyAdvertisement | undefined {
  let at = 0
  let isBroken = false
  const take = (length: number): Buffer => {
    const taken = Buffer.from(value.subarray(at, at + length))
    at += length
    isBroken ||= taken.length < length
    return taken
  }
  const takeNumber = (): number => {
    const [number = 0] = take(1)
    isBroken ||= number >= KEY_NUMBERS
    return number
  }
  const takeKey = () => ({ number: takeNumber(), hex: take(PUBLIC_KEY_BYTES).toString('hex') })
  const takeList = <T>(takeItem: () => T): T[] => {
    const [count = 0] = take(1)
    const items: T[] = []
    while (items.length < count && !isBroken) items.push(takeItem())
    return items
  }
  const sending = takeKey()
  const previous = takeList(takeNumber)
  const offers = takeList(() => {
    const number = takeNumber()
    const secretId = take(4).toString('hex')
    return { number, secretId, hex: take(PUBLIC_KEY_BYTES).toString('hex') }
  })
  return isBroken ? undefined : { sending, previous, offers }
}

/** The xfrm `reqid` that marks navstar's SAs. */
export const XFRM_REQUEST_ID = 0x6e766573

/**
 * The priorities of navstar's IPsec policies. The lower value wins, so a per-peer policy overrides
 * the catch-all policy for the VXLAN port. navstar also recognizes its own policies by these
 * priorities and the port.
 */
export const XFRM_POLICY_PRIORITIES = { peer: 1000, port: 2000 } as const

/** Identifies a node as the sender or receiver of an IPsec security association (SA). */
export interface IpsecEndpoint {
  readonly node: NodeId
  /** The node's underlay address. */
  readonly ip: Ip
  /** The low 20 bits of the node's VTEP address, which identify the node within an IPsec SPI. */
  readonly index: number
}

/**
 * Another node with which this node exchanges IPsec traffic: its address, its public keys and
 * whether it is running.
 */
export interface IpsecPeer extends IpsecEndpoint {
  /** The peer's IPsec public keys. Absent until the peer has published them by gossip. */
  readonly advertisement?: IpsecKeyAdvertisement
  /**
   * True if the node is currently a peer in the overlay. If false, no traffic is sent to it, but
   * its IPsec SAs are kept in case it returns.
   */
  readonly isPresent: boolean
  /**
   * True if the peer's navstar daemon is running. If the daemon is down, the peer's kernel keeps
   * sending with the SAs that are already installed.
   */
  readonly isAlive: boolean
}

/** All inputs from which the desired IPsec SAs and policies are computed. */
export interface IpsecInputs {
  readonly self: IpsecEndpoint
  readonly port: number
  readonly sending: LocalX25519KeyPair
  /**
   * Returns true if the peer has had enough time to learn this node's current public key and
   * install the matching inbound SA.
   */
  readonly peerHasSendingKey: (node: NodeId) => boolean
  readonly offers: readonly InboundIpsecKeyPair[]
  readonly secrets: ReadonlyMap<string, SubkeyDeriver>
  readonly peers: readonly IpsecPeer[]
}

/** The number of possible IPsec key ids (0 to 63). */
const KEY_NUMBERS = 64

const KEY_BITS = 6

/**
 * The fields of a security parameter index (SPI). An SPI must be unique at the receiver across all
 * senders, so it combines the low bits of the sender's VTEP address with the numbers of the
 * sender's and the receiver's keys.
 */
export interface SpiFields {
  readonly index: number
  readonly sending: number
  readonly offer: number
}

/**
 * Returns the low 20 bits of a VTEP address. They identify the sending node within an IPsec SPI,
 * and are unique if the VTEP address range is a /12 or smaller.
 */
export function vtepAddressToSpiSenderBits(address: Ipv4): number {
  return Number(ipToBigint(address) & 0xfffffn)
}

/**
 * Builds an IPsec SPI from the low bits of the sender's VTEP address and the ids of the sender's
 * and receiver's keys. For example, 1, 1 and 1 give 0x1041. The result is at least 4096, which
 * avoids the reserved SPIs below 256.
 */
export function encodeSpi({ index, sending, offer }: SpiFields): number {
  return index * 2 ** (2 * KEY_BITS) + sending * KEY_NUMBERS + offer
}

/**
 * Splits an IPsec SPI into the low bits of the sender's VTEP address and the ids of the sender's
 * and receiver's keys.
 */
export function decodeSpi(spi: number): SpiFields {
  return {
    index: spi >>> (2 * KEY_BITS),
    sending: (spi >>> KEY_BITS) % KEY_NUMBERS,
    offer: spi % KEY_NUMBERS,
  }
}
