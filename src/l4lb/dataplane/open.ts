/**
 * Probes and opens dataplanes. This is where the three implementations are connected to
 * the real kernel. Support is detected by trying each mechanism, not from the kernel version.
 */
import { mkdir } from 'node:fs/promises'
import { errorMessageOf, fallBack, NavstarError } from '../../base/errors.ts'
import { type Log, silentLog } from '../../base/log.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { NETFILTER_UNSUPPORTED } from '../../kernel/operation.ts'
import { findBpfMount, findCgroupRoot } from '../../kernel/procfs.ts'
import { readForwarding } from '../../kernel/sysctls.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import { isDcosNetExpected, isPassivePhase } from '../../model/migration.ts'
import type { L4lbOptions } from '../config.ts'
import { AcceleratedDataplane, type AcceleratedHostApi } from './accelerated.ts'
import { trackSockets } from './conntrack.ts'
import { DATAPLANE_ORDER, type Dataplane, type DataplaneKind } from './dataplane.ts'
import { EbpfDataplane } from './ebpf/ebpf.ts'
import { type EbpfLoadOptions, loadEbpf, openEbpfReadOnly, probeEbpf } from './ebpf/loader.ts'
import { IpvsDataplane } from './ipvs/ipvs.ts'
import { IPVS_TABLE } from './ipvs/nft-rules.ts'
import { probeIpvs } from './ipvs/probe.ts'
import { NftablesDataplane, type NftOptions } from './nftables/nftables.ts'
import { probeNftables } from './nftables/probe.ts'
import { removeIdleTable } from './nftables/retire.ts'
import { NFT_TABLE_NAME } from './nftables/ruleset.ts'
import { StandbyDataplane } from './standby.ts'

/** The configuration and collaborators for opening a dataplane. */
export interface OpenOptions {
  readonly options: L4lbOptions
  readonly nodeIp: () => Ip | undefined
  readonly log?: Log
}

/** The nftables table whose changes each dataplane watches. */
const TABLE_NAMES = { nftables: NFT_TABLE_NAME, ipvs: IPVS_TABLE } as const

/** Probes every dataplane and returns the results in order of preference. */
export async function probeDataplanes(options: L4lbOptions): Promise<HostSupport[]> {
  return probeEach({
    ebpf: async () => probeEbpf(await resolveCgroup(options)),
    nftables: () => probeNftables(),
    ipvs: () => probeIpvs(),
  })
}

/**
 * Opens a dataplane in the network namespace of this process.
 *
 * @throws NavstarError `BPF_LOAD_FAILED`, `DATAPLANE_UNAVAILABLE`
 */
export async function openDataplane(
  kind: DataplaneKind,
  { options, nodeIp, log }: OpenOptions,
): Promise<Dataplane> {
  if (isPassivePhase(options.migration)) return new StandbyDataplane(kind)
  const [ranges, { rangesInUse }] = [listClaimedRanges(options), options]
  if (kind !== 'ebpf') {
    const namespace = await openNamespace(undefined, TABLE_NAMES[kind], {
      hasConntrackThread: true,
    })
    return kind === 'ipvs'
      ? new IpvsDataplane(namespace, {
          ranges,
          rangesInUse,
          nodeIp,
          isEntryAddress: options.isEntryAddress,
        })
      : new NftablesDataplane(namespace, { ranges, rangesInUse, nodeIp })
  }
  const hooks = await resolveHookOptions(options)
  await preparePinDirectory(options.pinDirectory)
  return openAccelerated(hooks, { ranges, rangesInUse, nodeIp }, { log: log?.child('ebpf') })
}

/**
 * Returns the ranges in which a dataplane refuses unknown addresses. While dcos-net runs, it has none,
 * so that a VIP that only dcos-net knows still reaches IPVS.
 */
function listClaimedRanges({ ranges, migration }: L4lbOptions): L4lbOptions['ranges'] {
  return isDcosNetExpected(migration) ? [] : ranges
}

/**
 * Opens the dataplane `ebpf`, which consists of the socket hooks and the nftables dataplane.
 *
 * @throws NavstarError `BPF_LOAD_FAILED`
 */
export async function openAccelerated(
  hookOptions: EbpfLoadOptions,
  options: NftOptions,
  { log = silentLog, isReadOnly = false }: { log?: Log | undefined; isReadOnly?: boolean } = {},
): Promise<Dataplane> {
  const { namespace: path, isHostOnly = false } = hookOptions
  const kernel = await (isReadOnly ? openEbpfReadOnly : loadEbpf)(hookOptions)
  const namespace = await openNamespace(path)
  const host: AcceleratedHostApi = {
    isForwarding: () => readForwarding(namespace),
    watchForwarding: (listener) => namespace.watchNetconf(listener),
    hasTable: () =>
      namespace.nftables
        .table(NFT_TABLE_NAME)
        .then(Boolean, fallBack(false, ...NETFILTER_UNSUPPORTED)),
    openTable: async () => {
      if (!(await host.hasTable())) await probeNftables(path)
      const own = await openNamespace(path, undefined, { hasConntrackThread: true })
      return {
        dataplane: new NftablesDataplane(own, options),
        sweep: (services) => removeIdleTable(own, services),
      }
    },
    trackOpenConnections: (services) => trackSockets(services, path),
    close: () => namespace.close(),
  }
  const hooks = new EbpfDataplane(kernel, { ...options, log })
  return new AcceleratedDataplane(hooks, host, { isHostOnly, log })
}

