/**
 * Computes the operations that bring a dataplane from its programmed state to the desired services,
 * and formats them for `navstar host plan` and the log. This file performs no I/O.
 */
import { type Backend, formatEndpoint, type Service, type ServiceKey } from '../../model/vip.ts'
import type { DataplaneOperation, ObservedServices } from './dataplane.ts'

interface DiffInput {
  readonly desired: { get(key: ServiceKey): Service | undefined; keys(): Iterable<ServiceKey> }
  readonly programmed: ObservedServices
  /** Descriptions of missing or altered programs, chains or routes, which need a repair. */
  readonly defects: readonly string[]
  /** Limits the diff to these changed services. If absent, all services are compared. */
  readonly keys?: Iterable<ServiceKey> | undefined
  /** Whether services may be removed. False until the list of desired services is fully loaded. */
  readonly mayPrune: boolean
  /**
   * The services that were explicitly removed while the list of desired services was still loading.
   * They may be deleted from the kernel even if `mayPrune` is false.
   */
  readonly withdrawn?: ReadonlySet<ServiceKey>
}

/**
 * Compares the desired services with the kernel's, and returns the operations in execution order:
 * repair the infrastructure, write new or changed services, remove unwanted services, and delete
 * orphaned kernel entries.
 */
export function diffServices({
  desired,
  programmed: held,
  defects,
  keys,
  mayPrune,
  withdrawn,
}: DiffInput): DataplaneOperation[] {
  const puts: Extract<DataplaneOperation, { kind: 'put' }>[] = []
  const removals: DataplaneOperation[] = []
  // A service that the caller listed as changed (in `keys`) always gets a write operation, without
  // a comparison here. The dataplane compares it later, in small batches that do not block the
  // event loop.
  const isPresent = (key: ServiceKey, service: Service) =>
    keys === undefined && held.has(key) && held.isUpToDate(key, service)
  for (const key of new Set(keys ?? [...desired.keys(), ...held.keys()])) {
    const service = desired.get(key)
    if (service === undefined) {
      if ((mayPrune || withdrawn?.has(key)) && held.has(key)) removals.push({ kind: 'remove', key })
    } else if (!isPresent(key, service)) puts.push({ kind: 'put', key, service })
  }
  const isFullDiff = mayPrune && keys === undefined
  const entries = isFullDiff ? held.orphans(puts.map(({ service }) => service)).length : 0
  return [
    ...(defects.length > 0 ? [{ kind: 'repair', defects } as const] : []),
    ...puts,
    ...removals,
    ...(entries > 0 ? [{ kind: 'sweep', entries } as const] : []),
  ]
}

/** Formats an operation as one line for `navstar host plan` and the log. */
export function formatOperation(operation: DataplaneOperation): string {
  switch (operation.kind) {
    case 'repair':
      return `repair ${operation.defects.join('; ')}`
    case 'put': {
      const { key, service } = operation
      const name = service.name === undefined ? '' : ` (${service.name})`
      return `put    ${key}${name}: ${formatService(service)}`
    }
    case 'remove':
      return `remove ${operation.key}`
    case 'sweep':
      return `remove ${operation.entries} orphaned entries`
    default:
      return operation satisfies never
  }
}

/**
 * Formats the backends, sorted by endpoint, followed by the options. For example:
 * `10.0.0.1:80, 10.0.0.2:80 ×3, 10.0.0.3:80 draining; algorithm=rr`.
 */
export function formatService({ backends, options = {} }: Service): string {
  const backendText = backends.map(formatBackend).sort().join(', ') || 'no backends'
  const optionTexts = Object.entries(options).map(([name, value]) => `${name}=${value}`)
  return optionTexts.length === 0 ? backendText : `${backendText}; ${optionTexts.join(', ')}`
}

function formatBackend(backend: Backend): string {
  if (backend.weight === 0) return `${formatEndpoint(backend)} draining`
  return backend.weight === 1
    ? formatEndpoint(backend)
    : `${formatEndpoint(backend)} ×${backend.weight}`
}
