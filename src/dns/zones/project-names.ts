/** The names of containers in the domain of their Compose project, `NAME.PROJECT.<domain>` (ADR 46). */

import { formatList } from '../../base/text.ts'
import { isHostName, toDnsLabel, toDnsName } from '../../model/dns-name.ts'
import { splitVipLabel } from '../../model/vip-label.ts'
import type { TaskPayload } from './codec.ts'
import {
  buildAddressRecords,
  buildCnameRecords,
  type DnsNameClaim,
  VIP_DNS_ZONE,
} from './records.ts'

/**
 * Returns one claim for each name of a container and of its VIPs. The name of a VIP leads to the VIP,
 * and any other to the container. As in Swarm, `tasks.NAME` always lists the containers.
 */
export function buildProjectClaims(
  { compose, namespace, nodeIp, addresses, ports }: TaskPayload,
  domain: string,
): readonly DnsNameClaim[] {
  if (compose === undefined || !isHostName(namespace)) return []
  const vips = ports
    .flatMap(({ vips: labels }) => labels.map(splitVipLabel))
    .filter(({ address, port }) => address === undefined && port !== undefined)
    .map(({ host }) => host.replace(/^\//, '').toLowerCase())
    .filter((name) => isHostName(name) && toDnsName(name) !== '')
  // `/events-db` is the VIP of the service `events_db` too.
  const vipNames = new Set(vips.map(toDnsName))
  const names = [...new Set([...compose.names, ...vips])].map((name) => {
    const full = `${name}.${namespace}.${domain}`
    const vip = `${toDnsName(name)}.${toDnsLabel(namespace)}.${VIP_DNS_ZONE}`
    const own = vipNames.has(toDnsName(name))
      ? buildCnameRecords(full, vip, 0)
      : buildAddressRecords(full, addresses)
    const records = [...own, ...buildAddressRecords(`tasks.${full}`, addresses)]
    return { subject: `project ${name}.${namespace}`, claimant: '', records }
  })
  if (compose.statefulService === undefined) return names
  // This claim has no records. It only makes the arbiter list the hosts of the service.
  const subject = `${STATEFUL_PREFIX}${compose.statefulService}.${namespace}`
  return [...names, { subject, claimant: nodeIp, records: [] }]
}

const STATEFUL_PREFIX = 'stateful '

/** Describes each service that has data of its own on several hosts, among the contested claims. */
export function describeDuplicates(
  conflicts: Iterable<readonly [string, readonly string[]]>,
): readonly string[] {
  return [...conflicts].flatMap(([subject, hosts]) =>
    subject.startsWith(STATEFUL_PREFIX) && hosts.length > 1
      ? `${subject.slice(STATEFUL_PREFIX.length)} has a volume and no VIP, but runs on ${formatList(hosts)}`
      : [],
  )
}
