/**
 * The dataplane of a host on which dcos-net serves the VIPs. It keeps the services in memory and never
 * writes to the kernel, so the rest of the daemon runs unchanged and can be compared with dcos-net.
 */
import type { TableSnapshot } from '../../base/table.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import { backendFilter, countFlows, deleteStaleFlows } from './conntrack.ts'
import type {
  ApplyOutcome,
  Dataplane,
  DataplaneKind,
  DataplaneOperation,
  ObservedServices,
  ServiceBackend,
  ServiceStats,
} from './dataplane.ts'

export class StandbyDataplane implements Dataplane {
  /** The dataplane that will serve in the next phase. */
  readonly kind: DataplaneKind
  readonly isAuditRare = true
  readonly #services = new Map<ServiceKey, Service>()
  readonly programmed: ObservedServices = {
    keys: () => this.#services.keys(),
    objects: () => this.#services.values(),
    has: (key) => this.#services.has(key),
    isUpToDate: (key, service) => this.#services.get(key) === service,
    orphans: () => [],
  }
  readonly unsupported = () => []
  readonly statistics = async (): Promise<ServiceStats> => new Map()
  readonly healthCounters = this.statistics
  readonly rejections = async () => []
  readonly observe = async () => []
  readonly connectedBackends = async () => []
  readonly terminateConnections = async () => undefined
  readonly terminateStaleFlows = async () => undefined
  readonly audit = async () => true
  readonly onChange = () => undefined
  readonly close = async () => undefined

  constructor(kind: DataplaneKind) {
    this.kind = kind
  }

  async apply(operations: readonly DataplaneOperation[]): Promise<ApplyOutcome[]> {
    for (const operation of operations) {
      if (operation.kind === 'put') this.#services.set(operation.key, operation.service)
      if (operation.kind === 'remove') this.#services.delete(operation.key)
    }
    return operations.map((operation) => ({ operation }))
  }

  /** Counts the connections of dcos-net, so that a drain does not look complete. */
  async openConnections(backends: readonly ServiceBackend[]): Promise<readonly number[]> {
    const kernel = await openNamespace()
    const filters = backends.map(backendFilter)
    const entries = await kernel.conntrack.entries(filters).finally(() => kernel.close())
    return countFlows(
      backends,
      entries.filter(({ isOver }) => !isOver),
    )
  }
}

/** Deletes the UDP flows that lead to no current backend, provided that all services are known. */
export async function deleteStaleUdpFlows({
  rows,
  isComplete,
}: TableSnapshot<ServiceKey, Service>): Promise<void> {
  if (!isComplete) return
  const services = [...rows.values()].filter(({ protocol }) => protocol === 'udp')
  const kernel = await openNamespace()
  await deleteStaleFlows(kernel.conntrack, services).finally(() => kernel.close())
}
