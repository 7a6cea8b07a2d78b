/**
 * Probes, chooses and opens dataplanes. This is where the three implementations are connected to
 * the real kernel. Support is detected by trying each mechanism, not from the kernel version.
 */
import { mkdir } from 'node:fs/promises'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { type Log, silentLog } from '../../base/log.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { findBpfMount, findCgroupRoot } from '../../kernel/procfs.ts'
import { readForwarding } from '../../kernel/sysctls.ts'
import { type Ip, isIpv4 } from '../../model/ip.ts'
import { isDcosNetExpected, isPassivePhase } from '../../model/migration.ts'
import type { Service } from '../../model/vip.ts'
import type { L4lbOptions } from '../config.ts'
import { AcceleratedDataplane, type AcceleratedHostApi } from './accelerated.ts'
import { backendFilter, countFlows, trackSockets } from './conntrack.ts'
import type { Dataplane, DataplaneKind, DrainingDataplane, ServiceBackend } from './dataplane.ts'
import { EbpfDataplane } from './ebpf/ebpf.ts'
import { type EbpfLoadOptions, loadEbpf, openEbpfReadOnly, probeEbpf } from './ebpf/loader.ts'
import { countSocketHookConnections, DrainingEbpf } from './ebpf/retire.ts'
import { countConnectionsPerBackend } from './ipvs/connections.ts'
import { listOwnIpvsServices } from './ipvs/entries.ts'
import { IpvsDataplane } from './ipvs/ipvs.ts'
import { probeIpvs } from './ipvs/probe.ts'
import { DrainingIpvs } from './ipvs/retire.ts'
import { NftablesDataplane, type NftOptions } from './nftables/nftables.ts'
import { probeNftables } from './nftables/probe.ts'
import { DrainingNftables } from './nftables/retire.ts'
import { NFT_TABLE_NAME } from './nftables/ruleset.ts'
import { StandbyDataplane } from './standby.ts'

