/**
 * Converts services to BPF map entries, and reads and writes those entries.
 *
 * Three maps describe a service. `vips` has one entry with its settings, `members` has one per
 * backend, and `slots` is the table from which a new connection picks a backend. BPF maps have no
 * transactions, so writes are ordered such that a concurrent connect() always finds a backend. A
 * failed change is rolled back.
 */

import type { CacheEntry, OwnedEntry, TableRowDiff } from '../../../base/entry-cache.ts'
import { writeInBatches } from '../../../base/time-slice.ts'
import type { BpfMap, BpfMapEntries } from '../../../kernel/bpf.ts'
import {
  type Algorithm,
  type Backend,
  compareEndpoints,
  type Service,
  type ServiceKey,
  serviceKeyOf,
  type VipOptions,
} from '../../../model/vip.ts'
import { needsNftables } from '../dataplane.ts'
import {
  binaryStringsToBytes,
  buildMaglev,
  buildSlots,
  splitIntoBinaryStrings,
  toBinaryString,
  uint32ToBinaryString,
} from '../slots.ts'
import {
  decodeEndpoint,
  decodeVipKey,
  encodeEndpoints,
  encodeVipKey,
  encodeVipValue,
  STRUCT_SIZES,
  type VipBpfMapValue,
} from './maps.ts'

/** The BPF maps that hold the services and their per-backend state. */
export interface ServiceBpfMaps {
  readonly vips: BpfMap
  readonly slots: BpfMap
  readonly members: BpfMap
  /** The counters of each backend. The BPF programs write this map. */
  readonly measures: BpfMap
  /** The round-robin position of each VIP. The BPF programs write this map. */
  readonly cursors: BpfMap
}

/** The key and value size of each map, in bytes. */
const BYTES = {
  vips: [STRUCT_SIZES.vipKey, STRUCT_SIZES.vipValue],
  slots: [STRUCT_SIZES.slotKey, STRUCT_SIZES.endpoint],
  members: [STRUCT_SIZES.memberKey, STRUCT_SIZES.memberValue],
} as const

type Table = keyof typeof BYTES

/**
 * The order in which the BPF maps are written: backends (`members`), backend selection tables
 * (`slots`), then VIPs. A BPF program thus never finds a VIP whose backends are still missing.
 * Deletions use the reverse order.
 */
const WRITE_ORDER: readonly Table[] = ['members', 'slots', 'vips']

/**
 * When a backend is deleted from the BPF map `members`, its counters must be deleted from the map
 * `measures`. When a VIP is deleted from `vips`, its round-robin position must be deleted from
 * `cursors`.
 */
const DEPENDENT_MAPS = { members: 'measures', vips: 'cursors' } as const

/** Returns the map entries that represent a service. */
export function toBpfEntries(service: Service, features: EbpfFeatures): readonly CacheEntry[] {
  const vip = toBinaryString(encodeVipKey(service))
  const { slots, value } = buildEbpfSlots(service.backends, resolveOptions(service, features))
  const texts = splitIntoBinaryStrings(encodeEndpoints(service.backends), STRUCT_SIZES.endpoint)
  const endpoints = new Map(service.backends.map((each, at) => [each, texts[at] ?? '']))
  const settings = encodeVipValue(
    needsNftables(service) ? { ...value, isForNftables: true } : value,
  )
  const entries = [{ table: 'vips', key: vip, value: toBinaryString(settings) }]
  for (const [slot, backend] of slots.entries()) {
    const key = vip + uint32ToBinaryString(slot)
    entries.push({ table: 'slots', key, value: endpoints.get(backend) ?? '' })
  }
  for (const [{ weight }, endpoint] of endpoints) {
    entries.push({ table: 'members', key: vip + endpoint, value: uint32ToBinaryString(weight) })
  }
  return entries
}

/**
 * Decodes the backends of one service from its BPF map entries. The exact weights are not returned:
 * any nonzero weight becomes 1.
 */
export function fromBpfEntries(entries: Iterable<CacheEntry>): Backend[] {
  return [...entries]
    .filter(({ table }) => table === 'members')
    .map(({ key, value }) => ({
      ...decodeEndpoint(binaryStringsToBytes([key]), STRUCT_SIZES.vipKey),
      weight: value === uint32ToBinaryString(0) ? 0 : 1,
    }))
}

