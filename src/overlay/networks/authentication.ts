/**
 * Authenticates the network manifest with the cluster key, so that write access to the store is not
 * enough to change a network. The manifest carries HMAC-SHA-256 tags by key id. A node uses
 * a manifest if the tag of its key is valid, or if the manifest equals the node's own copy.
 *
 * A manifest without a valid tag is adopted only by a cluster in which no node has a copy. In all
 * other cases the nodes ignore it and write their own copy back
 * (`docs/design/adr/0025-orders.md`).
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import type { SubkeyDeriver } from '../../model/node.ts'
import type { Manifest } from './registry.ts'

/** The cluster keys, and the facts from gossip that decide on a manifest without a valid tag. */
export interface ManifestTrust {
  /** The cluster key by its id. A standalone node has none, and trusts its store. */
  readonly secrets: Table<string, SubkeyDeriver>
  /** The tags depend on the cluster id, because several clusters may share a key. */
  readonly clusterId: string | undefined
  /** True if this node has the current member list and is not cut off from the other members. */
  isMemberListCurrent(): boolean
  /** True if another node advertises a VTEP, which shows that it has a copy of the manifest. */
  hasOverlayPeers(): boolean
}

/** The delay before a node acts on a manifest without a valid tag, in which peers' VTEPs can arrive. */
const GRACE_MS = 5000
/** The maximum number of tags that are kept for keys which this node does not have. */
const MAX_FOREIGN_TAGS = 16

/** Verifies and tags the network manifest. */
export class ManifestAuthenticator {
  readonly #clock: Clock
  readonly #sources: ManifestTrust
  #graceEndsMs: number | undefined

  constructor(clock: Clock, sources: ManifestTrust) {
    this.#clock = clock
    this.#sources = sources
  }

  /** Returns true if the manifest has a valid tag for one of the cluster keys. */
  isTagged(manifest: Manifest): boolean {
    return this.#keys.some((key) => this.#hasValidTag(manifest, key))
  }

  /** Returns true if the stored manifest has a valid tag or equals this node's copy. */
  isAuthentic(stored: Manifest, own: Manifest): boolean {
    const isAuthentic =
      this.#keys.length === 0 ||
      stored.authenticatedText === own.authenticatedText ||
      this.isTagged(stored)
    if (isAuthentic) this.#graceEndsMs = undefined
    return isAuthentic
  }

  /**
   * Decides whether a manifest that is not authentic is adopted for lack of a copy, or
   * overwritten with this node's copy.
   *
   * @throws NavstarError `NETWORKS_UNAUTHENTICATED` while this node may do neither
   */
  decideOnUnauthenticated(own: Manifest): 'adopt' | 'overwrite' {
    const sources = this.#sources
    const nowMs = this.#clock.nowMs()
    const mayAct = sources.isMemberListCurrent() && !(own.isNew && sources.hasOverlayPeers())
    this.#graceEndsMs = mayAct ? (this.#graceEndsMs ?? nowMs + GRACE_MS) : undefined
    if (this.#graceEndsMs === undefined || nowMs < this.#graceEndsMs)
      throw new NavstarError('NETWORKS_UNAUTHENTICATED', { attempt: 'read all networks' })
    this.#graceEndsMs = undefined
    return own.isNew ? 'adopt' : 'overwrite'
  }

  /**
   * Returns the manifest with a tag for the cluster key, or the same object if it has a
   * valid one. Tags of other keys are kept, so that nodes with different keys do not keep
   * rewriting the manifest.
   */
  withTags(manifest: Manifest): Manifest {
    const keys = this.#keys
    if (keys.every((key) => this.#hasValidTag(manifest, key))) return manifest
    const foreignTags = Object.entries(manifest.tags).filter(
      ([id, tag]) => !keys.some((key) => key.id === id) && /^[0-9a-f]{8}$/.test(id) && isTag(tag),
    )
    const ownTags = keys.map((key) => [key.id, this.#computeTag(manifest, key).toString('hex')])
    return manifest.withTags(
      Object.fromEntries([...foreignTags.slice(-MAX_FOREIGN_TAGS), ...ownTags]),
    )
  }

  #hasValidTag(manifest: Manifest, key: SubkeyDeriver): boolean {
    const tag = manifest.tags[key.id]
    return isTag(tag) && timingSafeEqual(Buffer.from(tag, 'hex'), this.#computeTag(manifest, key))
  }

  #computeTag(manifest: Manifest, key: SubkeyDeriver): Buffer {
    const salt = Buffer.from(this.#sources.clusterId ?? '')
    // The purpose is part of the stored format.
    const secret = key.derive({ purpose: 'network catalog', salt, lengthBytes: 32 })
    return createHmac('sha256', secret).update(manifest.authenticatedText).digest()
  }

  get #keys(): readonly SubkeyDeriver[] {
    return [...this.#sources.secrets.snapshot.rows.values()]
  }
}

function isTag(value: unknown): value is string {
  return typeof value === 'string' && /^[0-9a-f]{64}$/.test(value)
}
