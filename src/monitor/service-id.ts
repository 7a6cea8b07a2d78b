/**
 * A service id names a service as an operator would, for example `web.marathon:80` or
 * `10.1.2.3:53/udp`. The IPv4 and IPv6 services of a named VIP share one id.
 */
import type { BackendRecord } from '../model/backend.ts'
import { formatServiceId } from '../model/vip.ts'

/** The special service id under which the traffic total of all services is stored. */
export const TOTAL_ID = ''

/** Returns the id of the service that a backend record belongs to. */
export function serviceIdOfBackend({
  vip,
  vipPort: port,
  protocol,
  address,
}: BackendRecord): string {
  return vip.kind === 'named'
    ? formatServiceId({ name: vip.name, address, port, protocol })
    : formatServiceId({ address: vip.address, port, protocol })
}

/** True if a report is about a VIP name such as `db.marathon`. A service id also has a port. */
export function isNameReport(service: string): boolean {
  return !service.includes(':')
}

/** Sorts service ids by namespace, such as a Compose project, and then by name. Literal VIPs come first. */
export function sortServiceIds(ids: Iterable<string>): string[] {
  const groups = Map.groupBy(ids, (id) => /\.(\d*[a-z][^.:]*):/.exec(id)?.[1] ?? '')
  return [...groups.keys()].sort().flatMap((namespace) => groups.get(namespace)?.sort() ?? [])
}
