/** Opens planes on the real kernel, and tries them. */
import { mkdir } from 'node:fs/promises'
import { NavstarError } from '../../base/error.ts'
import type { Log } from '../../base/log.ts'
import { findBpfMount, findCgroupRoot } from '../../kernel/mounts.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import type { Service } from '../../model/vip.ts'
import type { L4lbOptions } from '../config.ts'
import type { Plane, PlaneKind } from '../plane.ts'
import { openEbpfKernel, openPinnedEbpfKernel, tryEbpf } from './ebpf/kernel.ts'
import { EbpfPlane } from './ebpf/plane.ts'
import { EbpfRemains } from './ebpf/remains.ts'
import { IpvsPlane } from './ipvs/plane.ts'
import { IpvsRemains } from './ipvs/remains.ts'
import { tryIpvs } from './ipvs/trial.ts'
import { NftablesPlane } from './nftables/plane.ts'
import { NftablesRemains } from './nftables/remains.ts'
import { tryNftables } from './nftables/trial.ts'
import { type PlaneProbe, probeEach } from './probe.ts'
import type { Remains } from './remains.ts'

/** What opening a plane takes. */
export interface OpenPlaneOptions {
  readonly options: L4lbOptions
  readonly nodeIp: () => Ip | undefined
  readonly log?: Log
}

/** Tries all planes. */
export async function probePlanes(options: L4lbOptions): Promise<PlaneProbe[]> {
  return probeEach({
    ebpf: async () => tryEbpf(await cgroupOf(options)),
    nftables: () => tryNftables(),
    ipvs: () => tryIpvs(),
  })
}

/**
 * Opens a plane in the process' own network namespace.
 *
 * @throws NavstarError `BPF_LOAD_FAILED`, `PLANE_UNAVAILABLE`
 */
export async function openPlane(
  kind: PlaneKind,
  { options, nodeIp, log }: OpenPlaneOptions,
): Promise<Plane> {
  const { ranges } = options
  if (kind !== 'ebpf') {
    const parts = { ranges, nodeIp, ...(log && { log: log.child(kind) }) }
    const namespace = await openNamespace(undefined, undefined, { walksConntrack: true })
    return kind === 'ipvs' ? new IpvsPlane(namespace, parts) : new NftablesPlane(namespace, parts)
  }
  const cgroup = await cgroupOf(options)
  await preparePinDirectory(options.pinDirectory)
  return new EbpfPlane(await openEbpfKernel({ cgroup, pinDirectory: options.pinDirectory }), {
    ranges,
    ...(log && { log: log.child('ebpf') }),
  })
}

/**
 * Opens a plane in the network namespace of a container, whose own address its packets to VIPs have.
 *
 * @throws NavstarError `PLANE_UNAVAILABLE` while the container has none
 */
export async function openPlaneIn(
  path: string,
  kind: Exclude<PlaneKind, 'ebpf'>,
  { ranges, log }: Pick<L4lbOptions, 'ranges'> & { readonly log: Log },
): Promise<Plane> {
  const namespace = await openNamespace(path)
  try {
    const addresses = await namespace.routes.addresses()
    const own = addresses.filter(({ scope }) => scope === SCOPE_UNIVERSE)
    const address = (own.find((each) => isIpv4(each.address)) ?? own[0])?.address
    if (address === undefined) {
      const attempt = `serve VIPs in the network namespace ${path}`
      throw new NavstarError('PLANE_UNAVAILABLE', { attempt, cause: 'it has no address' })
    }
    const options = { ranges, nodeIp: () => address, log: log.child(kind) }
    return kind === 'ipvs'
      ? new IpvsPlane(namespace, options)
      : new NftablesPlane(namespace, options)
  } catch (error) {
    namespace.close()
    throw error
  }
}

/** Of addresses that others can reach. **Source:** `include/uapi/linux/rtnetlink.h` */
const SCOPE_UNIVERSE = 0

/** Opens a plane that can only observe: what an earlier daemon left is read, nothing is made. */
export async function openPlaneReadOnly(
  kind: PlaneKind,
  { options, nodeIp }: OpenPlaneOptions,
): Promise<Plane> {
  const { ranges, pinDirectory } = options
  if (kind === 'nftables') return new NftablesPlane(await openNamespace(), { ranges, nodeIp })
  if (kind === 'ipvs') return new IpvsPlane(await openNamespace(), { ranges, nodeIp })
  const cgroup = await cgroupOf(options)
  return new EbpfPlane(await openPinnedEbpfKernel({ cgroup, pinDirectory }), { ranges })
}

/** What taking a plane away takes. */
export interface OpenRemainsOptions {
  readonly options: L4lbOptions
  /** Runs before `ebpf` ceases to take connections. */
  readonly beforeDetaching: () => Promise<unknown>
  /** What is served: what open connections to it need stays. */
  readonly services: () => Iterable<Service>
}

/** Opens what a plane that does not serve has left, or may have. */
export async function openRemains(
  kind: PlaneKind,
  { options, beforeDetaching, services }: OpenRemainsOptions,
): Promise<Remains> {
  if (kind === 'nftables') return new NftablesRemains(await openNamespace(), services)
  if (kind === 'ipvs') return new IpvsRemains(await openNamespace())
  const places = { cgroup: await cgroupOf(options), pinDirectory: options.pinDirectory }
  return new EbpfRemains(places, { beforeDetaching, services }, await openNamespace())
}

async function cgroupOf({ cgroup }: L4lbOptions): Promise<string> {
  const root = cgroup ?? (await findCgroupRoot())
  if (root !== undefined) return root
  throw new NavstarError('PLANE_UNAVAILABLE', {
    attempt: 'find the cgroup2 hierarchy',
    hint: 'Mount it: mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified',
  })
}

async function preparePinDirectory(path: string): Promise<void> {
  const mount = await findBpfMount()
  if (mount === undefined || !path.startsWith(`${mount}/`)) {
    throw new NavstarError('PLANE_UNAVAILABLE', {
      attempt: `pin below ${path}`,
      cause: mount === undefined ? 'no BPF file system is mounted' : `${mount} is another place`,
      hint: 'Mount one: mount -t bpf bpf /sys/fs/bpf',
    })
  }
  await mkdir(path, { recursive: true, mode: 0o700 })
}