/**
 * Dumps the BPF maps that define the services, and finds the service that each entry belongs to.
 *
 * @throws Error from the native addon
 */
export async function readBpfEntries(
  maps: ServiceBpfMaps,
): Promise<readonly OwnedEntry<ServiceKey>[]> {
  const owners = new Map<string, ServiceKey | undefined>()
  return Array.from(await dumpBpfEntries(maps), ({ table, key, value }) => {
    const vip = key.slice(0, STRUCT_SIZES.vipKey)
    if (!owners.has(vip)) owners.set(vip, findOwner(vip))
    return { table, key, value, owner: owners.get(vip) }
  })
}

/** Dumps the service maps. The entries are decoded as they are iterated, which works only once. */
export async function dumpBpfEntries(maps: ServiceBpfMaps): Promise<Iterable<CacheEntry>> {
  const dumps = WRITE_ORDER.map(async (table) => ({ table, dump: await maps[table].dump() }))
  return splitDumps(await Promise.all(dumps))
}

function* splitDumps(
  dumps: readonly { table: (typeof WRITE_ORDER)[number]; dump: BpfMapEntries }[],
): Generator<CacheEntry> {
  for (const { table, dump } of dumps) {
    const [keyBytes, valueBytes] = BYTES[table]
    const [keys, values] = [toBinaryString(dump.keys), toBinaryString(dump.values)]
    for (let at = 0; at * keyBytes < keys.length; at++) {
      const key = keys.slice(at * keyBytes, (at + 1) * keyBytes)
      yield { table, key, value: values.slice(at * valueBytes, (at + 1) * valueBytes) }
    }
  }
}

/**
 * Finds the backend counters and round-robin positions in the BPF maps whose backend or VIP no
 * longer exists. They are left behind if the daemon crashes partway through a deletion.
 *
 * @returns the orphaned keys of each map
 */
export async function findOrphans(
  maps: ServiceBpfMaps,
  found: readonly CacheEntry[],
): Promise<readonly (readonly [map: 'measures' | 'cursors', keys: readonly string[]])[]> {
  const parents = found.filter(({ table }) => table in DEPENDENT_MAPS)
  const present = new Set(parents.map(({ key }) => key))
  const dumps = Object.values(DEPENDENT_MAPS).map(async (map) => {
    const { keys } = await maps[map].dump()
    const texts = splitIntoBinaryStrings(
      keys,
      map === 'measures' ? STRUCT_SIZES.memberKey : STRUCT_SIZES.vipKey,
    )
    return [map, texts.filter((key) => !present.has(key))] as const
  })
  return (await Promise.all(dumps)).filter(([, keys]) => keys.length > 0)
}

function findOwner(vip: string): ServiceKey | undefined {
  const address = decodeVipKey(binaryStringsToBytes([vip]), 0)
  return address && serviceKeyOf(address)
}

/**
 * Writes service changes to the BPF maps, in an order that lets a concurrent connect() always find
 * a backend. A service whose new entries cannot be written is rolled back.
 *
 * @param changes is consumed lazily, because there may be very many
 * @returns the errno of each failed change, by its index
 */
export async function writeBpfDiff(
  maps: ServiceBpfMaps,
  changes: Iterable<TableRowDiff>,
): Promise<ReadonlyMap<number, number>> {
  const failures = new Map<number, number>()
  const sizeOf = ([, { puts, drops }]: IndexedChange) => puts.length + drops.length
  await writeInBatches(
    withIndexes(changes),
    { sizeOf, batchSize: BATCH_ENTRIES },
    async (batch) => {
      for (const [index, errno] of await writeBatch(maps, batch)) failures.set(index, errno)
    },
  )
  return failures
}

/** The number of BPF map entries per batch. It limits how long encoding blocks the event loop. */
const BATCH_ENTRIES = 4000

type IndexedChange = readonly [index: number, TableRowDiff]

function* withIndexes(changes: Iterable<TableRowDiff>): Generator<IndexedChange> {
  let index = 0
  for (const change of changes) yield [index++, change]
}

async function writeBatch(
  maps: ServiceBpfMaps,
  batch: readonly IndexedChange[],
): Promise<ReadonlyMap<number, number>> {
  const failures = await writeTogether(maps, batch)
  if (batch.length < 2) return failures
  // Retry each service that failed with E2BIG (BPF map full) on its own, so that one oversized
  // service does not make its whole batch fail.
  for (const each of batch.filter(([index]) => failures.get(index) === E2BIG)) {
    if ((await writeTogether(maps, [each])).size === 0) failures.delete(each[0])
  }
  return failures
}

