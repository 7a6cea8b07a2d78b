/**
 * Maintains this node's address claims. A claim is a gossip record that
 * assigns an IP address to a named VIP. Claims are saved to disk, so that VIPs keep their
 * addresses even when all nodes restart.
 *
 * A node reserves the address of each named VIP for which it runs a backend. If claims
 * conflict, the oldest one wins. A node therefore gives its claim the timestamp of the oldest
 * one that it knows for the same VIP. After the node's last backend of the VIP is removed, the
 * claim remains for a cooldown period.
 */

import * as v from 'valibot'
import { countSchema, parsedString } from '../../base/schema.ts'
import { openStateFile, type StateContext, type StateFile } from '../../base/state-files.ts'
import { familyOf, type Ip, parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../model/record.ts'
import {
  encodeVipClaim,
  formatClaimKey,
  parseClaimKey,
  type VipAllocator,
  type VipClaim,
  type VipClaimKey,
} from './allocator.ts'

export interface ClaimOptions {
  readonly self: NodeId
  readonly addresses: VipAllocator
  readonly coolDownMs: number
  /** Called when a named VIP with backends on this node gets a different address. */
  readonly onMoved: (move: { readonly name: string; readonly from: Ip; readonly to: Ip }) => void
}

/**
 * The current time and start-up state, which decide whether this node may release an IP address
 * that it has reserved for a named VIP.
 */
export interface ReleaseConditions {
  /** The current wall-clock time, in milliseconds since 1970. */
  readonly wallMs: number
  /** True once all local backends are known. Until then, no reserved VIP address is released. */
  readonly isOwnComplete: boolean
}

type ClaimKey = string

/** The addresses reserved for named VIPs, keyed by IP version and name: `4/web.marathon`. */
export type SavedVipClaims = ReadonlyMap<ClaimKey, VipClaim>

type ClaimChange = readonly [ClaimKey, VipClaim | undefined]

/** Decides which addresses this node reserves for named VIPs. It performs no I/O. */
export class LocalVipClaims {
  readonly #self: NodeId
  readonly #allocator: VipAllocator
  readonly #coolDownMs: number
  readonly #onMoved: ClaimOptions['onMoved']
  readonly #claims = new Map<ClaimKey, VipClaim>()
  readonly #useCounts = new Map<ClaimKey, number>()
  /**
   * The named VIPs whose backends or IP address have changed. The next call of {@link flush}
   * updates this node's address claim for each of them.
   */
  readonly #touched = new Set<ClaimKey>()

  constructor({ self, addresses, coolDownMs, onMoved }: ClaimOptions) {
    this.#self = self
    this.#allocator = addresses
    this.#coolDownMs = coolDownMs
    this.#onMoved = onMoved
  }

  get claims(): SavedVipClaims {
    return this.#claims
  }

  /**
   * Restores the IP addresses that this node had reserved for named VIPs before a restart, and
   * passes them to the address allocator.
   */
  restore(saved: SavedVipClaims): void {
    this.#apply([...saved])
  }

  /**
   * Counts the IPv4 or IPv6 backends that a named VIP has on this node. `change` is 1 if a backend
   * was added, and -1 if one was removed.
   */
  count({ family, name }: VipClaimKey, change: 1 | -1): void {
    const key = formatClaimKey({ family, name })
    const count = (this.#useCounts.get(key) ?? 0) + change
    if (count > 0) this.#useCounts.set(key, count)
    else this.#useCounts.delete(key)
    if (count === 0 || count === change) this.#touch(key)
  }

  markMoved(names: Iterable<string>): void {
    for (const name of names) {
      this.#touch(formatClaimKey({ family: 4, name }))
      this.#touch(formatClaimKey({ family: 6, name }))
    }
  }

  /**
   * Discards or replaces VIP address claims that were restored from disk but conflict with
   * those of peers. An outdated claim could otherwise change the address of a VIP that is in
   * use. Call it once after start-up, when the peers' claims have arrived by gossip.
   */
  deferToPeers(): void {
    const allocator = this.#allocator
    const changes: ClaimChange[] = []
    for (const key of this.#claims.keys()) {
      const subject = splitClaimKey(key)
      this.#touch(key)
      const peerClaim = allocator.claimOf(subject, this.#self)
      if (peerClaim !== undefined || allocator.hasConflict(subject)) changes.push([key, peerClaim])
    }
    this.#apply(changes)
  }

  /**
   * Updates the IP addresses that this node reserves for named VIPs. Returns the resulting changes
   * to the gossip records that announce these claims.
   */
  flush(moment: ReleaseConditions): readonly (readonly [LocalRecordId, LocalRecord | undefined])[] {
    for (const [key] of this.#idle()) this.#touched.add(key)
    const changes = [...this.#touched].flatMap((key): ClaimChange[] => {
      const before = this.#claims.get(key)
      const after = this.#desired(splitClaimKey(key), before, moment)
      return before === after ? [] : [[key, after]]
    })
    this.#touched.clear()
    this.#apply(changes)
    return changes.map(toRecordChange)
  }

  records(): readonly (readonly [LocalRecordId, LocalRecord | undefined])[] {
    return [...this.#claims].map(toRecordChange)
  }

  #desired(
    subject: VipClaimKey,
    before: VipClaim | undefined,
    { wallMs, isOwnComplete }: ReleaseConditions,
  ): VipClaim | undefined {
    const allocated = this.#allocator.addressOf(subject.name, subject.family)
    if (this.#useCounts.has(formatClaimKey(subject))) {
      if (allocated === undefined) return before
      const first = this.#allocator.claimOf(subject)?.claimedAtMs ?? wallMs
      return this.#inUse(subject.name, before, {
        address: allocated,
        claimedAtMs: Math.min(first, before?.claimedAtMs ?? first),
      })
    }
    if (before === undefined || !isOwnComplete) return before
    // This node no longer runs a backend of this VIP. Its claim of the VIP's IP address
    // normally remains for a cooldown period. If the VIP has moved to another address, release the
    // claim immediately instead.
    if (allocated !== before.address) return undefined
    const { releasedAtMs } = before
    if (releasedAtMs === undefined || releasedAtMs > wallMs) {
      return { ...before, releasedAtMs: wallMs }
    }
    return wallMs - releasedAtMs >= this.#coolDownMs ? undefined : before
  }

  /**
   * Returns the address claim that this node should publish for a named VIP with local
   * backends. That is `after`, unless nothing has changed. In that case the existing object
   * `before` is returned, so that gossip does not send the claim again.
   */
  #inUse(name: string, before: VipClaim | undefined, after: VipClaim): VipClaim {
    if (before === undefined) return after
    const { address: from, claimedAtMs, releasedAtMs } = before
    if (from !== after.address) this.#onMoved({ name, from, to: after.address })
    const isSame = from === after.address && claimedAtMs === after.claimedAtMs
    return isSame && releasedAtMs === undefined ? before : after
  }

  /** Returns this node's address claims for VIPs that no longer have a local backend. */
  #idle(): readonly (readonly [ClaimKey, VipClaim])[] {
    return [...this.#claims].filter(([, { releasedAtMs }]) => releasedAtMs !== undefined)
  }

  #touch(key: ClaimKey): void {
    if (this.#useCounts.has(key) || this.#claims.has(key)) this.#touched.add(key)
  }

  #apply(changes: readonly ClaimChange[]): void {
    for (const [key, claim] of changes) {
      if (claim === undefined) this.#claims.delete(key)
      else this.#claims.set(key, claim)
    }
    const node = this.#self
    this.#allocator.claim(changes.map(([key, claim]) => ({ ...splitClaimKey(key), node, claim })))
  }
}

function splitClaimKey(key: ClaimKey): VipClaimKey {
  return { family: key.startsWith('4') ? 4 : 6, name: key.slice(2) }
}

function toRecordChange([key, claim]: ClaimChange): readonly [
  LocalRecordId,
  LocalRecord | undefined,
] {
  const id = localIdOf({ kind: RECORD_KINDS.addressClaim, key })
  return [id, claim && encodeVipClaim(key, claim)]
}

const savedClaimSchema = v.object({
  address: parsedString(parseIp),
  claimedAtMs: countSchema,
  releasedAtMs: v.exactOptional(countSchema),
})

const fileSchema = v.array(
  v.pipe(
    v.tuple([v.string(), savedClaimSchema]),
    v.check(([key, { address }]) => familyOf(address) === parseClaimKey(key)?.family),
  ),
)

/** Holds pairs such as `["4/web.marathon", {"address": "11.0.0.37", "claimedAtMs": 1700000000000}]`. */
export type ClaimFile = StateFile<readonly (readonly [string, VipClaim])[]>

export function openClaimFile(ctx: StateContext): ClaimFile {
  return openStateFile(ctx, 'address-claims.json', fileSchema)
}
