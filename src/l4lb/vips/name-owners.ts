/**
 * Decides which VIP label is served if several map to the same DNS name, such as `/web` and `web`.
 * The senior label wins; `base/name-seniority.ts` describes how claims are dated.
 *
 * Each list of backends carries the time of its label's claim in its header. The time is read from
 * the gossip record only while a name is contested, so it takes no memory per backend.
 */
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import type { Table } from '../../base/table.ts'
import { formatList } from '../../base/text.ts'
import {
  compareClaims,
  type NameClaim,
  type NameClaims,
  type NameSeniority,
  openSeniority,
} from '../../cluster/name-seniority.ts'
import { type BackendRecord, type BackendRecordKey, vipKeyOf } from '../../model/backend.ts'
import { visibilityOf } from '../../model/node.ts'
import { localIdOf, RECORD_KINDS, toRecordId } from '../../model/record.ts'
import type { Vip } from '../../model/vip.ts'
import { decodeLabelSinceMs, parseVipKey } from '../backends/codec.ts'
import type { BackendRegistry, L4lbGossip } from '../backends/registry.ts'

/** Returns a named VIP's claim on its DNS name. A VIP with a fixed address makes none. */
export function toNameClaim(vip: Vip): NameClaim | undefined {
  return vip.kind === 'named' ? { name: vip.name, claimant: claimantOf(vip) } : undefined
}

function claimantOf(vip: Vip): string {
  return vip.kind === 'named' ? `${vip.rawLabel}@${vip.framework}` : vip.address
}

/**
 * Keeps the backends of only the senior label among those that map to the DNS name `name`, and reports
 * the remaining labels as a collision. A label whose backends are all down loses to one that has a
 * running backend.
 */
export function resolveNameCollision(
  name: string,
  records: readonly BackendRecord[],
  {
    isGone,
    owners,
  }: {
    isGone: (record: BackendRecord) => boolean
    owners: Pick<VipNameOwners, 'labelTimesOf'> | undefined
  },
): { readonly accepted: readonly BackendRecord[]; readonly problems: readonly NavstarError[] } {
  const listLabels = (of: readonly BackendRecord[]) => [
    ...new Set([...new Set(of.map(({ vip }) => vip))].map(claimantOf)),
  ]
  if (listLabels(records).length <= 1) return { accepted: records, problems: [] }
  const running = records.filter((record) => !isGone(record))
  const times = owners?.labelTimesOf(name)
  const [owner, ...losers] = listLabels(running.length > 0 ? running : records)
    .map((claimant) => ({ claimant, sinceMs: times?.get(claimant) }))
    .sort(compareClaims)
    .map(({ claimant }) => claimant)
  const accepted = records.filter(({ vip }) => claimantOf(vip) === owner)
  if (losers.length === 0) return { accepted, problems: [] }
  const attempt = `serve ${name} for ${formatList(losers)}`
  const problem = new NavstarError('LABEL_COLLISION', { attempt, cause: `${owner} owns the name` })
  return { accepted, problems: [problem] }
}

/** Restores the times of this node's claims on VIP names, and keeps them saved in `vip-names.json`. */
export function openVipNameSeniority(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'state' | 'stateDirectory'>,
  gossip: Pick<L4lbGossip, 'self' | 'records'>,
): NameSeniority {
  return openSeniority(ctx, 'vip-names.json', {
    gossip,
    kind: RECORD_KINDS.backends,
    claimsIn: (record) => {
      const vip = parseVipKey(record.key)?.vip
      const claim = vip && toNameClaim(vip)
      return claim === undefined ? [] : [{ ...claim, sinceMs: decodeLabelSinceMs(record) }]
    },
  })
}

interface VipNameOwnersDependencies {
  readonly seniority: NameSeniority
  readonly localBackends: Table<BackendRecordKey, BackendRecord>
  readonly registry: Pick<BackendRegistry, 'peerSetsOfName' | 'onPeerNamesChanged'>
  readonly gossip: Pick<L4lbGossip, 'records' | 'members'>
}

/** Combines the claims on VIP names of this node's backends with those that peers publish. */
export class VipNameOwners implements NameClaims {
  readonly #dependencies: VipNameOwnersDependencies
  readonly #unsubscribers: readonly (() => void)[]

  constructor(dependencies: VipNameOwnersDependencies) {
    const { seniority, localBackends, registry, gossip } = dependencies
    this.#dependencies = dependencies
    const claimsOf = (records: Iterable<BackendRecord | undefined>) =>
      [...records]
        .map((record) => record && toNameClaim(record.vip))
        .filter((claim) => claim !== undefined)
    const compareIfComplete = () => {
      if (gossip.records.snapshot.isComplete) seniority.compareWith(this)
    }
    compareIfComplete()
    const { rows, isComplete } = localBackends.snapshot
    seniority.update(claimsOf(rows.values()), [], isComplete)
    this.#unsubscribers = [
      localBackends.onChange(({ snapshot, keys, before }) => {
        const added = claimsOf([...keys].map((key) => snapshot.rows.get(key)))
        seniority.update(added, claimsOf(before.values()), snapshot.isComplete)
      }),
      registry.onPeerNamesChanged((names) => {
        for (const name of names) seniority.review(name)
        compareIfComplete()
      }),
    ]
  }

  /** Returns the earliest time of each label that claims a name, on any node including this one. */
  labelTimesOf(name: string): ReadonlyMap<string, number> {
    return this.#dependencies.seniority.earliestTimesOf(name, this)
  }

  /**
   * Calls `listener` with the names whose claims may have changed. Returns a function that
   * unsubscribes.
   */
  onChange(listener: (names: ReadonlySet<string>) => void): () => void {
    const { seniority, registry } = this.#dependencies
    const stops = [seniority.onChange(listener), registry.onPeerNamesChanged(listener)]
    return () => {
      for (const stop of stops) stop()
    }
  }

  claimantsOf(name: string): readonly string[] {
    return [...new Set(this.#firstBackendsOf(name).map(({ vip }) => vip))].map(claimantOf)
  }

  earliestTimesOf(name: string): ReadonlyMap<string, number> {
    const { rows } = this.#dependencies.gossip.records.snapshot
    const times = new Map<string, number>()
    for (const backend of this.#firstBackendsOf(name)) {
      const id = localIdOf({
        kind: RECORD_KINDS.backends,
        key: vipKeyOf(backend),
      })
      const record = rows.get(toRecordId(backend.node, id))
      if (record === undefined) continue
      const [claimant, sinceMs] = [claimantOf(backend.vip), decodeLabelSinceMs(record)]
      times.set(claimant, Math.min(sinceMs, times.get(claimant) ?? sinceMs))
    }
    return times
  }

  close(): void {
    for (const stop of this.#unsubscribers) stop()
  }

  /** Returns one backend of each list that peers publish for a name, except peers that have left. */
  #firstBackendsOf(name: string) {
    const { registry, gossip } = this.#dependencies
    const { rows } = gossip.members.snapshot
    return registry
      .peerSetsOfName(name)
      .map(([first]) => first)
      .filter(({ node }) => visibilityOf(rows.get(node)) !== 'hidden')
  }
}