/**
 * Deletes BPF map entries that belong to no service.
 *
 * @returns the errnos of failed deletions, except ENOENT
 */
export async function deleteBpfMapEntries(
  maps: ServiceBpfMaps,
  entries: readonly CacheEntry[],
): Promise<readonly number[]> {
  const errnos: number[] = []
  for (const [table, own] of Map.groupBy(entries, (each) => each.table as keyof ServiceBpfMaps)) {
    errnos.push(...(await maps[table].delete(packKeys(own))))
  }
  return errnos.filter((errno) => errno !== 0 && errno !== ENOENT)
}

const ENOENT = 2
const E2BIG = 7

async function writeTogether(
  maps: ServiceBpfMaps,
  changes: readonly IndexedChange[],
): Promise<Map<number, number>> {
  const failures = new Map<number, number>()
  for (const table of WRITE_ORDER) {
    const own = changes.filter(([index]) => !failures.has(index))
    const puts = entriesIn(own, 'puts', table)
    if (puts.length === 0) continue
    const errnos = await maps[table].update(
      packKeys(puts),
      binaryStringsToBytes(puts.map(({ value }) => value)),
    )
    recordFailures([own, 'puts', table], errnos, failures)
  }
  const failed = changes.filter(([index]) => failures.has(index))
  if (failed.length > 0) await rollBack(maps, failed)
  for (const table of WRITE_ORDER.toReversed()) {
    const own = changes.filter(([index]) => !failures.has(index))
    const drops = entriesIn(own, 'drops', table)
    if (drops.length === 0) continue
    const errnos = await maps[table].delete(packKeys(drops))
    const realErrnos = errnos.map((errno) => (errno === ENOENT ? 0 : errno))
    recordFailures([own, 'drops', table], realErrnos, failures)
    if (table !== 'slots') await maps[DEPENDENT_MAPS[table]].delete(packKeys(drops))
  }
  return failures
}

/** Undoes failed writes to the BPF maps: restores replaced entries and deletes added ones. */
async function rollBack(maps: ServiceBpfMaps, changes: readonly IndexedChange[]): Promise<void> {
  for (const table of WRITE_ORDER.toReversed()) {
    const puts = entriesIn(changes, 'puts', table)
    const [replaced, added] = [puts.filter(isReplaced), puts.filter((put) => !isReplaced(put))]
    if (replaced.length > 0) {
      const values = binaryStringsToBytes(replaced.map(({ before }) => before.value))
      await maps[table].update(packKeys(replaced), values)
    }
    if (added.length > 0) await maps[table].delete(packKeys(added))
  }
}

function isReplaced<T extends { readonly before?: CacheEntry }>(
  put: T,
): put is T & { before: CacheEntry } {
  return put.before !== undefined
}

function entriesIn<Kind extends 'puts' | 'drops'>(
  changes: readonly IndexedChange[],
  kind: Kind,
  table: Table,
): TableRowDiff[Kind][number][] {
  const entries: TableRowDiff[Kind][number][] = []
  for (const [, change] of changes) {
    for (const entry of change[kind]) if (entry.table === table) entries.push(entry)
  }
  return entries
}

/**
 * Attributes the errors of a batched BPF map write to the services whose entries failed.
 *
 * @param errnos one errno per map entry in the batch, or empty if all writes succeeded
 */
function recordFailures(
  [changes, kind, table]: Parameters<typeof entriesIn>,
  errnos: readonly number[],
  failures: Map<number, number>,
): void {
  if (errnos.length === 0) return
  const owners = changes.flatMap((each) => entriesIn([each], kind, table).map(() => each[0]))
  errnos.forEach((errno, at) => {
    const index = owners[at]
    if (errno !== 0 && index !== undefined) failures.set(index, errno)
  })
}

function packKeys(entries: readonly CacheEntry[]): Uint8Array {
  return binaryStringsToBytes(entries.map(({ key }) => key))
}

