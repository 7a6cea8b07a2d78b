/** Finds the tuple that a local socket's connection has between the hosts. */
import { fallBack } from '../base/errors.ts'
import { type ConntrackTuple, formatTuple } from '../kernel/conntrack.ts'
import { openNamespace } from '../kernel/namespace.ts'
import { NETFILTER_UNSUPPORTED } from '../kernel/operation.ts'
import type { OpenConnection } from '../kernel/sockets.ts'
import { isLoopback } from '../model/ip.ts'
import { formatEndpoint } from '../model/vip.ts'

export interface TrackedConnection extends OpenConnection {
  /** The tuple of the peer's packets, before this host's NAT. */
  readonly inbound: ConntrackTuple
}

export function reverseTuple({ source, destination }: ConntrackTuple): ConntrackTuple {
  return { source: destination, destination: source }
}

/**
 * Only conntrack knows the backend behind a VIP of nftables or IPVS, and the client behind a mapped port.
 *
 * @param hostPorts the addresses at which peers reach this host's servers
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function resolveNat(
  connections: readonly OpenConnection[],
  hostPorts: readonly ConntrackTuple['destination'][],
): Promise<readonly TrackedConnection[]> {
  const remote = connections.filter(({ destination }) => !isLoopback(destination.address))
  if (remote.length === 0) return []
  const destinations = [...remote.map(({ destination }) => destination), ...hostPorts]
  const filters = [
    ...new Map(destinations.map((each) => [formatEndpoint(each), each])).values(),
  ].map(
    ({ address, port }) => ({ protocol: 'tcp', originalDestination: { address, port } }) as const,
  )
  const host = await openNamespace()
  const entries = await host.conntrack
    .entries(filters)
    .catch(fallBack([], ...NETFILTER_UNSUPPORTED))
    .finally(() => host.close())
  const opposites = new Map<string, ConntrackTuple>()
  for (const { original, reply } of entries)
    opposites.set(formatTuple(original), reply).set(formatTuple(reply), original)
  return remote.map((each) => ({
    ...each,
    inbound: opposites.get(formatTuple(each)) ?? reverseTuple(each),
  }))
}
