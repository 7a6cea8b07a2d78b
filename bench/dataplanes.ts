/** Opens dataplanes as the daemon does, each on its own simulated host. */
import { mkdir } from 'node:fs/promises'
import { openNamespace } from '../src/kernel/namespace.ts'
import type {
  Dataplane,
  DataplaneKind,
  DataplaneOperation,
} from '../src/l4lb/dataplane/dataplane.ts'
import { IpvsDataplane } from '../src/l4lb/dataplane/ipvs/ipvs.ts'
import { NftablesDataplane } from '../src/l4lb/dataplane/nftables/nftables.ts'
import { openAccelerated } from '../src/l4lb/dataplane/open.ts'
import type { Ip } from '../src/model/ip.ts'
import { type Service, serviceKeyOf } from '../src/model/vip.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'
import { VIP_RANGE } from './synthetic.ts'

/** The dataplanes that are measured on every kernel. `ipvs.ts` measures IPVS. */
export const DATAPLANES: readonly DataplaneKind[] = ['ebpf', 'nftables']

export type DataplaneSandbox = Pick<HostSandbox, 'namespacePath' | 'cgroup' | 'pinDirectory'>

/** Opens a dataplane for the host's cgroup or network namespace. */
export async function openHostDataplane(
  kind: DataplaneKind,
  { namespacePath, cgroup, pinDirectory }: DataplaneSandbox,
  nodeIp?: Ip,
): Promise<Dataplane> {
  const ranges = [VIP_RANGE]
  const open = () => openNamespace(namespacePath, undefined, { hasConntrackThread: true })
  if (kind === 'nftables') {
    return new NftablesDataplane(await open(), { ranges, nodeIp: () => nodeIp })
  }
  if (kind === 'ipvs') {
    return new IpvsDataplane(await open(), { ranges, nodeIp: () => nodeIp })
  }
  await mkdir(pinDirectory, { recursive: true, mode: 0o700 })
  const hooks = { cgroup, pinDirectory, namespace: namespacePath }
  return openAccelerated(hooks, { ranges, nodeIp: () => nodeIp })
}

/** Repairs the dataplane's base objects and programs the services. */
export async function fill(dataplane: Dataplane, services: Iterable<Service>): Promise<void> {
  const defects = await dataplane.observe()
  const puts = [...services].map((service): DataplaneOperation => {
    return { kind: 'put', key: serviceKeyOf(service), service }
  })
  const repair: DataplaneOperation = { kind: 'repair', defects }
  const outcomes = await dataplane.apply([repair, ...puts])
  const failed = outcomes.find(({ error }) => error !== undefined)
  if (failed?.error !== undefined) throw failed.error
}
