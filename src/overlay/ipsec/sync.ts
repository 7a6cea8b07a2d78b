/**
 * Keeps the kernel's IPsec security associations (SAs) and policies in line with the current keys
 * and peers. Unused SAs are deleted after a grace period. A public key is published only after its
 * inbound SAs are installed.
 *
 * This file also delays the setup of encrypted overlay networks until the kernel drops their
 * plaintext packets.
 */
import type { Clock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import { syncRows, Table } from '../../base/table.ts'
import { probeEsp } from '../../kernel/esp-probe.ts'
import { formatPolicySelector, type IpsecXfrmApi, type XfrmOperation } from '../../kernel/xfrm.ts'
import type { Network, NetworkId, NetworkName } from '../../model/network.ts'
import type { NodeId, SubkeyDeriver } from '../../model/node.ts'
import { GracePeriod } from '../context.ts'
import {
  buildPlaintextDropPolicies,
  computeIpsecPolicyUpdate,
  SaCache,
  XfrmUpdatePlan,
} from './desired-state.ts'
import {
  decodeSpi,
  EspSecretCache,
  type IpsecEndpoint,
  type IpsecKeyAdvertisement,
  type IpsecKeyIdsInUse,
  type IpsecPeer,
  LocalIpsecKeys,
  XFRM_POLICY_PRIORITIES,
} from './keys.ts'
import { KeyPropagation } from './peers.ts'

/** The delays that prevent packet loss while keys change. */
export interface IpsecRekeyDelays {
  /**
   * The delay between publishing a new IPsec public key and encrypting with it. Peers use this time
   * to install the matching inbound SAs.
   */
  readonly propagationMs: number
  /** How long an unused SA stays in the kernel. */
  readonly graceMs: number
}

interface IpsecSyncOptions {
  /**
   * The UDP port of the VXLAN device that carries encrypted networks. IPsec protects all traffic on
   * this port.
   */
  readonly port: number
  readonly timing: IpsecRekeyDelays
}

interface IpsecSyncDependencies {
  readonly xfrm: IpsecXfrmApi
  readonly secrets: Table<string, SubkeyDeriver>
  /** Returns this node as an IPsec endpoint, or undefined until it has an IP address and a VTEP. */
  readonly self: () => IpsecEndpoint | undefined
  readonly peers: () => readonly IpsecPeer[]
  /** Returns true if at least one network is encrypted. */
  readonly isNeeded: () => boolean
  /**
   * Returns true once networks, peers and keys are fully loaded. No SA or IPsec policy is removed
   * before that.
   */
  readonly isComplete: () => boolean
  /**
   * Publishes this node's public keys by gossip, or withdraws them if the argument is undefined.
   */
  readonly publish: (advertisement: IpsecKeyAdvertisement | undefined) => void
}

const NOT_TRIED = 'not tried yet'

/**
 * Keeps the kernel's IPsec SAs and policies consistent with the keys of this node and its peers.
 */
export class IpsecSync implements Reconcilable<XfrmOperation> {
  /** The peers to which encrypted traffic is dropped, because they share no key with this node. */
  blockedPeers: readonly NodeId[] = []
  /**
   * True if the IPsec configuration must be recomputed soon even if no key or peer changes, e.g.
   * because a rekey is in progress or unused SAs await deletion.
   */
  isPending = false
  readonly #clock: Clock
  readonly #options: IpsecSyncOptions
  readonly #deps: IpsecSyncDependencies
  readonly #programmed: SaCache
  readonly #secretCache = new EspSecretCache()
  readonly #grace: GracePeriod<string>
  #keys = new LocalIpsecKeys()
  #propagation: KeyPropagation
  #missingFeature: string | undefined = NOT_TRIED

  constructor(
    { clock }: Pick<DaemonContext, 'clock'>,
    options: IpsecSyncOptions,
    deps: IpsecSyncDependencies,
  ) {
    this.#clock = clock
    this.#options = options
    this.#deps = deps
    this.#programmed = new SaCache(deps.xfrm, options.port)
    this.#grace = new GracePeriod(options.timing.graceMs)
    this.#propagation = new KeyPropagation(options.timing.propagationMs)
  }

  /**
   * Describes the IPsec feature that this kernel lacks. Undefined if the kernel supports ESP, or if
   * no overlay network is encrypted.
   */
  get missingFeature(): string | undefined {
    return this.#deps.isNeeded() ? this.#missingFeature : undefined
  }

  /**
   * Whether encrypted networks may be set up: `pass` once the IPsec policies that drop plaintext
   * are installed, `stop` if the kernel lacks ESP support, and `undecided` otherwise.
   */
  get decision(): IpsecVerdict {
    if (this.#missingFeature !== undefined)
      return this.#missingFeature === NOT_TRIED ? 'undecided' : 'stop'
    const guards = buildPlaintextDropPolicies(this.#options.port).map(formatPolicySelector)
    return guards.every((key) => this.#programmed.policies.has(key)) ? 'pass' : 'undecided'
  }

  async observe(): Promise<void> {
    const isNeeded = this.#deps.isNeeded()
    if (isNeeded && this.#missingFeature !== undefined)
      this.#missingFeature = await probeEsp(this.#deps.xfrm)
    if (isNeeded && this.#missingFeature !== undefined) return
    try {
      await this.#programmed.observe()
    } catch (error) {
      // If no network is encrypted, ignore the read error: the kernel may lack IPsec support, and
      // then has no SAs to clean up.
      if (isNeeded) throw error
    }
  }

  plan(): readonly XfrmOperation[] {
    const { isNeeded, self: findSelf } = this.#deps
    const self = findSelf()
    this.isPending = false
    if (!isNeeded()) return this.#retire()
    if (this.#missingFeature !== undefined) return []
    if (self === undefined) {
      this.isPending = true
      return buildPlaintextDropPolicies(this.#options.port).flatMap((policy) =>
        computeIpsecPolicyUpdate(this.#programmed, policy),
      )
    }
    const plan = this.#planFor(self)
    const operations = [...plan.operations, ...this.#removals(plan.wanted)]
    if (operations.length === 0 && !this.#secretCache.hasDeferred && this.#deps.isComplete())
      this.#keys.open()
    this.#publish()
    this.blockedPeers = plan.blockedPeers
    this.isPending = operations.length > 0 || plan.isWaiting || this.#grace.isWaiting
    this.isPending ||= this.#secretCache.hasDeferred
    return operations
  }

  apply(operations: readonly XfrmOperation[]): Promise<readonly NavstarError[]> {
    return this.#programmed.apply(operations)
  }

  get isAuditRare(): boolean {
    return !this.#deps.isNeeded()
  }

  async audit(): Promise<boolean> {
    if (this.missingFeature !== undefined) return false
    return !this.#deps.isNeeded() || (await this.#programmed.observe())
  }

  /**
   * Computes the xfrm operations that install the IPsec SAs and policies that this node needs. An
   * SA that has disappeared from the kernel cannot safely be reinstalled with the same key. In that
   * case a new key is generated, and the operations are computed again.
   */
  #planFor(self: IpsecEndpoint): XfrmUpdatePlan {
    const { port } = this.#options
    const secrets = this.#deps.secrets.snapshot.rows
    const taken = this.#usedKeyNumbers(self)
    const peers = this.#deps.peers()
    this.#propagation.update(peers, this.#clock.nowMs())
    this.#secretCache.beginRound()
    const peerHasSendingKey = (node: NodeId) => this.#propagation.peerHasKey(node)
    for (;;) {
      const sending = this.#keys.update(new Set(secrets.keys()), taken)
      const { offers } = this.#keys
      const inputs = { self, port, sending, peerHasSendingKey, offers, secrets, peers }
      const plan = new XfrmUpdatePlan(inputs, this.#programmed, this.#secretCache)
      if (!plan.hasLostSending && plan.lostOffers.size === 0) return plan
      if (plan.hasLostSending) this.#keys.replaceSending(taken)
      for (const number of plan.lostOffers) this.#keys.loseOffer(number)
    }
  }

  /**
   * Publishes this node's IPsec public keys by gossip. A restarted daemon generates new keys, and
   * publishes them only once it has installed their inbound SAs. Until then, peers keep using the
   * keys from before the restart.
   */
  #publish(): void {
    const { sending } = this.#keys
    const offers = this.#keys.offers.filter(({ stage }) => stage !== 'preparing')
    if (sending === undefined || (offers.length === 0 && !this.#propagation.hasPublishedKey)) return
    const previous = [...this.#numbersInUse()].filter((number) => number !== sending.number)
    this.#deps.publish({ sending, previous, offers })
    this.#propagation.onKeyPublished(sending.hex, this.#clock.nowMs())
  }

  /**
   * Returns the ids of this node's IPsec sending keys that are in use. They are decoded from the
   * SPIs in the kernel's outbound IPsec policies.
   */
  #numbersInUse(): Set<number> {
    const spis = [...this.#programmed.policies.values()].flatMap(({ direction, spi }) =>
      direction === 'out' && spi !== undefined ? [spi] : [],
    )
    return new Set(spis.map((spi) => decodeSpi(spi).sending))
  }

  #usedKeyNumbers(self: IpsecEndpoint): IpsecKeyIdsInUse {
    const states = [...this.#programmed.states.values()]
    const numbers = (isSending: boolean) =>
      states
        .filter((state) => (isSending ? state.source : state.destination) === self.ip)
        .map(({ spi }) => decodeSpi(spi)[isSending ? 'sending' : 'offer'])
    return { sending: new Set(numbers(true)), offers: new Set(numbers(false)) }
  }

  #retire(): readonly XfrmOperation[] {
    if (!this.#deps.isComplete()) return []
    this.#deps.publish(undefined)
    this.#keys = new LocalIpsecKeys()
    this.#propagation = new KeyPropagation(this.#options.timing.propagationMs)
    this.blockedPeers = []
    const operations = this.#removals(new Set())
    this.isPending = operations.length > 0 || this.#grace.isWaiting
    return operations
  }

  /**
   * Returns the operations that delete the IPsec SAs and policies that are not in `wanted`. A
   * policy for a single peer is deleted immediately, which stops traffic to that peer. SAs, and the
   * policies that drop plaintext for all peers, are deleted after a grace period.
   */
  #removals(wanted: ReadonlySet<string>): XfrmOperation[] {
    const { isComplete } = this.#deps
    if (!isComplete()) return []
    const policies = [...this.#programmed.policies].filter(([key]) => !wanted.has(key))
    const [now, later] = [XFRM_POLICY_PRIORITIES.peer, XFRM_POLICY_PRIORITIES.port].map(
      (priority) => policies.filter(([, policy]) => policy.priority === priority),
    )
    const states = [...this.#programmed.states].filter(([key]) => !wanted.has(key))
    const unwanted = [...(later ?? []), ...states].map(([key]) => key)
    const due = new Set(this.#grace.findExpired(unwanted, this.#clock.nowMs()))
    return [
      ...[...(now ?? []), ...(later ?? []).filter(([key]) => due.has(key))].map(
        ([, policy]) => ({ kind: 'deletePolicy', policy }) as const,
      ),
      ...states
        .filter(([key]) => due.has(key))
        .map(([, state]) => ({ kind: 'deleteState', state }) as const),
    ]
  }
}

/**
 * Whether encrypted networks may carry traffic: `pass` if IPsec protects them, `stop` if the kernel
 * lacks ESP support, and `undecided` while IPsec is being set up.
 */
export type IpsecVerdict = 'pass' | 'stop' | 'undecided'

/**
 * Tracks which overlay networks this node may set up. Unencrypted networks are always allowed. An
 * encrypted network is allowed only once IPsec policies prevent it from sending plaintext.
 */
export class IpsecReadiness {
  /**
   * The networks that may be set up on this node. Once an encrypted network is listed, it stays
   * listed even if IPsec fails later, because removing its bridge would disconnect its containers.
   */
  readonly allowedNetworks: Table<NetworkName, Network> = new Table()
  readonly #networks: Table<NetworkName, Network>
  readonly #decide: () => IpsecVerdict

  constructor(networks: Table<NetworkName, Network>, decide: () => IpsecVerdict) {
    this.#networks = networks
    this.#decide = decide
  }

  /** True if at least one network is encrypted. */
  get isNeeded(): boolean {
    return [...this.#networks.snapshot.rows.values()].some(
      ({ isEncrypted }) => isEncrypted === true,
    )
  }

  /**
   * Recomputes which overlay networks this node may set up. Call it when a network or the readiness
   * of IPsec has changed.
   *
   * At start-up, `allowedNetworks` stays marked as loading until this node knows whether IPsec
   * works. Otherwise existing encrypted networks would appear to have been removed, and their
   * bridges would be deleted.
   */
  refresh(): void {
    const { rows, isComplete } = this.#networks.snapshot
    const decision = this.#decide()
    const allowed = this.allowedNetworks.snapshot.rows
    const wasAllowed = (name: NetworkName, id: NetworkId) => {
      const before = allowed.get(name)
      return before?.isEncrypted === true && before.id === id
    }
    const isPassing = ({ isEncrypted, name, id }: Network) =>
      isEncrypted !== true || decision === 'pass' || wasAllowed(name, id)
    const passing = new Map([...rows].filter(([, network]) => isPassing(network)))
    const isDecided =
      !this.isNeeded || decision !== 'undecided' || this.allowedNetworks.snapshot.isComplete
    syncRows(this.allowedNetworks, passing, isComplete && isDecided)
  }
}