/** The configuration and collaborators for opening a dataplane. */
export interface OpenOptions {
  readonly options: L4lbOptions
  readonly nodeIp: () => Ip | undefined
  readonly log?: Log
}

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
    const namespace = await openNamespace(undefined, undefined, { hasConntrackThread: true })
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
    // The read fails on a kernel without nf_tables.
    hasTable: () => namespace.nftables.table(NFT_TABLE_NAME).then(Boolean, () => false),
    openTable: async () => {
      if (!(await host.hasTable())) await probeNftables(path)
      const own = await openNamespace(path, undefined, { hasConntrackThread: true })
      return {
        dataplane: new NftablesDataplane(own, options),
        sweep: (services) => new DrainingNftables(own, () => services).sweep(),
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
  const namespace = await openNamespace(path)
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

/**
 * The options for draining and removing the previous kernel load balancer after a switch, for
 * example from eBPF to nftables.
 */
export interface DrainingOptions {
  readonly options: L4lbOptions
  /**
   * Called when another dataplane replaces eBPF, just before the eBPF programs stop balancing new
   * connections.
   */
  readonly beforeDetaching: () => Promise<unknown>
  /**
   * Returns the services that the load balancer currently serves. The old dataplane's kernel state
   * is kept while it still carries a connection to one of these services.
   */
  readonly services: () => Iterable<Service>
}

/** Opens a dataplane that is no longer the active one, to drain and remove its kernel state. */
export async function openDraining(
  kind: DataplaneKind,
  { options, beforeDetaching, services }: DrainingOptions,
): Promise<DrainingDataplane> {
  if (kind === 'nftables') return new DrainingNftables(await openNamespace(), services)
  if (kind === 'ipvs') return new DrainingIpvs(await openNamespace())
  const paths = { cgroup: await resolveCgroup(options), pinDirectory: options.pinDirectory }
  return new DrainingEbpf(paths, { beforeDetaching, services })
}

/**
 * Counts the open TCP connections to each backend while several dataplanes have kernel state.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function countConnections(
  kinds: readonly DataplaneKind[],
  backends: readonly ServiceBackend[],
  { pinDirectory }: L4lbOptions,
): Promise<readonly number[]> {
  const hooks = kinds.includes('ebpf')
    ? await countSocketHookConnections(pinDirectory, backends)
    : []
  const namespace = await openNamespace()
  try {
    const entries = await namespace.conntrack.entries(backends.map(backendFilter))
    const nat = countFlows(
      backends,
      entries.filter(({ isOver }) => !isOver),
    )
    const services = kinds.includes('ipvs') ? await listOwnIpvsServices(namespace.ipvs) : []
    const ipvs = countConnectionsPerBackend(backends, services)
    // Conntrack also lists the connections of IPVS, so these two counts must not be added.
    return nat.map((count, index) => (hooks[index] ?? 0) + Math.max(count, ipvs[index] ?? 0))
  } finally {
    namespace.close()
  }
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

/**
 * The dataplanes in order of preference. eBPF is first because it has the lowest cost. IPVS is
 * last, so `auto` selects it only if no other dataplane works.
 */
export const DATAPLANE_ORDER: readonly DataplaneKind[] = ['ebpf', 'nftables', 'ipvs']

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

/** The dataplane that the operator requested, in the configuration or with a runtime switch. */
export interface DataplaneOverride {
  /**
   * The configured dataplane. `auto` selects the one last chosen with `navstar host dataplane switch`,
   * or else the first usable one.
   */
  readonly configured: 'auto' | DataplaneKind
  /** The dataplane that the operator last chose with `navstar host dataplane switch`, if any. */
  readonly switched?: DataplaneKind | undefined
}

/** The chosen dataplane and the reason for the choice. */
export interface DataplaneChoice extends HostSupport {
  /** Why this dataplane was chosen, such as `first usable dataplane`. */
  readonly selectionReason: string
  /**
   * Set if the operator selected a different dataplane with `navstar host dataplane switch`. It explains
   * why that selection was not followed.
   */
  readonly note?: string
}

/**
 * Chooses the configured dataplane. With `auto`, chooses the one saved by
 * `navstar host dataplane switch` if it is usable, and otherwise the first usable dataplane.
 *
 * @throws NavstarError `DATAPLANE_UNAVAILABLE`, with the reason why each candidate is unusable
 */
export function chooseDataplane(
  probes: readonly HostSupport[],
  { configured, switched }: DataplaneOverride,
): DataplaneChoice {
  const usable = probes.filter(({ isUsable }) => isUsable)
  const [first] = usable
  const overridden = usable.find(({ kind }) => kind === switched)
  if (configured === 'auto') {
    if (overridden !== undefined)
      return { ...overridden, selectionReason: 'selected by navstar host dataplane switch' }
    if (first === undefined) throw unavailableError(probes, configured)
    const selectionReason = 'first usable dataplane'
    const unusable = probes.find(({ kind }) => kind === switched)
    if (unusable === undefined) return { ...first, selectionReason }
    const note = `${unusable.kind} was selected by navstar host dataplane switch but does not work: ${unusable.reason}`
    return { ...first, selectionReason, note }
  }
  const forced = usable.find(({ kind }) => kind === configured)
  const selectionReason = `--dataplane ${configured} is set`
  if (forced === undefined) {
    const named = probes.filter(({ kind }) => kind === configured)
    throw unavailableError(named, configured)
  }
  if (switched === undefined || switched === configured) return { ...forced, selectionReason }
  const note = `navstar host dataplane switch ${switched} is overridden by --dataplane ${configured}`
  return { ...forced, selectionReason, note }
}

function unavailableError(probes: readonly HostSupport[], wanted: string): NavstarError {
  const cause = probes.map(({ kind, reason }) => `${kind}: ${reason}`).join('; ')
  return new NavstarError('DATAPLANE_UNAVAILABLE', {
    attempt: `choose a dataplane (${wanted})`,
    cause,
  })
}
