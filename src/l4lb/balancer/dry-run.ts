/**
 * Computes the operations that the reconciler would apply, for `navstar host plan`. The dataplane is
 * opened read-only, so a dry run is safe next to a running daemon.
 */
import type { NavstarError } from '../../base/errors.ts'
import { kernelHasIpv6 } from '../../kernel/procfs.ts'
import type { BackendRecord } from '../../model/backend.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import type { DataplaneKind } from '../dataplane/dataplane.ts'
import { diffServices, formatOperation, formatService } from '../dataplane/diff.ts'
import { type OpenOptions, openReadOnly } from '../dataplane/open.ts'
import type { AddressPolicy } from '../vips/address-policy.ts'
import { cidrToVipRange } from '../vips/address-space.ts'
import { VipAllocator } from '../vips/allocator.ts'
import { DesiredState } from './desired-state.ts'

/**
 * The output of `navstar host plan`: the desired load-balanced services, and the kernel changes that
 * would be needed to program them. Each is one line of text.
 */
export interface DryRunResult {
  readonly desired: readonly string[]
  readonly operations: readonly string[]
}

/**
 * Builds load-balanced services from a list of backends, and returns the operations needed to
 * program them into the kernel. Nothing is applied.
 */
export async function dryRunBackends(
  kind: DataplaneKind,
  inputs: OpenOptions & {
    readonly records: Iterable<BackendRecord>
    readonly rules: AddressPolicy
  },
): Promise<DryRunResult & { readonly problems: readonly NavstarError[] }> {
  const { options, nodeIp, records, rules } = inputs
  const desired = new DesiredState(new VipAllocator(options.ranges.map(cidrToVipRange)), rules)
  const changes = desired.update(
    [...records].map((record) => [record, true]),
    { nodeIp: nodeIp(), hasIpv6: kernelHasIpv6() },
  )
  const services = new Map<ServiceKey, Service>()
  for (const [key, service] of changes) if (service !== undefined) services.set(key, service)
  const plan = await dryRunServices(kind, { options, nodeIp, services })
  return { ...plan, problems: desired.problems }
}

/**
 * Returns the operations that would bring the kernel in line with the given load-balanced services,
 * without applying them.
 */
export async function dryRunServices(
  kind: DataplaneKind,
  inputs: OpenOptions & { readonly services: ReadonlyMap<ServiceKey, Service> },
): Promise<DryRunResult> {
  const { services } = inputs
  const dataplane = await openReadOnly(kind, inputs)
  try {
    const defects = await dataplane.observe()
    const operations = diffServices({
      desired: services,
      programmed: dataplane.programmed,
      defects,
      mayPrune: true,
    })
    return {
      desired: [...services].map(([key, service]) => `${key}: ${formatService(service)}`),
      operations: operations.map(formatOperation),
    }
  } finally {
    await dataplane.close()
  }
}
