import type { Scope } from '../../base/scope.ts'
import { Table } from '../../base/table.ts'
import { ForeignRecordGuard } from '../../cluster/foreign-records.ts'
import type { Ip } from '../../model/ip.ts'
import {
  GOSSIP_RECORD_KINDS,
  type GossipRecordId,
  type GossipRecordWithOrigin,
} from '../../model/record.ts'
import { decodeDnsGossipPayload } from './codec.ts'

/** Collects the addresses of the Mesos masters that each node publishes, by the id of its record. */
export function watchMasterAddresses(
  scope: Scope,
  records: Table<GossipRecordId, GossipRecordWithOrigin>,
): Table<string, readonly Ip[]> {
  const suffix = `/${GOSSIP_RECORD_KINDS.names}/masters`
  const guard = new ForeignRecordGuard(() => undefined) // The zones report the invalid records.
  const reports = new Table<string, readonly Ip[]>()
  const read = (ids: Iterable<GossipRecordId>): void => {
    for (const id of ids) {
      if (!id.endsWith(suffix)) continue
      const record = records.snapshot.rows.get(id)
      const isDnsRecord = record?.kind === GOSSIP_RECORD_KINDS.names
      const report = guard.decode(id, isDnsRecord ? record : undefined, decodeDnsGossipPayload)
      reports.update([[id, report?.kind === 'masters' ? report.addresses : undefined]])
    }
  }
  read(records.snapshot.rows.keys())
  scope.defer(records.onChange(({ keys }) => read(keys)))
  return reports
}
