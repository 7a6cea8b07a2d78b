/**
 * Lists the features that each usable dataplane does not support on this host, for display to
 * operators. Support depends on the kernel, so each dataplane is opened read-only and queried with
 * a sample service for every algorithm and option.
 */
import type { Ip } from '../../model/ip.ts'
import type { Port } from '../../model/port.ts'
import {
  ALGORITHMS,
  type Service,
  VIP_OPTION_NAMES,
  type VipOptionName,
  type VipOptions,
} from '../../model/vip.ts'
import type { Dataplane, DataplaneKind } from './dataplane.ts'
import { type HostSupport, type OpenOptions, openReadOnly } from './open.ts'

/**
 * A sample value for each VIP option, used to ask a dataplane whether it supports the option.
 * `drain` is tested with `reset`, because all dataplanes support `graceful`.
 */
const SAMPLES: Required<Omit<VipOptions, 'algorithm'>> = {
  affinitySeconds: 60,
  drain: 'reset',
  locality: 'node',
  slowStartSeconds: 1,
  retrySeconds: 1,
  standby: true,
  publish: '80',
}

/** Each dataplane's limitations other than unsupported VIP options, as shown to operators. */
const OTHER_LIMITATIONS: Readonly<Record<DataplaneKind, readonly string[]>> = {
  ebpf: ['least-conn and p2c-ewma for forwarded clients, which nftables serves'],
  nftables: [],
  ipvs: [],
}

/**
 * Lists the features that a dataplane does not support for TCP services. Each item is text for
 * operators, such as `algorithms rr, maglev`.
 */
function listUnsupportedFeatures(dataplane: Pick<Dataplane, 'kind' | 'unsupported'>): string[] {
  const isMissing = (options: VipOptions) =>
    dataplane.unsupported(buildSampleService(options)).length > 0
  const algorithms = ALGORITHMS.filter((algorithm) => isMissing({ algorithm }))
  const options = VIP_OPTION_NAMES.filter(
    (name): name is Exclude<VipOptionName, 'algorithm'> => name !== 'algorithm',
  ).filter((name) => isMissing({ [name]: SAMPLES[name] }))
  return [
    ...(algorithms.length > 0 ? [`algorithms ${algorithms.join(', ')}`] : []),
    ...(options.length > 0 ? [`options ${options.join(', ')}`] : []),
    ...OTHER_LIMITATIONS[dataplane.kind],
  ]
}

function buildSampleService(options: VipOptions): Service {
  return { protocol: 'tcp', address: '11.0.0.1' as Ip, port: 80 as Port, backends: [], options }
}

/**
 * Whether a dataplane (eBPF, nftables or IPVS) works on this host, and the features that it lacks.
 */
export interface DataplaneFeatures extends HostSupport {
  /** The features that the dataplane does not support, such as `algorithms rr, maglev`. */
  readonly unsupported: readonly string[]
}

/**
 * Takes the results of testing the dataplanes on this host, and adds to each result the features
 * that the dataplane does not support. It changes nothing in the kernel.
 */
export function describeDataplanes(
  probes: readonly HostSupport[],
  options: OpenOptions,
): Promise<readonly DataplaneFeatures[]> {
  return Promise.all(
    probes.map(async (probe) => {
      if (!probe.isUsable) return { ...probe, unsupported: [] }
      const dataplane = await openReadOnly(probe.kind, options)
      try {
        return { ...probe, unsupported: listUnsupportedFeatures(dataplane) }
      } finally {
        await dataplane.close()
      }
    }),
  )
}
