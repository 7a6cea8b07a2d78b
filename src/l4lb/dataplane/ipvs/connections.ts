/**
 * Counts and terminates IPVS connections per backend. IPVS cannot delete individual connections.
 * With `expire_nodest_conn` it expires the connections of a deleted destination, so we delete the
 * destination, and add it again afterwards if the service still has that backend.
 */
import {
  formatIpvsEndpoint,
  type IpvsApi,
  type IpvsOperation,
  type ObservedIpvsService,
} from '../../../kernel/ipvs.ts'
import { assertApplied } from '../../../kernel/operation.ts'
import { formatEndpoint, parseServiceKey, type Service, serviceKeyOf } from '../../../model/vip.ts'
import type { ServiceBackend } from '../dataplane.ts'
import { isAlreadyGone } from './entries.ts'
import { buildVirtualService, findOwnKey, isDestinationDraining } from './service.ts'

/**
 * How long to wait for the kernel to expire the connections of a deleted IPVS destination. The
 * kernel begins this on its next timer tick.
 *
 * **Source:** `net/netfilter/ipvs/ip_vs_ctl.c` (`expire_nodest_conn_handler`, since Linux 5.9)
 */
export const EXPIRY_WAIT_MS = 100

/** Counts the established connections to each backend, including removed backends. */
export function countConnectionsPerBackend(
  serviceBackends: readonly ServiceBackend[],
  observed: readonly ObservedIpvsService[],
): readonly number[] {
  const wanted = new Set(serviceBackends.map(({ key }) => key))
  const counts = new Map<string, number>()
  for (const service of observed) {
    const key = findOwnKey(service)
    if (key === undefined || !wanted.has(key)) continue
    for (const destination of service.destinations) {
      counts.set(`${key} ${formatEndpoint(destination)}`, destination.activeConnections)
    }
  }
  return serviceBackends.map(
    ({ key, backend }) => counts.get(`${key} ${formatEndpoint(backend)}`) ?? 0,
  )
}

/** Returns the operation that deletes a backend's IPVS destination, which ends its connections. */
export function planDestinationDeletion({ key, backend }: ServiceBackend): IpvsOperation {
  return { kind: 'deleteDestination', key: parseServiceKey(key), endpoint: backend }
}

/**
 * IPVS can end a backend's connections only by deleting its destination. This returns the operation
 * that adds the destination back, if the backend still belongs to the service. Apply it only after
 * the kernel has expired the old connections, or they would resume.
 */
export function planReadd(
  { key, backend }: ServiceBackend,
  service: Service | undefined,
): readonly IpvsOperation[] {
  const destination =
    service &&
    buildVirtualService(service).destinations.find(
      ({ address, port }) => address === backend.address && port === backend.port,
    )
  if (destination === undefined) return []
  return [{ kind: 'newDestination', key: parseServiceKey(key), destination }]
}

/**
 * Returns operations that delete the IPVS destinations of backends that the services no longer
 * have.
 */
export function planStaleDeletions(
  services: readonly Service[],
  observed: readonly ObservedIpvsService[],
): readonly IpvsOperation[] {
  const wanted = new Map(services.map((each) => [serviceKeyOf(each), each]))
  return observed.flatMap((service): IpvsOperation[] => {
    const own = findOwnKey(service)
    const backends = own && wanted.get(own)?.backends
    if (backends === undefined) return []
    const known = new Set(backends.map(formatEndpoint))
    const { key, destinations } = service
    const stale = destinations.filter(
      (each) => isDestinationDraining(each) && !known.has(formatIpvsEndpoint(each)),
    )
    return stale.map((endpoint) => ({ kind: 'deleteDestination', key, endpoint }))
  })
}

/**
 * Applies IPVS operations. Deleting an object that is already gone counts as success.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED`
 */
export async function applyDeletions(
  ipvs: Pick<IpvsApi, 'apply'>,
  operations: readonly IpvsOperation[],
): Promise<void> {
  if (operations.length === 0) return
  const results = await ipvs.apply(operations)
  const failures = results.filter((result, index) => {
    const operation = operations[index]
    return operation !== undefined && !isAlreadyGone(operation, result)
  })
  assertApplied('terminate connections to removed backends', failures)
}