/** The optional features that the eBPF dataplane has on this kernel. */
export interface EbpfFeatures {
  /** The `sock_ops` program is available and reports the state changes of TCP connections. */
  readonly tracksConnections: boolean
  /**
   * True if the BPF programs can identify a socket's container, by network namespace or cgroup.
   * Session affinity needs this to recognize a returning client.
   */
  readonly identifiesClients: boolean
  /** The kernel supports `SOCK_DESTROY`. */
  readonly canDestroySockets: boolean
}

/** The options of a service, with defaults in place of those that this kernel cannot support. */
interface EffectiveOptions {
  readonly algorithm: Algorithm
  /** How long a client stays with the same backend. 0 disables session affinity. */
  readonly affinitySeconds: number
}

/** A VIP's backend selection table, and the settings that tell the BPF programs how to use it. */
interface SlotLayout {
  readonly slots: readonly Backend[]
  readonly value: VipBpfMapValue
}

/** The balancing algorithms that need per-connection state, and are thus unavailable for UDP. */
const CONNECTION_AWARE: ReadonlySet<Algorithm> = new Set(['least-conn', 'p2c-ewma'])

/** Returns the algorithms that are available for a protocol on this kernel. */
export function listSupportedAlgorithms(
  protocol: Service['protocol'],
  { tracksConnections }: EbpfFeatures,
): readonly Algorithm[] {
  const all: readonly Algorithm[] = ['random', 'rr', 'least-conn', 'p2c-ewma', 'maglev']
  const isTracked = protocol === 'tcp' && tracksConnections
  return isTracked ? all : all.filter((algorithm) => !CONNECTION_AWARE.has(algorithm))
}

/** Returns the options other than `algorithm` that are available for a protocol on this kernel. */
export function listSupportedVipOptions(
  protocol: Service['protocol'],
  { tracksConnections, identifiesClients, canDestroySockets }: EbpfFeatures,
): readonly (keyof VipOptions)[] {
  const isTracked = protocol === 'tcp' && tracksConnections
  return [
    'retrySeconds',
    ...(identifiesClients ? (['affinitySeconds'] as const) : []),
    // The VIP option `drain` terminates connections to removed backends, so those connections must
    // be tracked. For TCP, this requires a kernel that can run the `sock_ops` BPF program.
    ...(canDestroySockets && (isTracked || protocol === 'udp') ? (['drain'] as const) : []),
  ]
}

function resolveOptions({ protocol, options }: Service, features: EbpfFeatures): EffectiveOptions {
  const { algorithm = 'random', affinitySeconds = 0 } = options ?? {}
  const supported = listSupportedVipOptions(protocol, features)
  return {
    algorithm: listSupportedAlgorithms(protocol, features).includes(algorithm)
      ? algorithm
      : 'random',
    affinitySeconds: supported.includes('affinitySeconds') ? affinitySeconds : 0,
  }
}

/**
 * Builds the array of backends from which the BPF programs pick one for each new connection.
 * Backends with a higher weight appear more often.
 *
 * The array starts with a section that lists each active backend exactly once, because algorithms
 * such as least connections compare all backends. With Maglev hashing, the array is instead the
 * Maglev lookup table followed by that section.
 */
export function buildEbpfSlots(
  backends: readonly Backend[],
  effective: EffectiveOptions,
): SlotLayout {
  const { affinitySeconds, algorithm } = effective
  // Sort the backends, so that every node builds the same selection table.
  const ordered = backends.toSorted(compareEndpoints)
  const weighted = interleave(buildSlots(ordered))
  const heads = new Set(weighted).size
  const options = { algorithm, heads, affinitySeconds }
  if (algorithm !== 'maglev') {
    return { slots: weighted, value: { ...options, slots: weighted.length, firstHead: 0 } }
  }
  const table = buildMaglev(ordered.filter(({ weight }) => weight > 0))
  const slots = [...table, ...weighted.slice(0, heads)]
  return { slots, value: { ...options, slots: table.length, firstHead: table.length } }
}

/** Reorders a selection table so that the backends alternate: `a a a b b` becomes `a b a b a`. */
function interleave(slots: readonly Backend[]): readonly Backend[] {
  const rounds: Backend[][] = []
  let round = 0
  slots.forEach((backend, index) => {
    round = slots[index - 1] === backend ? round + 1 : 0
    const members = rounds[round]
    if (members === undefined) rounds[round] = [backend]
    else members.push(backend)
  })
  return rounds.length > 1 ? rounds.flat() : slots
}
