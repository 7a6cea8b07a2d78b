/**
 * Converts services to the set elements of nftables table `navstar`, and reads those elements back.
 * Keys and values are held as strings with one character per byte.
 *
 * Each field of a key is padded to four bytes. Addresses and ports are in network byte order.
 * Indexes and sizes of backend selection tables are in host byte order, because the kernel compares
 * `numgen` results and map values without converting them.
 */
import type {
  CacheEntry,
  CacheOptions,
  OwnedEntry,
  TableRowDiff,
} from '../../../base/entry-cache.ts'
import type { NftablesApi, NftOperation } from '../../../kernel/nftables.ts'
import { NFT_FAMILIES } from '../../../kernel/nftables-sets.ts'
import { familyOf, type IpFamily, readIp, writeIp } from '../../../model/ip.ts'
import { type Port, protocolFromNumber, protocolToNumber } from '../../../model/port.ts'
import {
  type Backend,
  type Service,
  type ServiceAddress,
  type ServiceKey,
  serviceKeyOf,
} from '../../../model/vip.ts'
import {
  binaryStringsToBytes,
  splitIntoBinaryStrings,
  toBinaryString,
  uint32ToBinaryString,
} from '../slots.ts'
import { toRetryStep } from './retry.ts'
import { ELEMENT_BYTES, getSetSpec, NFT_TABLE_NAME, SERVICE_SETS } from './ruleset.ts'
import { buildNftSlots } from './selection.ts'

/** The sets of addresses, which several services can have in common. */
const SHARED_SETS = ['self4', 'self6', 'served4', 'served6'] as const

export const NFT_CACHE_OPTIONS: CacheOptions = { shared: SHARED_SETS }

/**
 * Several sets have a VIP as their key, and the cache needs keys that are unique across sets. It gets
 * those keys with the name of the set appended.
 */
function toCacheKey(set: string, key: string): string {
  return key.length === ELEMENT_BYTES[familyIn(set)].vipKey ? key + set : key
}

/** The upper half of a value in `retry4` or `retry6` is the element's timeout in seconds, or 0. */
function toRetryValue({ options, retry }: Service): number {
  const seconds = options?.retrySeconds ?? 0
  return toRetryStep(seconds) | (retry === 'waiting' ? seconds << 16 : 0)
}

/**
 * Returns the nftables set elements that represent a service: its VIP, its backend selection table
 * and its backends' addresses.
 *
 * The address sets `self4` and `self6` include backends that take no new connections, because the
 * rules that drop invalid TCP segments must still protect their open connections.
 */
export function toNftEntries(service: Service): readonly CacheEntry[] {
  const family = familyOf(service.address)
  const { size, slots, isByClient, roundRobinCounter } = buildNftSlots(service)
  const vip = toBinaryString(encodeVipKey(service))
  const entries: CacheEntry[] = []
  const addVipTo = (name: string, number?: number) => {
    const table = `${name}${family}`
    const value = number === undefined ? '' : uint32ToBinaryString(number)
    entries.push({ table, key: toCacheKey(table, vip), value })
  }
  addVipTo('vips')
  if (size > 0) addVipTo('sizes', size)
  if (isByClient) addVipTo('by-client')
  if (roundRobinCounter !== undefined) addVipTo('round-robin', roundRobinCounter)
  if (service.retry) addVipTo('retry', toRetryValue(service))
  const { backends } = service
  const endpoints = splitIntoBinaryStrings(
    encodeEndpoints(backends, family),
    ELEMENT_BYTES[family].endpoint,
  )
  const endpointByBackend = new Map(backends.map((each, at) => [each, endpoints[at] ?? '']))
  const [slotTable, selfTable] = [`slots${family}`, `self${family}`]
  for (const [slot, backend] of slots) {
    const key = vip + uint32ToBinaryString(slot)
    entries.push({ table: slotTable, key, value: endpointByBackend.get(backend) ?? '' })
  }
  const { addressBytes } = NFT_FAMILIES[family]
  for (const address of new Set(endpoints.map((each) => each.slice(0, addressBytes)))) {
    entries.push({ table: selfTable, key: address + address, value: '' })
  }
  if (slots.length > 0 && !service.aliasOf)
    entries.push({ table: `served${family}`, key: vip.slice(0, addressBytes), value: '' })
  return entries
}

/** Returns the active backends in one service's set elements, each with weight 1. */
export function fromNftEntries(entries: Iterable<CacheEntry>): Backend[] {
  const slots = [...entries].filter(({ table }) => table.startsWith('slots'))
  const family = slots[0]?.table === 'slots4' ? 4 : 6
  return [...new Set(slots.map(({ value }) => value))].map((endpoint) => ({
    ...decodeEndpoint(binaryStringsToBytes([endpoint]), 0, family),
    weight: 1,
  }))
}

