/**
 * A placement states where the cluster's allocation store is: on one node, or in ZooKeeper. Every
 * node publishes the newest placement that it knows in a gossip record, together with the identity
 * of the store that it uses. The record is JSON, and its keys are a wire format:
 *
 * ```
 * {"kind":"node","location":"node://10.0.0.2","id":"5f0c…",
 *  "placement":{"id":"5f0c…","moves":1,"generation":0,"target":{"node":"3f9a…","address":"10.0.0.2"}},
 *  "service":{"epoch":"…","isServing":true,"changes":{"":4}}}
 * ```
 *
 * Only the node that holds the store publishes `service`. See
 * `docs/design/adr/0030-embedded-store.md`.
 */
import { randomBytes } from 'node:crypto'
import * as v from 'valibot'
import { countSchema, parsedString, parseJson } from '../../base/schema.ts'
import { formatHostPort } from '../../model/endpoint.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'
import { type LocalRecord, RECORD_KINDS } from '../../model/record.ts'
import { parseZooKeeperUrl, type ZooKeeperUrl } from '../../zookeeper/url.ts'
import type { StoreLocation } from '../config.ts'

/** The node that holds an embedded store, and its address at the time when it got the store. */
export interface StoreHolder {
  readonly node: NodeId
  readonly address: Ip
}

/** One decision on the store's location. It never changes; a newer placement replaces it. */
export interface StorePlacement {
  /** 16 random hex digits. An embedded store has a separate database file for each id. */
  readonly id: string
  /** The number of moves by operators. From the first move on, `overlay-store` is overridden. */
  readonly moves: number
  /** The number of times since the last move that the holder's host returned with a new node id. */
  readonly generation: number
  /** The `ADDRESS` of `node://ADDRESS` in the first holder's configuration, until the first move. */
  readonly origin?: string | undefined
  /** The holder, or a ZooKeeper URL. The URL includes credentials, so it must never be shown. */
  readonly target: StoreHolder | { readonly zooKeeper: string }
}

/** The data that the holder publishes for the clients of its store. */
export interface StoreService {
  /** A random value that changes when the holder restarts or fences the store, which voids all tokens. */
  readonly epoch: string
  /** False while the store is fenced. */
  readonly isServing: boolean
  /** A counter for each watched path, which increases when a direct child of the path changes. */
  readonly changes: Readonly<Record<string, number>>
}

/** The content of a node's gossip record about the store. */
export interface StoreAdvertisement {
  readonly kind: string
  /** The store's location for operators, without credentials. */
  readonly location: string
  /** Equal on all nodes that use the same store. Absent until the node has read it. */
  readonly id?: string | undefined
  readonly placement?: StorePlacement | undefined
  readonly service?: StoreService | undefined
}

export const MAX_STORE_URL_LENGTH = 1024
const MAX_LOCATION_LENGTH = 300
const RECORD_SCHEMA = 1

const boundedString = (length: number) => v.pipe(v.string(), v.maxLength(length))

export const placementSchema: v.GenericSchema<unknown, StorePlacement> = v.looseObject({
  id: v.pipe(v.string(), v.regex(/^[0-9a-f]{16}$/)),
  moves: countSchema,
  generation: countSchema,
  origin: v.optional(boundedString(253)),
  target: v.union([
    v.looseObject({
      node: parsedString(parseNodeId),
      address: parsedString(parseIp),
    }),
    v.looseObject({
      node: v.optional(v.never()),
      zooKeeper: v.pipe(
        boundedString(MAX_STORE_URL_LENGTH),
        v.check((url) => url.startsWith('zk://') && parseZooKeeperUrl(url).kind === 'place'),
      ),
    }),
  ]),
})

const advertisementSchema = v.object({
  kind: boundedString(32),
  location: v.pipe(boundedString(MAX_LOCATION_LENGTH), v.regex(/^\P{Cc}*$/u)),
  id: v.optional(boundedString(MAX_LOCATION_LENGTH)),
  placement: v.optional(placementSchema),
  service: v.optional(
    v.object({
      epoch: boundedString(43),
      isServing: v.boolean(),
      changes: v.record(v.string(), countSchema),
    }),
  ),
})

/** Larger records are rejected, because every node republishes the placement in them. */
const MAX_RECORD_BYTES = 8192
const MAX_BRACKETS = 64

export function encodeStoreRecord(advertisement: StoreAdvertisement): LocalRecord {
  const location = advertisement.location.slice(0, MAX_LOCATION_LENGTH)
  const value = Buffer.from(JSON.stringify({ ...advertisement, location }))
  return { kind: RECORD_KINDS.store, schema: RECORD_SCHEMA, key: '', value }
}

/** Returns undefined if the record is invalid. */
export function decodeStoreRecord(record: LocalRecord): StoreAdvertisement | undefined {
  if (record.schema !== RECORD_SCHEMA || record.value.length > MAX_RECORD_BYTES) return undefined
  const advertisement = parseJson(advertisementSchema, record.value)
  // Unknown fields of a placement are passed on, so their size and their nesting are bounded too.
  const placement = JSON.stringify(advertisement?.placement ?? '')
  const isSmall = Buffer.byteLength(placement) <= MAX_RECORD_BYTES / 2
  return isSmall && placement.split(/[[{]/).length <= MAX_BRACKETS ? advertisement : undefined
}

export function generateStoreId(): string {
  return randomBytes(8).toString('hex')
}

/**
 * Returns true if `candidate` replaces `current`. The order is total, so all nodes choose the same
 * one of two concurrent moves.
 */
export function isNewerPlacement(
  candidate: Omit<StorePlacement, 'target'>,
  current: Omit<StorePlacement, 'target'> | undefined,
): boolean {
  if (current === undefined) return true
  const lead = candidate.moves - current.moves || candidate.generation - current.generation
  return lead === 0 ? candidate.id > current.id : lead > 0
}

/**
 * Returns false for counters above the Unix time in milliseconds. A member could otherwise publish
 * the highest possible counter, which no later move could exceed.
 */
export function hasPlausibleCounters(placement: StorePlacement, wallMs: number): boolean {
  return Math.max(placement.moves, placement.generation) <= Math.max(wallMs, 2 ** 20)
}

/** Returns the holder, or undefined if there is no placement or it names ZooKeeper. */
export function holderOf(placement: StorePlacement | undefined): StoreHolder | undefined {
  return placement !== undefined && 'node' in placement.target ? placement.target : undefined
}

/** Returns the location that a placement names, in the form of the option `overlay-store`. */
export function locationOf({ target }: StorePlacement): StoreLocation {
  if ('node' in target) return { kind: 'node', host: target.address }
  // `placementSchema` has validated the URL.
  const { place } = parseZooKeeperUrl(target.zooKeeper) as { readonly place: ZooKeeperUrl }
  return { kind: 'zookeeper', ...place }
}

/** Formats a location as a path or URL, without credentials. */
export function formatStoreLocation(location: StoreLocation): string {
  if (location.kind === 'file') return location.path
  if (location.kind === 'zookeeper')
    return `zk://${location.servers.map(formatHostPort).join()}${location.path}`
  return `node://${location.host.includes(':') ? `[${location.host}]` : location.host}`
}
