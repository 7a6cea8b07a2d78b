/** Reconstructs each daemon's member and record tables from the effects of its engine. */
import type { Effect } from '../../src/gossip/engine/effects.ts'
import type { Member, NodeId } from '../../src/model/node.ts'
import type { ClusterRecord, GossipRecordId } from '../../src/model/record.ts'

/** One owner's records in one daemon's table. */
export type RecordView = ReadonlyMap<GossipRecordId, ClusterRecord>

/** The tables of one daemon. */
export class View {
  readonly members: Map<NodeId, Member> = new Map()
  readonly records: Map<NodeId, Map<GossipRecordId, ClusterRecord>> = new Map()

  recordsOf(owner: NodeId): RecordView {
    return this.records.get(owner) ?? NOTHING
  }

  /** Applies the effects and returns the owners whose rows changed. */
  apply(effects: readonly Effect[]): ReadonlySet<NodeId> {
    let touched: Set<NodeId> | undefined
    for (const effect of effects) {
      if (effect.kind !== 'records' && effect.kind !== 'members') continue
      touched ??= new Set()
      if (effect.kind === 'records') this.#applyRecords(effect.changes, touched)
      else this.#applyMembers(effect.changes, touched)
    }
    return touched ?? NOBODY
  }

  #applyMembers(
    changes: readonly (readonly [NodeId, Member | undefined])[],
    touched: Set<NodeId>,
  ): void {
    for (const [node, member] of changes) {
      touched.add(node)
      if (member === undefined) this.members.delete(node)
      else this.members.set(node, member)
    }
  }

  #applyRecords(
    changes: readonly (readonly [GossipRecordId, ClusterRecord | undefined])[],
    touched: Set<NodeId>,
  ): void {
    for (const [id, record] of changes) {
      const owner = id.slice(0, 32) as NodeId
      touched.add(owner)
      const rows = this.records.get(owner) ?? new Map<GossipRecordId, ClusterRecord>()
      this.records.set(owner, rows)
      if (record === undefined) rows.delete(id)
      else rows.set(id, record)
    }
  }
}

const NOTHING: RecordView = new Map()
const NOBODY: ReadonlySet<NodeId> = new Set()

/** Describes the difference between two record sets of one owner, or returns undefined. */
export function differenceOf(shown: RecordView, published: RecordView): string | undefined {
  for (const [id, record] of shown) {
    const own = published.get(id)
    if (own === undefined) return `shows ${id.slice(33)}@${record.version}, which is not in it`
    if (own === record) continue
    const isEqual =
      own.version === record.version &&
      own.schema === record.schema &&
      own.node === record.node &&
      Buffer.compare(own.value, record.value) === 0
    if (!isEqual) return `shows another ${id.slice(33)}@${record.version} (its is @${own.version})`
  }
  for (const id of published.keys()) if (!shown.has(id)) return `lacks ${id.slice(33)}`
  return undefined
}
