/**
 * Computes the IPsec security associations (SAs) and security policies that this node needs, and
 * the xfrm operations that install them. The kernel calls an SA a state.
 *
 * Two rules prevent packet loss. A node publishes a public key only after installing the inbound
 * SAs for it. It switches to a new outbound SA only once the peer can decrypt with that SA.
 *
 * A third rule protects the encryption: no SA is installed twice with the same secret. Its sequence
 * number would restart, and AES-GCM would then reuse nonces.
 */

import { NavstarError } from '../../base/errors.ts'
import {
  type EspPolicy,
  type EspSa,
  formatPolicySelector,
  formatSaId,
  type IpsecXfrmApi,
  type ObservedEspSa,
  type XfrmOperation,
} from '../../kernel/xfrm.ts'
import { familyOf } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import {
  decodeSpi,
  type EspSecretCache,
  encodeSpi,
  type InboundIpsecPublicKey,
  type IpsecInputs,
  type IpsecPeer,
  XFRM_POLICY_PRIORITIES,
  XFRM_REQUEST_ID,
} from './keys.ts'

/**
 * Builds the catch-all IPsec policies that drop plaintext packets on the VXLAN port, in both
 * directions and for any peer.
 */
export function buildPlaintextDropPolicies(port: number): readonly EspPolicy[] {
  const common = { port, priority: XFRM_POLICY_PRIORITIES.port }
  return ([4, 6] as const).flatMap((family): EspPolicy[] => [
    { ...common, family, direction: 'out' },
    { ...common, family, direction: 'in', requestId: XFRM_REQUEST_ID },
  ])
}

/**
 * The xfrm operations that bring the kernel's IPsec SAs and policies to the desired state. The
 * constructor computes them without any I/O.
 */
export class XfrmUpdatePlan {
  readonly operations: XfrmOperation[] = []
  /** The identifiers of the IPsec SAs and policies that must stay in the kernel. */
  readonly wanted: Set<string> = new Set()
  /**
   * The ids of this node's inbound IPsec keys that must be replaced. A key must be replaced when
   * one of its SAs has disappeared from the kernel, because reinstalling an SA with the same key is
   * unsafe.
   */
  readonly lostOffers: Set<number> = new Set()
  /** The peers to which encrypted traffic is dropped, because they share no key with this node. */
  readonly blockedPeers: NodeId[] = []
  /**
   * True if an outbound SA has disappeared from the kernel. This node must then generate a new
   * sending key, because reinstalling the SA would reuse nonces.
   */
  hasLostSending = false
  /**
   * True while a rekey is in progress: at least one peer may not have this node's new public key
   * yet, so traffic to that peer still uses the previous SA.
   */
  isWaiting = false
  readonly #inputs: IpsecInputs
  readonly #programmed: SaCache
  readonly #secretCache: EspSecretCache

  constructor(inputs: IpsecInputs, programmed: SaCache, secretCache: EspSecretCache) {
    this.#inputs = inputs
    this.#programmed = programmed
    this.#secretCache = secretCache
    const { port, peers } = inputs
    for (const policy of buildPlaintextDropPolicies(port)) this.#needPolicy(policy)
    for (const peer of peers) this.#planInbound(peer)
    this.#retainInbound()
    for (const peer of peers) this.#planOutbound(peer)
  }

