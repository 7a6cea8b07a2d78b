/** The names of containers in the domain of their Compose project, `NAME.PROJECT.<domain>` (ADR 46). */

import { isHostName, toDnsLabel, toDnsName } from '../../model/dns-name.ts'
import { splitVipLabel } from '../../model/vip-label.ts'
import type { TaskPayload } from './codec.ts'
import {
  buildAddressRecords,
  buildCnameRecords,
  DCOS_ZONE,
  type DnsNameClaim,
  VIP_DNS_ZONE,
} from './records.ts'

/**
 * Returns one claim for each name of a container and of its VIPs. The name of a VIP leads to the VIP,
 * and any other to the container. As in Swarm, `tasks.NAME` always lists the containers.
 */
export function buildProjectClaims(
  { compose, namespace, addresses, ports }: TaskPayload,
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
  const shared = (compose.shared?.names ?? []).map((name) => ({
    subject: `shared ${name}.${namespace}`,
    claimant: '',
    records: buildAddressRecords(sharedNameOf(name, namespace), compose.shared?.addresses ?? []),
  }))
  return [...names, ...shared]
}

/** Returns the name that lists a service's addresses on a network that it shares with other projects. */
export function sharedNameOf(name: string, project: string): string {
  return `${name}.${toDnsLabel(project)}.shared.${DCOS_ZONE}`
}

/**
 * Returns a name that leads to this container only, which is that of its id. The container's name is not
 * unique, because Compose numbers the replicas of each host from 1.
 */
export function findReplicaName(
  { compose, namespace }: TaskPayload,
  domain: string,
): string | undefined {
  const id = compose?.names.findLast((name) => /^[\da-f]{12}$/.test(name))
  return id && isHostName(namespace) ? `${id}.${namespace}.${domain}` : undefined
}
