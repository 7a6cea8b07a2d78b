/** Tells the engine what this node states. */
import type { Scope } from '../base/scope.ts'
import type { Table } from '../base/table.ts'
import type { OwnRecord, OwnRecordId } from '../model/record.ts'
import type { EngineRunner } from './engine-runner.ts'

/** Where records of some kinds come from. */
export interface RecordSource {
  /** Of `RECORD_KINDS`; no other source has them. */
  readonly kinds: readonly number[]
  readonly records: Table<OwnRecordId, OwnRecord>
}

/** Publishes the records and their changes. A kind without a source is complete: its earlier records go. */
export function followSources(
  sources: readonly RecordSource[],
  runner: EngineRunner,
  scope: Scope,
): void {
  const tell = (changes: Iterable<readonly [OwnRecordId, OwnRecord | undefined]>): void => {
    const open = sources.filter(({ records }) => !records.snapshot.isComplete)
    const openKinds = new Set(open.flatMap(({ kinds }) => kinds))
    runner.handle({ kind: 'publish', changes, isComplete: true, openKinds })
  }
  if (sources.length === 0) return
  tell(sources.flatMap(({ records }) => [...records.snapshot.rows]))
  for (const { records } of sources) {
    const stop = records.onChange(({ snapshot, keys }) =>
      tell([...keys].map((key) => [key, snapshot.rows.get(key)] as const)),
    )
    scope.defer(stop)
  }
}
