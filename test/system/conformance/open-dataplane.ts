/** Opens dataplanes on the host of a fixture and reconciles them. */
import { createLog } from '../../../src/base/log.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import type {
  Dataplane,
  DataplaneKind,
  DataplaneOperation,
} from '../../../src/l4lb/dataplane/dataplane.ts'
import { diffServices } from '../../../src/l4lb/dataplane/diff.ts'
import { IpvsDataplane } from '../../../src/l4lb/dataplane/ipvs/ipvs.ts'
import { NftablesDataplane } from '../../../src/l4lb/dataplane/nftables/nftables.ts'
import { openAccelerated } from '../../../src/l4lb/dataplane/open.ts'
import { type Cidr, parseCidr } from '../../../src/model/cidr.ts'
import { type Ip, parseIp } from '../../../src/model/ip.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES, type SandboxPaths } from './network.ts'

/** The ranges of named VIPs. */
export const RANGES: readonly Cidr[] = ['11.0.0.0/8', 'fd01:c::/64'].map((text) =>
  required(parseCidr(text)),
)

export async function openDataplaneAt(
  kind: DataplaneKind,
  places: SandboxPaths,
  { isHostOnly = false }: { readonly isHostOnly?: boolean } = {},
): Promise<Dataplane> {
  const log = createLog('warn')
  const options = { ranges: RANGES, nodeIp: () => ip(ADDRESSES.host[4]), log }
  if (kind === 'nftables') {
    const namespace = await openNamespace(places.hostNamespace)
    return new NftablesDataplane(namespace, options)
  }
  if (kind === 'ipvs') {
    const namespace = await openNamespace(places.hostNamespace)
    return new IpvsDataplane(namespace, options)
  }
  const { inside: cgroup, pinDirectory, hostNamespace: namespace } = places
  return openAccelerated({ cgroup, pinDirectory, namespace, isHostOnly }, options, { log })
}

/** Plans the operations that make the dataplane serve exactly these services. */
export async function planFor(
  dataplane: Dataplane,
  services: Iterable<Service>,
): Promise<DataplaneOperation[]> {
  const desired = new Map([...services].map((service) => [serviceKeyOf(service), service]))
  const defects = await dataplane.observe()
  return diffServices({
    desired,
    programmed: dataplane.programmed,
    defects,
    mayPrune: true,
  })
}

/** Plans and applies the operations. @throws NavstarError of the first operation that failed */
export async function reconcileDataplane(
  dataplane: Dataplane,
  services: Iterable<Service>,
): Promise<void> {
  const outcomes = await dataplane.apply(await planFor(dataplane, services))
  for (const { error } of outcomes) if (error !== undefined) throw error
}

/** Parses an address that is known to be valid. */
export function ip(text: string): Ip {
  return required(parseIp(text))
}

/** Returns the value, or throws if it is undefined. */
export function required<T>(value: T | undefined): T {
  if (value === undefined) throw new Error('the fixture is missing a required value')
  return value
}
