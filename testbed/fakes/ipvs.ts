/**
 * An in-memory IPVS table that returns the same errors as the kernel. The contract suite runs
 * against both this fake and the kernel.
 *
 * Packets are not modelled; tests set the counters with {@link FakeIpvs.count}.
 */
import { NavstarError } from '../../src/base/errors.ts'
import {
  formatIpvsEndpoint,
  type IpvsApi,
  type IpvsEndpoint,
  type IpvsOperation,
  type IpvsService,
  type IpvsServiceKey,
  type IpvsStatistics,
  ipvsServiceKey,
  type ObservedIpvsDestination,
  type ObservedIpvsService,
} from '../../src/kernel/ipvs.ts'
import type { KernelOutcome } from '../../src/kernel/operation.ts'
import { type ErrnoName, toOperationResult } from './errno.ts'
import { validateDestination, validateService } from './ipvs-validation.ts'

interface StoredService {
  readonly service: IpvsService
  readonly destinations: Map<string, ObservedIpvsDestination>
}

const ZERO_COUNTERS = {
  activeConnections: 0,
  inactiveConnections: 0,
  persistentConnections: 0,
  statistics: {
    connections: 0,
    incomingPackets: 0,
    outgoingPackets: 0,
    incomingBytes: 0,
    outgoingBytes: 0,
  },
} as const

/** The kernel stores timeouts as signed 32-bit jiffies. This limit assumes `HZ` = 100. */
const MAX_TIMEOUT_SECONDS = Math.floor(0x7fffffff / 100)

export class FakeIpvs implements IpvsApi {
  readonly #services = new Map<string, StoredService>()
  #tcpTimeoutSeconds = 900

  async version(): Promise<string> {
    return '1.2.1'
  }

  async observe(): Promise<readonly ObservedIpvsService[]> {
    return [...this.#services.values()].map(({ service, destinations }) => ({
      ...service,
      destinations: [...destinations.values()],
    }))
  }

  async apply(operations: readonly IpvsOperation[]): Promise<readonly KernelOutcome[]> {
    return operations.map((operation) => {
      const result = toOperationResult(this.#applyOne(operation))
      return result.applied ? result : { ...result, message: 'refused by the fake' }
    })
  }

  async tcpTimeoutSeconds(): Promise<number> {
    return this.#tcpTimeoutSeconds
  }

  async setTcpTimeout(seconds: number): Promise<void> {
    if (seconds > MAX_TIMEOUT_SECONDS) {
      const attempt = 'set IPVS timeouts'
      throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause: 'EINVAL (22)' })
    }
    this.#tcpTimeoutSeconds = seconds
  }

  /** Sets a destination's connection and traffic counters. */
  count(
    key: IpvsServiceKey,
    endpoint: IpvsEndpoint,
    {
      statistics,
      ...connections
    }: Partial<
      Omit<ObservedIpvsDestination, 'statistics'> & { statistics: Partial<IpvsStatistics> }
    >,
  ): void {
    const destinations = this.#services.get(ipvsServiceKey(key))?.destinations
    const name = formatIpvsEndpoint(endpoint)
    const before = destinations?.get(name)
    if (before === undefined) return
    const counted = { ...before.statistics, ...statistics }
    destinations?.set(name, { ...before, ...connections, statistics: counted })
  }

  #applyOne(operation: IpvsOperation): ErrnoName | undefined {
    const key = ipvsServiceKey('service' in operation ? operation.service.key : operation.key)
    const existing = this.#services.get(key)
    if (operation.kind === 'newService' && existing !== undefined) return 'EEXIST'
    if (operation.kind !== 'newService' && existing === undefined) return 'ESRCH'
    if ('service' in operation) {
      const { service } = operation
      const error = validateService(service)
      if (error !== undefined) return error
      this.#services.set(key, { service, destinations: existing?.destinations ?? new Map() })
      return undefined
    }
    if (existing !== undefined && 'destination' in operation)
      return putDestination(existing, operation)
    if ('endpoint' in operation) {
      const name = formatIpvsEndpoint(operation.endpoint)
      return existing?.destinations.delete(name) ? undefined : 'ENOENT'
    }
    this.#services.delete(key)
    return undefined
  }
}

function putDestination(
  { service, destinations }: StoredService,
  { kind, destination }: Extract<IpvsOperation, { destination: unknown }>,
): ErrnoName | undefined {
  const name = formatIpvsEndpoint(destination)
  const before = destinations.get(name)
  const isKnown = before !== undefined
  const error = validateDestination(service, destination, { kind, isKnown })
  if (error !== undefined) return error
  destinations.set(name, { ...ZERO_COUNTERS, ...before, ...destination })
  return undefined
}