async function resolveHookOptions(options: L4lbOptions): Promise<EbpfLoadOptions> {
  const { pinDirectory, bpfNamespaces } = options
  return {
    cgroup: await resolveCgroup(options),
    pinDirectory,
    isHostOnly: bpfNamespaces === 'host',
  }
}

/**
 * Opens a dataplane in a container's network namespace. The container's own address takes the role
 * of the node IP, as the source of packets to VIPs.
 *
 * @throws NavstarError `DATAPLANE_UNAVAILABLE` while the container has no global address
 */
export async function openIsolated(
  path: string,
  kind: Exclude<DataplaneKind, 'ebpf'>,
  { ranges, log }: Pick<L4lbOptions, 'ranges'> & { readonly log: Log },
): Promise<Dataplane> {
  const namespace = await openNamespace(path, TABLE_NAMES[kind])
  try {
    const addresses = await namespace.routes.addresses()
    const own = addresses.filter(({ scope }) => scope === SCOPE_UNIVERSE)
    const address = (own.find((each) => isIpv4(each.address)) ?? own[0])?.address
    if (address === undefined) {
      const attempt = `serve VIPs in the network namespace ${path}`
      throw new NavstarError('DATAPLANE_UNAVAILABLE', {
        attempt,
        cause: 'the namespace has no address',
      })
    }
    const options = { ranges, nodeIp: () => address, log: log.child(kind) }
    return kind === 'ipvs'
      ? new IpvsDataplane(namespace, options)
      : new NftablesDataplane(namespace, options)
  } catch (error) {
    namespace.close()
    throw error
  }
}

/** The scope of global addresses. **Source:** `include/uapi/linux/rtnetlink.h` */
const SCOPE_UNIVERSE = 0

/**
 * Opens an eBPF, nftables or IPVS load balancer read-only, in order to inspect the state that a
 * daemon has programmed. Nothing is created in the kernel.
 */
export async function openReadOnly(
  kind: DataplaneKind,
  { options, nodeIp }: OpenOptions,
): Promise<Dataplane> {
  const settings = {
    ranges: listClaimedRanges(options),
    rangesInUse: options.rangesInUse,
    isEntryAddress: options.isEntryAddress,
    nodeIp,
  }
  if (kind === 'nftables') return new NftablesDataplane(await openNamespace(), settings)
  if (kind === 'ipvs') return new IpvsDataplane(await openNamespace(), settings)
  const hooks = await resolveHookOptions(options)
  return openAccelerated(hooks, settings, { isReadOnly: true })
}

async function resolveCgroup({ cgroup }: L4lbOptions): Promise<string> {
  const root = cgroup ?? (await findCgroupRoot())
  if (root !== undefined) return root
  throw new NavstarError('DATAPLANE_UNAVAILABLE', {
    attempt: 'find the cgroup2 hierarchy',
    hint: 'Mount it: mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified',
  })
}

async function preparePinDirectory(path: string): Promise<void> {
  const mount = await findBpfMount(path)
  if (mount === undefined || !path.startsWith(`${mount}/`)) {
    throw new NavstarError('DATAPLANE_UNAVAILABLE', {
      attempt: `pin below ${path}`,
      cause:
        mount === undefined
          ? 'no BPF file system is mounted'
          : `the BPF file system is mounted at ${mount}`,
      hint: 'Mount one: mount -t bpf bpf /sys/fs/bpf',
    })
  }
  await mkdir(path, { recursive: true, mode: 0o700 })
}

/** Whether a dataplane works on this host. */
export interface HostSupport {
  readonly kind: DataplaneKind
  readonly isUsable: boolean
  /** Why the dataplane is unusable, or how it balances traffic if it is usable. */
  readonly reason: string
}

/**
 * Tests whether a dataplane works on this host. If so, it returns a description of how the
 * dataplane balances traffic. Otherwise it throws an error with the reason.
 */
type Probe = () => Promise<string>

async function probeEach(
  candidates: Readonly<Record<DataplaneKind, Probe>>,
): Promise<HostSupport[]> {
  const probes: HostSupport[] = []
  for (const kind of DATAPLANE_ORDER) {
    try {
      probes.push({ kind, isUsable: true, reason: await candidates[kind]() })
    } catch (error) {
      probes.push({ kind, isUsable: false, reason: errorMessageOf(error) })
    }
  }
  return probes
}