/**
 * Dumps the elements of the given nftables sets, and attributes each element to its service.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readNftEntries(
  nftables: NftablesApi,
  sets: ReadonlySet<string>,
): Promise<readonly OwnedEntry<ServiceKey>[]> {
  const found: OwnedEntry<ServiceKey>[] = []
  for (const set of SERVICE_SETS.filter((each) => sets.has(each))) {
    const { keyLength, valueLength = 0 } = getSetSpec(set)
    const elements = await nftables.elements({ table: NFT_TABLE_NAME, set, keyLength, valueLength })
    const [keys, values] = [toBinaryString(elements.keys), toBinaryString(elements.values)]
    const { vipKey } = ELEMENT_BYTES[familyIn(set)]
    const owners = new Map<string, ServiceKey | undefined>()
    for (let at = 0; at * keyLength < keys.length; at++) {
      const key = keys.slice(at * keyLength, (at + 1) * keyLength)
      const value = values.slice(at * valueLength, (at + 1) * valueLength)
      const vip = key.slice(0, vipKey)
      if (!owners.has(vip)) owners.set(vip, findOwner(set, vip))
      found.push({ table: set, key: toCacheKey(set, key), value, owner: owners.get(vip) })
    }
  }
  return found
}

/** Returns the service to which an nftables set element belongs, unless its set is shared. */
function findOwner(set: string, vip: string): ServiceKey | undefined {
  if (SHARED_SETS.some((each) => each === set)) return undefined
  const address = decodeSetKey(binaryStringsToBytes([vip]), 0, familyIn(set))
  return address && serviceKeyOf(address)
}

function isRetrySet(set: string): boolean {
  return set.startsWith('retry')
}

function familyIn(set: string): IpFamily {
  return set.endsWith('4') ? 4 : 6
}

/**
 * Converts a diff to nftables set operations. An element with a new value is deleted and re-added.
 */
export function toSetOperations({ puts, drops }: TableRowDiff): SetOperation[] {
  const isElement = ({ table }: CacheEntry) => !isRetrySet(table)
  const stale = [...drops, ...puts.filter(({ before }) => before !== undefined)].filter(isElement)
  return [
    ...[...drops, ...puts.flatMap(({ before }) => before ?? [])].flatMap(deleteRetryElement),
    ...puts.flatMap(addRetryElement),
    ...[...Map.groupBy(stale, ({ table }) => table)].map(([set, own]) =>
      deleteElements(set, packKeys(set, own)),
    ),
    ...[...Map.groupBy(puts.filter(isElement), ({ table }) => table)].map(([set, own]) => {
      const isMap = getSetSpec(set).valueLength !== undefined
      return addElements(set, {
        keys: packKeys(set, own),
        ...(isMap && { values: binaryStringsToBytes(own.map(({ value }) => value)) }),
      })
    }),
  ]
}

function addRetryElement({ table, key, value }: CacheEntry): SetOperation[] {
  if (!isRetrySet(table)) return []
  const keys = packKeys(table, [{ key }])
  const timeoutMs = value.charCodeAt(2) * 1000
  const values = binaryStringsToBytes([value])
  return [addElements(table, { keys, values, ...(timeoutMs > 0 && { timeoutMs }) })]
}

/** The element may have expired. Adding it first keeps the deletion from failing its transaction. */
function deleteRetryElement(entry: CacheEntry): SetOperation[] {
  return addRetryElement(entry).flatMap((added) => [added, deleteElements(added.set, added.keys)])
}

function packKeys(set: string, entries: readonly Pick<CacheEntry, 'key'>[]): Uint8Array {
  const { keyLength } = getSetSpec(set)
  return binaryStringsToBytes(entries.map(({ key }) => key.slice(0, keyLength)))
}

/** A backend's address and port, as stored in the nftables backend selection maps. */
export type BackendEndpoint = Pick<Backend, 'address' | 'port'>

/** Encodes a VIP's address, protocol and port as a key of the nftables set `vips4` or `vips6`. */
export function encodeVipKey(service: ServiceAddress): Uint8Array {
  const family = familyOf(service.address)
  const bytes = new Uint8Array(ELEMENT_BYTES[family].vipKey)
  writeVip(service, bytes)
  return bytes
}

/**
 * Decodes the VIP address, protocol and port at the start of an nftables set key. Returns undefined
 * if the protocol is neither TCP nor UDP.
 */
