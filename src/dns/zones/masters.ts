import type { Scope } from '../../base/scope.ts'
import { Table } from '../../base/table.ts'
import { RecordGuard } from '../../cluster/foreign-records.ts'
import type { Ip } from '../../model/ip.ts'
import { type ClusterRecord, type GossipRecordId, RECORD_KINDS } from '../../model/record.ts'
import { decodePayload } from './codec.ts'

/** Collects the addresses of the Mesos masters that each node publishes, by the id of its record. */
export function watchMasterAddresses(
  scope: Scope,
  records: Table<GossipRecordId, ClusterRecord>,
): Table<string, readonly Ip[]> {
  const suffix = `/${RECORD_KINDS.names}/masters`
  const guard = new RecordGuard(() => undefined) // The zones report the invalid records.
  const reports = new Table<string, readonly Ip[]>()
  const read = (ids: Iterable<GossipRecordId>): void => {
    for (const id of ids) {
      if (!id.endsWith(suffix)) continue
      const record = records.snapshot.rows.get(id)
      const isDnsRecord = record?.kind === RECORD_KINDS.names
      const report = guard.decode(id, isDnsRecord ? record : undefined, decodePayload)
      reports.update([[id, report?.kind === 'masters' ? report.addresses : undefined]])
    }
  }
  read(records.snapshot.rows.keys())
  scope.defer(records.onChange(({ keys }) => read(keys)))
  return reports
}
