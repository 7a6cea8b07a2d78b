/**
 * Collects the data that IPsec needs about each peer: its addresses and its public keys, both
 * learned by gossip. This file also estimates whether each peer has received this node's current
 * public key.
 */

import type { Log } from '../../base/log.ts'
import type { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import type { NodeId } from '../../model/node.ts'
import { type GossipRecordId, parseRecordId, RECORD_KINDS } from '../../model/record.ts'
import type { PeerGossip } from '../peers/conflicts.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import {
  decodeKeyAdvertisement,
  type IpsecKeyAdvertisement,
  type IpsecPeer,
  vtepAddressToSpiSenderBits,
} from './keys.ts'

/**
 * Tracks two things about each IPsec peer: its VXLAN tunnel endpoint (VTEP) and its public keys.
 * Either can disappear briefly, for example while the peer's daemon restarts. A peer and its
 * security associations are therefore removed only when both are gone.
 */
export class IpsecPeers {
  readonly #gossip: PeerGossip
  readonly #peers: Table<NodeId, OverlayPeer>
  readonly #guard: RecordGuard
  readonly #vteps = new Map<NodeId, OverlayPeer>()
  readonly #advertisements = new Map<NodeId, IpsecKeyAdvertisement>()

  constructor(gossip: PeerGossip, peers: Table<NodeId, OverlayPeer>, log: Log) {
    this.#gossip = gossip
    this.#peers = peers
    this.#guard = RecordGuard.logging(log)
    this.onPeersChanged(peers.snapshot.rows.keys())
    this.onRecordsChanged(gossip.records.snapshot.rows.keys())
  }

  /**
   * True once the peers' VTEPs and public keys are fully loaded. Until then, a missing peer must
   * not be treated as removed.
   */
  get isComplete(): boolean {
    return this.#peers.snapshot.isComplete && this.#gossip.records.snapshot.isComplete
  }

  all(): IpsecPeer[] {
    const peers = this.#peers.snapshot.rows
    const members = this.#gossip.members.snapshot.rows
    return [...this.#vteps.values()].map(({ node, nodeIp: ip, address }) => {
      const advertisement = this.#advertisements.get(node)
      const isPresent = peers.has(node)
      const isAlive = members.get(node)?.state === 'alive'
      const peer = { node, ip, index: vtepAddressToSpiSenderBits(address), isPresent, isAlive }
      return advertisement === undefined ? peer : { ...peer, advertisement }
    })
  }

  onPeersChanged(nodes: Iterable<NodeId>): void {
    for (const node of nodes) {
      const peer = this.#peers.snapshot.rows.get(node)
      if (peer !== undefined) this.#vteps.set(node, peer)
      else this.#forgetIfGone(node)
    }
  }

  /** Processes changed gossip records. Returns true if one of them contains a peer's IPsec keys. */
  onRecordsChanged(ids: Iterable<GossipRecordId>): boolean {
    let isConcerned = false
    for (const id of ids) {
      const { node, kind } = parseRecordId(id)
      if (kind !== RECORD_KINDS.encryption || node === this.#gossip.self) continue
      isConcerned = true
      const record = this.#gossip.records.snapshot.rows.get(id)
      const advertisement = this.#guard.decode(id, record, ({ value }) =>
        decodeKeyAdvertisement(value),
      )
      if (advertisement !== undefined) this.#advertisements.set(node, advertisement)
      else if (record === undefined) this.#forgetIfGone(node)
    }
    return isConcerned
  }

  #forgetIfGone(node: NodeId): void {
    const id = `${node}/${RECORD_KINDS.encryption}/` as GossipRecordId
    if (this.#peers.snapshot.rows.has(node) || this.#gossip.records.snapshot.rows.has(id)) return
    this.#vteps.delete(node)
    this.#advertisements.delete(node)
  }
}

/**
 * Estimates which peers have received this node's current IPsec public key, and can therefore
 * decrypt traffic that uses it.
 *
 * Keys spread by gossip, which has no acknowledgements. A peer is assumed to have the key once it
 * has been alive for `propagationMs` since the key was published.
 */
export class KeyPropagation {
  readonly #propagationMs: number
  readonly #aliveSinceMs = new Map<NodeId, number>()
  readonly #peersWithKey = new Set<NodeId>()
  /**
   * When a peer's daemon was last found to be down. If many fail at once, gossip detects them one
   * after another, and the rest still count as alive. No peer is trusted until that has ended.
   */
  #lastFailureMs = Number.NEGATIVE_INFINITY
  #key: { readonly hex: string; readonly publishedAtMs: number } | undefined

  constructor(propagationMs: number) {
    this.#propagationMs = propagationMs
  }

  get hasPublishedKey(): boolean {
    return this.#key !== undefined
  }

  /**
   * Records that this node has published its IPsec public key for outbound traffic. A new key
   * restarts the timers that estimate when each peer has received it.
   */
  onKeyPublished(hex: string, nowMs: number): void {
    if (this.#key?.hex === hex) return
    this.#key = { hex, publishedAtMs: nowMs }
    this.#peersWithKey.clear()
  }

  /**
   * Updates the set of peers that are assumed to have received this node's current IPsec public key
   * by gossip. A peer is added once it has stayed alive for `propagationMs` without interruption
   * after the key was published.
   */
  update(peers: readonly IpsecPeer[], nowMs: number): void {
    for (const { node, isAlive } of peers) {
      if (!isAlive && this.#aliveSinceMs.delete(node)) this.#lastFailureMs = nowMs
      if (isAlive && !this.#aliveSinceMs.has(node)) this.#aliveSinceMs.set(node, nowMs)
    }
    for (const { node } of peers) {
      const sinceMs = Math.max(
        this.#lastFailureMs,
        this.#aliveSinceMs.get(node) ?? nowMs,
        this.#key?.publishedAtMs ?? nowMs,
      )
      if (nowMs - sinceMs >= this.#propagationMs) this.#peersWithKey.add(node)
    }
    if (this.#peersWithKey.size > peers.length || this.#aliveSinceMs.size > peers.length)
      this.#forgetAllBut(new Set(peers.map(({ node }) => node)))
  }

  /**
   * Returns true if the peer is assumed to be able to decrypt traffic that uses this node's current
   * key. It stays true if the peer's daemon dies, because the inbound SA remains in the peer's
   * kernel.
   */
  peerHasKey(node: NodeId): boolean {
    return this.#peersWithKey.has(node)
  }

  #forgetAllBut(present: ReadonlySet<NodeId>): void {
    for (const nodes of [this.#aliveSinceMs, this.#peersWithKey])
      for (const node of nodes.keys()) if (!present.has(node)) nodes.delete(node)
  }
}
