/**
 * The dataplane of a host on which dcos-net serves the VIPs. It keeps the services in memory and
 * programs none, so the rest of the daemon runs unchanged and can be compared with dcos-net.
 */
import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import type { Table, TableSnapshot } from '../../base/table.ts'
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
import { removeIdleTable, retireTable } from './nftables/retire.ts'
import { NFT_TABLE_NAME } from './nftables/ruleset.ts'

const DRAIN_INTERVAL_MS = 60_000

export class StandbyDataplane implements Dataplane {
  /** The dataplane that will serve in the next phase. */
  readonly kind: DataplaneKind
  readonly #udpTermination = new Wakeup()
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

  async terminateConnections(backends: readonly ServiceBackend[]): Promise<void> {
    if (backends.some(({ key }) => key.startsWith('udp'))) this.#udpTermination.wake()
  }

  async terminateStaleFlows(services: readonly Service[]): Promise<void> {
    if (services.some(({ protocol }) => protocol === 'udp')) this.#udpTermination.wake()
  }

  /**
   * After `navstar migrate undo`, leaves new connections to dcos-net before it resolves. The nftables
   * table is removed in the background, once its last connection has ended.
   */
  async drainTable(
    { clock, health, scope }: DaemonContext,
    services: Table<ServiceKey, Service>,
  ): Promise<void> {
    const drain = () =>
      health.attempt('DATAPLANE_CLEANUP_FAILED', () => drainOnce(services.snapshot), 'nftables')
    if (await drain()) return
    scope.run(async (signal) => {
      do await this.#udpTermination.wait({ signal, limit: { clock, timeoutMs: DRAIN_INTERVAL_MS } })
      while (!(await drain()))
    })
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

/** Returns true if nothing is left. dcos-net does not end the table's UDP flows to removed backends. */
async function drainOnce({
  rows,
  isComplete,
}: TableSnapshot<ServiceKey, Service>): Promise<boolean> {
  const kernel = await openNamespace()
  try {
    if ((await kernel.nftables.table(NFT_TABLE_NAME)) !== undefined) {
      await retireTable(kernel)
      if (!isComplete) return false
      const udpServices = [...rows.values()].filter(({ protocol }) => protocol === 'udp')
      await deleteStaleFlows(kernel.conntrack, udpServices)
    }
    return await removeIdleTable(kernel, rows.values())
  } finally {
    kernel.close()
  }
}