  /**
   * Computes the inbound IPsec SAs for traffic from one peer. This node has one X25519 key pair for
   * each pre-shared cluster key. The peer may encrypt for any of these key pairs, so each needs its
   * own SA.
   */
  #planInbound(peer: IpsecPeer): void {
    const { self, offers, secrets } = this.#inputs
    if (peer.advertisement === undefined) return
    const theirs = peer.advertisement.sending
    for (const own of offers) {
      const secret = secrets.get(own.secretId)
      if (own.stage === 'lost' || secret === undefined) continue
      const ends = { sender: peer.node, receiver: self.node, isSender: false }
      const bytes = this.#secretCache.find({ own, theirs, secret, ...ends })
      if (bytes === undefined) continue
      const numbers = { index: peer.index, sending: theirs.number, offer: own.number }
      const addresses = { source: peer.ip, destination: self.ip }
      const isUsable = this.#needState(this.#state(addresses, encodeSpi(numbers), bytes))
      if (!isUsable) this.lostOffers.add(own.number)
    }
  }

  /**
   * Keeps an old inbound IPsec SA in the kernel while its peer may still use it. A peer may use an
   * old SA in two cases:
   *
   * - The peer or this node is in the middle of a rekey.
   * - The peer's daemon is down, so the peer cannot learn new keys.
   */
  #retainInbound(): void {
    const { self, peers, offers } = this.#inputs
    const byIndex = new Map(peers.map((peer) => [peer.index, peer]))
    const stages = new Map(offers.map(({ number, stage }) => [number, stage]))
    for (const [key, state] of this.#programmed.states) {
      if (state.destination !== self.ip) continue
      const { index, sending, offer } = decodeSpi(state.spi)
      const peer = byIndex.get(index)
      if (peer === undefined || peer.ip !== state.source) continue
      const stage = stages.get(offer)
      const isPrevious = stage !== undefined && peer.advertisement?.previous.includes(sending)
      const isUnreachable = peer.advertisement === undefined || !peer.isAlive
      if (isPrevious || stage === 'lost' || isUnreachable) this.wanted.add(key)
    }
  }

  /**
   * Computes the outbound SA and IPsec policy for a peer. During a rekey, the policy keeps
   * selecting the old SA until the peer can decrypt with the new one.
   */
  #planOutbound(peer: IpsecPeer): void {
    const { self, port } = this.#inputs
    if (familyOf(peer.ip) !== familyOf(self.ip)) return
    const selector = { family: familyOf(self.ip), source: self.ip, destination: peer.ip, port }
    const policy: EspPolicy = {
      ...selector,
      direction: 'out',
      priority: XFRM_POLICY_PRIORITIES.peer,
    }
    const target = this.#outboundState(peer)
    if (!peer.isPresent) {
      // Keep the outbound IPsec security association (SA) to a peer that has disappeared from the
      // overlay. A deleted SA cannot be reinstalled with the same key, so this node would need a
      // new key if the peer returned.
      if (target !== undefined) this.wanted.add(formatSaId(target))
      return
    }
    const spi = this.#spiTo(peer, policy, target)
    if (spi === undefined) this.blockedPeers.push(peer.node)
    else this.#needPolicy({ ...policy, requestId: XFRM_REQUEST_ID, spi })
  }

  #spiTo(peer: IpsecPeer, policy: EspPolicy, target: EspSa | undefined): number | undefined {
    const { states, policies } = this.#programmed
    const spi = policies.get(formatPolicySelector(policy))?.spi
    const key = formatSaId({ destination: peer.ip, spi: spi ?? 0 })
    const canStay = states.has(key) && spi !== undefined && !this.#usesRemovedClusterKey(peer, spi)
    const isUsable = target !== undefined && this.#needState(target)
    if (target !== undefined && !isUsable) this.hasLostSending = true
    const canSwitch = isUsable && this.#inputs.peerHasSendingKey(peer.node)
    if (canStay && target?.spi !== spi && !canSwitch) {
      this.isWaiting = true
      this.wanted.add(key)
      return spi
    }
    return isUsable ? target.spi : undefined
  }

  /**
   * Returns true if an SA was derived from a pre-shared cluster key that this node or the peer has
   * since removed.
   */
  #usesRemovedClusterKey({ advertisement }: IpsecPeer, spi: number): boolean {
    if (advertisement === undefined) return false
    const { offer: number } = decodeSpi(spi)
    const offer = advertisement.offers.find((each) => each.number === number)
    const hasKey = offer === undefined || this.#inputs.secrets.has(offer.secretId)
    return !hasKey || this.#bestOffer(advertisement.offers) === undefined
  }

  #outboundState(peer: IpsecPeer): EspSa | undefined {
    const { self, sending: own, secrets } = this.#inputs
    const theirs = this.#bestOffer(peer.advertisement?.offers ?? [])
    const secret = theirs && secrets.get(theirs.secretId)
    if (theirs === undefined || secret === undefined) return undefined
    const ends = { sender: self.node, receiver: peer.node, isSender: true }
    const bytes = this.#secretCache.find({ own, theirs, secret, ...ends })
    if (bytes === undefined) return undefined
    const numbers = { index: self.index, sending: own.number, offer: theirs.number }
    return this.#state({ source: self.ip, destination: peer.ip }, encodeSpi(numbers), bytes)
  }

  /**
   * Selects the peer's public key with which this node encrypts traffic to that peer. The peer
   * publishes a list of public keys, each tied to one pre-shared cluster key. The entry for the
   * active cluster key is preferred. The fallback is the last entry whose cluster key this node
   * also has.
   */
  #bestOffer(offers: readonly InboundIpsecPublicKey[]): InboundIpsecPublicKey | undefined {
    const { secrets } = this.#inputs
    const usable = offers.filter(({ secretId }) => secrets.has(secretId))
    return usable.findLast(({ secretId }) => secrets.get(secretId)?.isUsed) ?? usable.at(-1)
  }

  #state(addresses: Pick<EspSa, 'source' | 'destination'>, spi: number, secret: Uint8Array): EspSa {
    return { ...addresses, spi, secret, requestId: XFRM_REQUEST_ID, port: this.#inputs.port }
  }

  /**
   * Adds an IPsec SA to the desired state, and queues its installation if the kernel lacks it.
   * Returns false if the SA was installed earlier and has disappeared. Such an SA is not
   * reinstalled, because AES-GCM would then reuse nonces.
   */
  #needState(state: EspSa): boolean {
    const key = formatSaId(state)
    this.wanted.add(key)
    const programmed = this.#programmed.states.get(key)
    if (programmed !== undefined && isSameState(programmed, state)) return true
    if (this.#programmed.wasInstalled(state.secret)) return false
    // If the kernel has a different SA with the same SPI, delete it first. The SPI is built from
    // random key ids, so a restarted peer can produce the same SPI by chance.
    if (programmed !== undefined) this.operations.push({ kind: 'deleteState', state: programmed })
    this.operations.push({ kind: 'addState', state })
    return true
  }

  #needPolicy(policy: EspPolicy): void {
    this.wanted.add(formatPolicySelector(policy))
    this.operations.push(...computeIpsecPolicyUpdate(this.#programmed, policy))
  }
}