export function decodeSetKey(
  bytes: Uint8Array,
  offset: number,
  family: IpFamily,
): ServiceAddress | undefined {
  const { addressBytes } = NFT_FAMILIES[family]
  const protocol = protocolFromNumber(bytes[offset + addressBytes] ?? 0)
  const port = readPort(bytes, offset + addressBytes + 4)
  return protocol && { address: readIp(bytes, offset, addressBytes), port, protocol }
}

/** Encodes backends as consecutive nftables map values of the form `address . port`. */
function encodeEndpoints(endpoints: readonly BackendEndpoint[], family: IpFamily): Uint8Array {
  const { endpoint: sizeBytes } = ELEMENT_BYTES[family]
  const bytes = new Uint8Array(endpoints.length * sizeBytes)
  let at = 0
  for (const { address, port } of endpoints) {
    writeIp(address, bytes, at)
    writePort(port, bytes, at + NFT_FAMILIES[family].addressBytes)
    at += sizeBytes
  }
  return bytes
}

/** Encodes one backend as an nftables map value of the form `address . port`. */
export function encodeEndpoint(endpoint: BackendEndpoint): Uint8Array {
  return encodeEndpoints([endpoint], familyOf(endpoint.address))
}

function decodeEndpoint(bytes: Uint8Array, offset: number, family: IpFamily): BackendEndpoint {
  const { addressBytes } = NFT_FAMILIES[family]
  return {
    address: readIp(bytes, offset, addressBytes),
    port: readPort(bytes, offset + addressBytes),
  }
}

/** Decodes the backend's address and port from a key of the per-backend nftables counter sets. */
export function decodeCounterKey(
  bytes: Uint8Array,
  offset: number,
  family: IpFamily,
): BackendEndpoint {
  return decodeEndpoint(bytes, offset + ELEMENT_BYTES[family].vipKey, family)
}

function writeVip({ address, port, protocol }: ServiceAddress, bytes: Uint8Array): void {
  const { addressBytes } = NFT_FAMILIES[familyOf(address)]
  writeIp(address, bytes, 0)
  bytes[addressBytes] = protocolToNumber(protocol)
  writePort(port, bytes, addressBytes + 4)
}

function writePort(port: number, bytes: Uint8Array, offset: number): void {
  bytes[offset] = port >>> 8
  bytes[offset + 1] = port & 255
}

function readPort(bytes: Uint8Array, offset: number): Port {
  return (((bytes[offset] ?? 0) << 8) | (bytes[offset + 1] ?? 0)) as Port
}

/**
 * Elements to add to an nftables set. `keys` and `values` are concatenated binary data.
 */
export interface SetAdditions {
  readonly keys: Uint8Array
  readonly values?: Uint8Array
  readonly timeoutMs?: number
}

/** Returns an operation that adds elements to a set of table `navstar`. */
export function addElements(set: string, elements: SetAdditions): SetOperation {
  return {
    kind: 'addElements',
    table: NFT_TABLE_NAME,
    set,
    setSpec: getSetSpec(set),
    ...elements,
  }
}

/** Returns an operation that deletes packed keys from a set of table `navstar`. */
export function deleteElements(set: string, keys: Uint8Array): SetOperation {
  return {
    kind: 'deleteElements',
    table: NFT_TABLE_NAME,
    set,
    setSpec: getSetSpec(set),
    keys,
  }
}

/** Adds or deletes elements of one set. */
export type SetOperation = Extract<
  NftOperation,
  { readonly set: string; readonly keys: Uint8Array }
>

/**
 * Merges the element changes of several services into one deletion and one addition per nftables
 * set, because each netlink operation has a fixed overhead. Deletions come first, because one
 * service may add an element that another has just deleted. The elements of `retry4` keep their order.
 */
export function mergeBySet(operations: readonly SetOperation[]): readonly SetOperation[] {
  const merged = ['deleteElements', 'addElements'].flatMap((kind) => {
    const ofKind = operations.filter((each) => each.kind === kind && !isRetrySet(each.set))
    return [...Map.groupBy(ofKind, ({ set }) => set).values()].flatMap(merge)
  })
  return [...merged, ...operations.filter(({ set }) => isRetrySet(set))]
}

function merge(operations: readonly SetOperation[]): readonly SetOperation[] {
  const [first, ...rest] = operations
  if (first === undefined || rest.length === 0) return operations
  const keys = Buffer.concat(operations.map((each) => each.keys))
  const values = operations.flatMap((each) => each.values ?? [])
  return [{ ...first, keys, ...(values.length > 0 && { values: Buffer.concat(values) }) }]
}
