/**
 * The reconcile target of the fast path. It loads the programs once the node has a container, attaches
 * them through pinned TCX links, and writes the maps. Between full reads of the maps, it compares only
 * the peers that have changed.
 *
 * Outdated maps could bypass isolation, and the kernel path can take over every flow at any time. Any
 * failure therefore removes the whole fast path until the next attempt.
 */
import { existsSync } from 'node:fs'
import { readdir, rm, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import { type CacheEntry, EntryCache } from '../../base/entry-cache.ts'
import { fallBack, ignoreError, NavstarError } from '../../base/errors.ts'
import type { Reconcilable } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { areBpfLinksAttached, loadBpfObject } from '../../kernel/bpf.ts'
import type { NetNamespace } from '../../kernel/namespace.ts'
import { uint32ToHex } from '../../kernel/nftables-sets.ts'
import { NETFILTER_UNSUPPORTED } from '../../kernel/operation.ts'
import { findUsedParts } from '../../model/cidr.ts'
import { familyOf, type Ip, isIpv4 } from '../../model/ip.ts'
import { allowsFastPath } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import type { OverlayTables } from '../context.ts'
import type { OverlayPeer } from '../peers/peer.ts'
import type { PortBinding } from '../policy/port-security-rules.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'
import {
  type AcceleratedNetworks,
  buildFlowEntry,
  buildLocalEntries,
  buildPeerEntries,
  encodeSettings,
  type FastPathHost,
  findTunnel,
  type Hook,
  isAdoptable,
  isPeerEntry,
  listContainerHooks,
  listTunnelHooks,
  PACKET_COUNTERS,
  selectContainers,
} from './entries.ts'

/** The tables from which the fast path's maps are computed. */
export interface FastPathInputs extends Omit<OverlayTables, 'vteps'> {
  /** The addresses that port security has bound to each bridge port, by the port's name. */
  readonly bindings: Table<string, PortBinding>
}

export type FastPathOperation =
  | { readonly kind: 'put' | 'delete'; readonly row: CacheEntry }
  | { readonly kind: 'settings'; readonly value: string }
  | { readonly kind: 'attach'; readonly hook: Hook }
  | { readonly kind: 'detach'; readonly pin: string }

type EntryOwner =
  | { readonly rows: readonly CacheEntry[] }
  | { readonly peer: OverlayPeer; readonly scope: AcceleratedNetworks }

/** The key and value sizes of the maps that hold entries. */
const ENTRY_BYTES = { endpoints: [24, 24], allowed: [16, 1] } as const
const ENTRY_MAPS = ['endpoints', 'allowed'] as const
const WRITTEN_MAPS = [...ENTRY_MAPS, 'settings'] as const

type FastPathKernel = Pick<
  NetNamespace,
  'routes' | 'linkPrograms' | 'sysctls' | 'conntrack' | 'checksumOffload'
>

const NATIVE_BPF = { loadBpfObject, areBpfLinksAttached }

type BpfObject = Awaited<ReturnType<typeof loadBpfObject>>
type BpfMap = ReturnType<BpfObject['map']>

interface LoadedPrograms {
  readonly object: BpfObject
  readonly maps: Readonly<Record<(typeof WRITTEN_MAPS)[number] | 'counters' | 'tcpFlows', BpfMap>>
  /** The pins of the links that run the programs of this load. */
  readonly currentPins: Set<string>
}

/** Attaching a program waits for an RCU grace period. A policy change waits for at most this many. */
const ATTACHES_PER_ROUND = 8
/** The number of peers whose routes determine the uplinks. Other links use the VXLAN device. */
export const SAMPLED_PEERS = 16
const PORT_RANGE_SYSCTL = 'ipv4/ip_local_port_range'

export class FastPathSync implements Reconcilable<FastPathOperation> {
  /** The number of containers that the fast path serves. */
  containerCount = 0
  readonly #kernel: FastPathKernel
  readonly #bpf: typeof NATIVE_BPF
  readonly #inputs: FastPathInputs
  readonly #directory: string
  readonly #dirtyPeers = new Set<NodeId>()
  #entries = createEntryCache()
  #loaded: LoadedPrograms | undefined
  #host: FastPathHost | undefined
  /** Undefined if the entries of all peers must be computed again. */
  #scope: AcceleratedNetworks | undefined
  #linkPins = new Set<string>()
  #isDumpDue = true
  #isLocalDirty = true
  /** The containers that have entries after the planned operations. */
  #planned: readonly PortBinding[] = []
  /** The containers whose earlier connections have been adopted, by ifindex. */
  #adopted: ReadonlySet<number | undefined> = new Set()
  #generation = 0
  #settings: string | undefined

  constructor(kernel: FastPathKernel, inputs: FastPathInputs, directory: string, bpf = NATIVE_BPF) {
    this.#bpf = bpf
    this.#kernel = kernel
    this.#inputs = inputs
    this.#directory = directory
  }

  /** True if the VXLAN device is down or has a qdisc, so that only local traffic is accelerated. */
  get isLocalOnly(): boolean {
    return this.#host !== undefined && findTunnel(this.#host) === undefined
  }

  markDirty(peers: Iterable<NodeId>): void {
    if (this.#loaded !== undefined) for (const peer of peers) this.#dirtyPeers.add(peer)
  }

  /** Makes the next read include the maps, and the next plan all peers. */
  invalidate(): void {
    this.#isDumpDue = true
  }

  observe(): Promise<void> {
    return this.#removeOnFailure(async () => {
      if (!this.#areMapsPinned()) this.close()
      if (this.#inputs.bindings.snapshot.rows.size === 0 && !existsSync(this.#directory)) return
      const { maps } = this.#loaded ?? (await this.#load())
      this.#host = await this.#readHost()
      const pins = await readdir(this.#directory)
      this.#linkPins = new Set(pins.filter((pin) => pin.startsWith('link-')))
      this.#isLocalDirty = true
      if (this.#isDumpDue) await this.#dump(maps)
    })
  }

  plan(): readonly FastPathOperation[] {
    const { networks, ownSubnets, bindings } = this.#inputs
    const [loaded, host] = [this.#loaded, this.#host]
    const isComplete = [networks, ownSubnets, bindings].every(({ snapshot }) => snapshot.isComplete)
    if (loaded === undefined || host === undefined || !isComplete) return []
    const peers = this.#planPeers()
    if (!this.#isLocalDirty && peers.length === 0) return []
    this.#isLocalDirty = false
    const { rows, hooks, settings } = this.#desiredLocalState(host)
    const changes = [...peers, ...toOperations(this.#entries.change('local', { rows }))]
    const wanted = new Set(hooks.map(pinOf))
    const isNewGeneration = changes.length > 0 || settings !== this.#settings
    return [
      ...changes,
      ...(isNewGeneration ? [{ kind: 'settings', value: settings } as const] : []),
      ...[...this.#linkPins]
        .filter((pin) => !wanted.has(pin))
        .map((pin) => ({ kind: 'detach', pin }) as const),
      ...hooks
        .filter((hook) => !loaded.currentPins.has(pinOf(hook)) || !this.#linkPins.has(pinOf(hook)))
        .slice(0, ATTACHES_PER_ROUND)
        .map((hook) => ({ kind: 'attach', hook }) as const),
    ]
  }

  async apply(operations: readonly FastPathOperation[]): Promise<readonly NavstarError[]> {
    const loaded = this.#loaded
    if (loaded === undefined) return []
    await this.#removeOnFailure(async () => {
      // Deletions come first, because a subnet may move from one peer to another.
      for (const kind of ['delete', 'put'] as const) {
        const rows = operations.flatMap((each) => (each.kind === kind ? [each.row] : []))
        for (const map of ENTRY_MAPS) {
          const own = rows.filter(({ table }) => table === map)
          if (own.length > 0) await writeRows(loaded.maps[map], kind, own)
        }
      }
      for (const operation of operations) await this.#applyOne(operation, loaded)
    })
    return []
  }

  async audit(): Promise<boolean> {
    if (this.#loaded === undefined) return true
    const { maps } = this.#loaded
    const settings = Buffer.from((await maps.settings.dump()).values).toString('hex')
    const areSettingsIntact = settings === uint32ToHex(this.#generation) + this.#settings
    if (!areSettingsIntact || !(await this.#entries.matches(await readEntries(maps))))
      this.invalidate()
    return this.poll()
  }

  async poll(): Promise<boolean> {
    if (this.#loaded === undefined) return true
    const { currentPins } = this.#loaded
    const pins = [...currentPins].map((pin) => join(this.#directory, pin))
    const areAttached = await this.#bpf.areBpfLinksAttached(pins)
    if (!areAttached) currentPins.clear()
    if (!areAttached || !this.#areMapsPinned()) this.#isDumpDue = true
    return !this.#isDumpDue
  }

  /** Returns the number of accelerated packets for each entry of {@link PACKET_COUNTERS}. */
  async countPackets(): Promise<readonly number[]> {
    const dump = await this.#loaded?.maps.counters.dump().catch(ignoreError('BPF_CLOSED'))
    const perCpu = new BigUint64Array(Uint8Array.from(dump?.values ?? []).buffer)
    const cpus = perCpu.length / PACKET_COUNTERS.length
    return PACKET_COUNTERS.map((_, index) =>
      Number(perCpu.subarray(index * cpus, (index + 1) * cpus).reduce((a, b) => a + b, 0n)),
    )
  }

  /** Closes the descriptors. The pinned programs keep forwarding. */
  close(): void {
    for (const map of Object.values(this.#loaded?.maps ?? {})) map.close()
    this.#loaded?.object.close()
    this.#loaded = undefined
    this.containerCount = 0
    this.#adopted = new Set()
  }

  #areMapsPinned(): boolean {
    return WRITTEN_MAPS.every((map) => existsSync(join(this.#directory, map)))
  }

  async #removeOnFailure(work: () => Promise<void>): Promise<void> {
    try {
      await work()
    } catch (cause) {
      this.close()
      await removePins(this.#directory)
      throw new NavstarError('FAST_PATH_FAILED', { attempt: 'program the fast path', cause })
    }
  }

  async #load(): Promise<LoadedPrograms> {
    const pinDirectory = this.#directory
    const object = await this.#bpf.loadBpfObject({ object: 'overlay', pinDirectory, constants: {} })
    const maps = {
      endpoints: object.map('endpoints'),
      allowed: object.map('allowed'),
      settings: object.map('settings'),
      counters: object.map('counters'),
      tcpFlows: object.map('tcp_flows'),
    }
    this.#isDumpDue = true
    this.#loaded = { object, maps, currentPins: new Set() }
    return this.#loaded
  }

  async #dump(maps: LoadedPrograms['maps']): Promise<void> {
    this.#isDumpDue = false
    const rows = await readEntries(maps)
    this.#entries = createEntryCache()
    this.#entries.loadObserved(
      rows.map((row) => (isPeerEntry(row) ? row : { ...row, owner: 'local' })),
    )
    this.#generation = Buffer.from((await maps.settings.dump()).values).readUInt32LE()
    // A new generation follows, because the last daemon may have stopped before it wrote one.
    this.#settings = undefined
    this.#scope = undefined
  }

  async #readHost(): Promise<FastPathHost> {
    const { routes, linkPrograms, sysctls } = this.#kernel
    const nodeIp = this.#inputs.nodeIp()
    const sample: Ip[] = []
    for (const peer of this.#inputs.peers.snapshot.rows.values())
      if (sample.push(peer.nodeIp) >= SAMPLED_PEERS) break
    const [links, qdiscs, addresses, paths, settings, hasOffload] = await Promise.all([
      routes.links(),
      linkPrograms.qdiscs(),
      routes.addresses(),
      routes.paths(sample.filter(isIpv4)),
      sysctls.read([PORT_RANGE_SYSCTL]),
      // The offload is off if the NIC corrupts the checksums of tunnelled packets.
      this.#kernel
        .checksumOffload(VXLAN_DEVICE.name)
        .catch(fallBack(false, 'ENODEV', 'EOPNOTSUPP')),
    ])
    const nodeLink = addresses.find(({ address }) => address === nodeIp)?.linkIndex
    const used = new Set([nodeLink, ...paths.flatMap(({ linkIndexes }) => linkIndexes)])
    const uplinks = links
      .filter(({ index, mac, isLoopback }) => used.has(index) && mac !== undefined && !isLoopback)
      .map(({ index }) => ({
        index,
        hasIngressQdisc: qdiscs.some(
          ([link, kind]) => link === index && (kind === 'ingress' || kind === 'clsact'),
        ),
      }))
    const [encryption] = this.#inputs.encryption?.snapshot.rows.values() ?? []
    const isEncrypted = encryption?.stage === 'enforcing'
    // The programs know one next hop per peer, so all flows would move between the hops together.
    const isMultipath = paths.some(({ linkIndexes }) => linkIndexes.length > 1)
    const isDirect = hasOffload && nodeLink !== undefined && !isMultipath && !isEncrypted
    const [first = 32_768, last = 60_999] =
      settings.get(PORT_RANGE_SYSCTL)?.split(/\s+/).map(Number) ?? []
    return {
      links,
      uplinks,
      isEncrypted,
      shapedLinks: new Set(qdiscs.filter(([, kind]) => kind !== 'noqueue').map(([link]) => link)),
      directNodeIp: isDirect && nodeIp && isIpv4(nodeIp) ? nodeIp : undefined,
      sourcePorts: { first, last },
    }
  }

  #findScope(): AcceleratedNetworks {
    const networks = [...this.#inputs.networks.snapshot.rows.values()].filter(allowsFastPath)
    const inUse = [...(this.#inputs.host?.rangesInUse.snapshot.rows.values() ?? [])]
    const used = networks.flatMap(({ ranges }) =>
      ranges.flatMap(({ cidr }) => findUsedParts(cidr, inUse)),
    )
    return { networks, hostRanges: used.map(({ cidr }) => cidr) }
  }

  #desiredLocalState(host: FastPathHost) {
    const { ownSubnets, bindings } = this.#inputs
    const scope = this.#scope ?? this.#findScope()
    const containers = selectContainers(scope, host, {
      bindings: [...bindings.snapshot.rows.values()],
      ownSubnets: [...ownSubnets.snapshot.rows.values()],
    })
    // A container gets its entries last, so that both directions of a flow take the same path.
    const ready = containers.filter((container) =>
      listContainerHooks(container).every((hook) => this.#linkPins.has(pinOf(hook))),
    )
    this.#planned = ready
    return {
      rows: buildLocalEntries(scope.networks, ready),
      hooks: [...listTunnelHooks(host), ...containers.flatMap(listContainerHooks)],
      settings: encodeSettings(host),
    }
  }

  /** Like the routes, entries from the last daemon are kept until all peers are known. */
  #planPeers(): readonly FastPathOperation[] {
    const { rows, isComplete } = this.#inputs.peers.snapshot
    const mayReplace = isComplete || this.#scope !== undefined
    const nodes = [...(this.#scope === undefined ? rows.keys() : this.#dirtyPeers)]
    const scope = this.#scope ?? this.#findScope()
    const nodeIp = this.#inputs.nodeIp()
    this.#scope = scope
    this.#dirtyPeers.clear()
    const changes = nodes.flatMap((node) => {
      const peer = rows.get(node)
      const isReachable = peer && nodeIp && familyOf(peer.nodeIp) === familyOf(nodeIp)
      const { puts, drops } = this.#entries.change(node, isReachable ? { peer, scope } : undefined)
      return toOperations({ puts: puts.filter(({ before }) => mayReplace || !before), drops })
    })
    const drops = isComplete ? this.#entries.takeOrphans() : []
    return [...changes, ...toOperations({ puts: [], drops })]
  }

  /**
   * Takes over the connections that containers opened before they had programs, as a connection pool
   * does at start-up. Conntrack shows which are free of NAT, and then has to forget them.
   */
  async #adoptConnections({ maps }: LoadedPrograms): Promise<void> {
    const { conntrack } = this.#kernel
    const added = this.#planned.filter(({ index }) => !this.#adopted.has(index))
    this.#adopted = new Set(this.#planned.map(({ index }) => index))
    if (added.length === 0) return
    const scope = this.#scope ?? this.#findScope()
    const served = new Set(this.#planned.flatMap(({ addresses }) => addresses))
    const node = { served, ownSubnets: [...this.#inputs.ownSubnets.snapshot.rows.values()] }
    // Without conntrack, the connections stay on the kernel path.
    const open = await conntrack
      .direct(added.flatMap(({ addresses }) => addresses))
      .catch(fallBack([], ...NETFILTER_UNSUPPORTED))
    const connections = open.filter((each) => isAdoptable(each, scope, node))
    if (connections.length === 0) return
    await writeRows(maps.tcpFlows, 'put', connections.map(buildFlowEntry))
    await conntrack.untrack(connections)
  }

  async #applyOne(operation: FastPathOperation, loaded: LoadedPrograms): Promise<void> {
    if (operation.kind === 'settings') {
      this.#generation = (this.#generation + 1) >>> 0
      const value = uint32ToHex(this.#generation) + operation.value
      await writeRows(loaded.maps.settings, 'put', [{ table: 'settings', key: '00000000', value }])
      this.#settings = operation.value
      this.containerCount = this.#planned.length
      await this.#adoptConnections(loaded)
    } else if (operation.kind === 'detach') {
      await rm(join(this.#directory, operation.pin), { force: true })
      for (const pins of [this.#linkPins, loaded.currentPins]) pins.delete(operation.pin)
    } else if (operation.kind === 'attach') {
      this.#isLocalDirty = true
      const { program, linkIndex, isEgress } = operation.hook
      const programId = await loaded.object.programId(program)
      const pin = join(this.#directory, pinOf(operation.hook))
      if (await this.#kernel.linkPrograms.attach({ programId, linkIndex, isEgress, pin }))
        for (const pins of [this.#linkPins, loaded.currentPins]) pins.add(pinOf(operation.hook))
      else this.#host = await this.#readHost()
    }
  }
}

/** Detaches the programs and frees the maps. The two parent directories go too, if they are empty. */
export async function removePins(directory: string): Promise<void> {
  await rm(directory, { recursive: true, force: true })
  for (const parent of ['..', '../..'])
    await rmdir(join(directory, parent)).catch(ignoreError('ENOENT', 'ENOTEMPTY', 'EBUSY', 'EROFS'))
}

function createEntryCache(): EntryCache<NodeId | 'local', EntryOwner> {
  return new EntryCache((owner) =>
    'rows' in owner ? owner.rows : buildPeerEntries(owner.peer, owner.scope),
  )
}

function pinOf({ program, linkIndex }: Hook): string {
  return `link-${program}-${linkIndex}`
}

function toOperations({
  puts,
  drops,
}: Record<'puts' | 'drops', readonly CacheEntry[]>): readonly FastPathOperation[] {
  return [
    ...drops.map((row) => ({ kind: 'delete', row }) as const),
    ...puts.map((row) => ({ kind: 'put', row }) as const),
  ]
}

async function readEntries(maps: LoadedPrograms['maps']): Promise<readonly CacheEntry[]> {
  return (await Promise.all(ENTRY_MAPS.map((name) => readRows(maps[name], name)))).flat()
}

async function readRows(
  map: BpfMap,
  table: keyof typeof ENTRY_BYTES,
): Promise<readonly CacheEntry[]> {
  const dump = await map.dump()
  const [keys, values] = [Buffer.from(dump.keys), Buffer.from(dump.values)]
  const [keyBytes, valueBytes] = ENTRY_BYTES[table]
  return Array.from({ length: keys.length / keyBytes }, (_, at) => ({
    table,
    key: keys.toString('hex', at * keyBytes, (at + 1) * keyBytes),
    value: values.toString('hex', at * valueBytes, (at + 1) * valueBytes),
  }))
}

const ENOENT = 2

async function writeRows(
  map: BpfMap,
  kind: 'put' | 'delete',
  rows: readonly CacheEntry[],
): Promise<void> {
  const pack = (field: 'key' | 'value') =>
    Buffer.from(rows.map((row) => row[field]).join(''), 'hex')
  const errnos = await (kind === 'put'
    ? map.update(pack('key'), pack('value'))
    : map.delete(pack('key')))
  const errno = errnos.find((each) => each !== 0 && each !== ENOENT)
  if (errno !== undefined)
    throw new Error(`writing map ${rows[0]?.table} failed with errno ${errno}`)
}