/**
 * Returns the xfrm operation that installs or corrects an IPsec policy, or an empty list if the
 * policy is up to date.
 */
export function computeIpsecPolicyUpdate(
  { policies }: SaCache,
  policy: EspPolicy,
): XfrmOperation[] {
  const programmed = policies.get(formatPolicySelector(policy))
  if (programmed === undefined) return [{ kind: 'addPolicy', policy }]
  const isSame =
    programmed.priority === policy.priority &&
    programmed.requestId === policy.requestId &&
    programmed.spi === policy.spi
  return isSame ? [] : [{ kind: 'replacePolicy', policy }]
}

function isSameState(programmed: EspSa, state: EspSa): boolean {
  const isSecretHidden = programmed.secret.every((byte) => byte === 0)
  return (
    programmed.source === state.source &&
    programmed.port === state.port &&
    (isSecretHidden || Buffer.compare(programmed.secret, state.secret) === 0)
  )
}

const OUR_PRIORITIES: readonly number[] = Object.values(XFRM_POLICY_PRIORITIES)

/**
 * An in-memory copy of navstar's IPsec SAs and policies. It is loaded from the kernel and then
 * updated after every applied operation.
 */
export class SaCache {
  /**
   * The installed IPsec SAs, indexed by their kernel identifier (destination and SPI) in text form.
   */
  states: Map<string, ObservedEspSa> = new Map()
  policies: Map<string, EspPolicy> = new Map()
  readonly #xfrm: IpsecXfrmApi
  readonly #port: number
  /**
   * The ESP key of every SA installed since the daemon started, kept to prevent key reuse. The set
   * is never pruned and grows by 80 bytes per SA.
   */
  readonly #installedSecrets = new Set<string>()

  constructor(xfrm: IpsecXfrmApi, port: number) {
    this.#xfrm = xfrm
    this.#port = port
  }

  /**
   * Reloads the IPsec SAs and policies from the kernel. Returns true if none was added or removed
   * compared with the in-memory copy.
   */
  async observe(): Promise<boolean> {
    const states = await this.#xfrm.states(XFRM_REQUEST_ID)
    const policies = await this.#xfrm.policies(this.#port)
    const ours = policies.filter(({ priority }) => OUR_PRIORITIES.includes(priority))
    const before = { states: this.states, policies: this.policies }
    this.states = new Map(states.map((state) => [formatSaId(state), state]))
    this.policies = new Map(ours.map((policy) => [formatPolicySelector(policy), policy]))
    return hasSameKeys(before.states, this.states) && hasSameKeys(before.policies, this.policies)
  }

  /** Returns true if this run of the daemon has ever installed an SA with this secret. */
  wasInstalled(secret: Uint8Array): boolean {
    return this.#installedSecrets.has(toSecretKey(secret))
  }

  /** Applies the operations and returns one error for each that the kernel rejected. */
  async apply(operations: readonly XfrmOperation[]): Promise<readonly NavstarError[]> {
    // An ESP key must never be installed twice. Mark the keys as used before sending the request,
    // because the kernel may install them even if its response is lost.
    for (const operation of operations) {
      if (operation.kind === 'addState')
        this.#installedSecrets.add(toSecretKey(operation.state.secret))
    }
    const results = await this.#xfrm.apply(operations)
    return operations.flatMap((operation, index) => {
      const result = results[index]
      if (result?.applied || isAlreadyDeleted(operation, result?.name)) {
        this.#updateCache(operation)
        return []
      }
      if (operation.kind === 'addState')
        this.#installedSecrets.delete(toSecretKey(operation.state.secret))
      const attempt = `${operation.kind} for encrypted networks`
      const cause = result?.message ?? result?.name ?? 'no response'
      return [new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause })]
    })
  }

  #updateCache(operation: XfrmOperation): void {
    switch (operation.kind) {
      case 'addState':
        this.states.set(formatSaId(operation.state), { ...operation.state, packets: 0 })
        break
      case 'deleteState':
        this.states.delete(formatSaId(operation.state))
        break
      case 'deletePolicy':
        this.policies.delete(formatPolicySelector(operation.policy))
        break
      default:
        this.policies.set(formatPolicySelector(operation.policy), operation.policy)
    }
  }
}

function toSecretKey(secret: Uint8Array): string {
  return Buffer.from(secret).toString('latin1')
}

/** Returns true if a deletion failed only because the object was already gone. */
function isAlreadyDeleted({ kind }: XfrmOperation, errno: string | undefined): boolean {
  return (
    (kind === 'deleteState' || kind === 'deletePolicy') && ['ESRCH', 'ENOENT'].includes(errno ?? '')
  )
}

function hasSameKeys(
  one: ReadonlyMap<string, unknown>,
  other: ReadonlyMap<string, unknown>,
): boolean {
  return one.size === other.size && [...one.keys()].every((key) => other.has(key))
}
