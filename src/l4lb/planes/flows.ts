/** Flows through VIPs as conntrack knows them, for planes whose rules translate with the first packet. */
import type { Conntrack, ConntrackEntry, ConntrackFlow } from '../../kernel/conntrack.ts'
import {
  formatEndpoint,
  parseServiceKey,
  type Service,
  serviceKeyOf,
  takesConnections,
} from '../../model/vip.ts'
import type { ServiceMember } from '../plane.ts'

/** What goes through the VIP to this backend. */
export function flowOf({ key, backend }: ServiceMember): ConntrackFlow {
  const { protocol, address, port } = parseServiceKey(key)
  return { protocol, originalDestination: { address, port }, replySource: backend }
}

/** How many of these connections lead to each member. */
export function countsAmong(
  members: readonly ServiceMember[],
  entries: readonly ConntrackEntry[],
): readonly number[] {
  const byMember = Map.groupBy(entries, ({ protocol, original, reply }) => {
    const { address, port } = original.destination
    return `${protocol}/${address}/${port} ${textOf(reply.source)}`
  })
  return members.map(
    ({ key, backend }) => byMember.get(`${key} ${formatEndpoint(backend)}`)?.length ?? 0,
  )
}

/**
 * Ends flows that lead to a backend which their service has not, or that began before it had any, and no others:
 * conntrack keeps one as long as somebody sends. Those of a backend that drains stay. A service that ended is one
 * without backends.
 *
 * @returns how many
 * @throws NavstarError `KERNEL_READ_FAILED`, `KERNEL_OPERATION_FAILED`
 */
export async function endStrayFlows(
  conntrack: Pick<Conntrack, 'entries' | 'delete'>,
  services: readonly Service[],
): Promise<number> {
  if (services.length === 0) return 0
  const byVip = new Map<string, Service>(services.map((each) => [serviceKeyOf(each), each]))
  const flows = services.map(({ protocol, address, port }) => {
    return { protocol, originalDestination: { address, port } }
  })
  const strays = (await conntrack.entries(flows)).filter((entry) => isStray(entry, byVip))
  if (strays.length === 0) return 0
  return conntrack.delete(
    strays.map(({ protocol, original, reply }) => ({
      ...{ protocol, originalDestination: original.destination, replySource: reply.source },
    })),
  )
}

/** One that was never translated has the VIP itself for its other end. Without backends it can stay so. */
function isStray(
  { protocol, original, reply }: ConntrackEntry,
  byVip: ReadonlyMap<string, Service>,
): boolean {
  const { address, port } = original.destination
  const service = byVip.get(`${protocol}/${address}/${port}`)
  const end = textOf(reply.source)
  if (service === undefined) return false
  if (end === textOf(original.destination) && !takesConnections(service)) return false
  return service.backends.every((backend) => formatEndpoint(backend) !== end)
}

function textOf({ address, port }: ConntrackEntry['reply']['source']): string {
  return formatEndpoint({ address, port })
}
