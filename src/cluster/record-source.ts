import type { Table } from '../base/table.ts'
import type { LocalRecord, LocalRecordId } from '../model/record.ts'

/** The records that a component publishes to all nodes. Each component lists its own as `records`. */
export interface RecordSource {
  /** The record kinds (`RECORD_KINDS`) that this source publishes. No other source may use them. */
  readonly kinds: readonly number[]
  readonly records: Table<LocalRecordId, LocalRecord>
}
