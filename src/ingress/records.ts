/**
 * The two gossip records of this component, which are JSON. An entry host says what it publishes and
 * holds. A host with backends of published services says how they can be reached, and to which entry
 * hosts it returns their replies. An entry host passes a client's address on only with that evidence.
 */
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { countSchema, parsedString, parseJson } from '../base/schema.ts'
import { syncRows, Table } from '../base/table.ts'
import { RecordGuard } from '../cluster/foreign-records.ts'
import { formatCidr, parseCidr } from '../model/cidr.ts'
import { FLOATING_STATES } from '../model/ingress.ts'
import { parseIp } from '../model/ip.ts'
import { parseMac } from '../model/mac.ts'
import type { Member, NodeId } from '../model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  parseRecordId,
  RECORD_KINDS,
} from '../model/record.ts'

/** Each list of a record is cut to this length, which keeps the record below its size limit. */
export const MAX_RECORD_ITEMS = 1024

/**
 * How a backend is reached.
 *
 * - `overlay`: at its address on an overlay network.
 * - `host`: at the address of its node.
 * - `local`: without masquerading only from its own host.
 * - `secondary`: not at all, because the same container is a backend on the network of its default route.
 * - `internal`: not at all, because its network admits no outside machine.
 * - The others need masquerading; `paths.ts` has the reasons.
 */
const PATHS = [
  'overlay',
  'host',
  'local',
  'secondary',
  'internal',
  'underlay',
  'multihomed',
  'unrouted',
] as const

export type BackendPath = (typeof PATHS)[number]

const text = v.pipe(v.string(), v.maxLength(600))
const listOf = <Item extends v.GenericSchema>(item: Item) =>
  v.pipe(v.array(item), v.maxLength(MAX_RECORD_ITEMS), v.readonly())

const entrySchema = v.object({
  ports: listOf(v.pipe(v.tuple([countSchema, countSchema]), v.readonly())),
  addresses: listOf(parsedString(parseIp)),
  /** A description of the restrictions. */
  clients: v.optional(text),
  claims: listOf(
    v.object({
      service: text,
      /** The value of the option `PUBLISH`. */
      target: text,
      sinceMs: countSchema,
      endpoints: listOf(text),
      refusal: v.optional(text),
      masqueraded: listOf(v.object({ backend: text, reason: text })),
    }),
  ),
  floating: listOf(
    v.object({ address: parsedString(parseIp), state: v.picklist(FLOATING_STATES) }),
  ),
  /** True if it takes a floating address that becomes vacant. */
  isEligible: v.boolean(),
  macs: listOf(parsedString(parseMac)),
})

const backendsSchema = v.object({
  /** The MAC addresses of the entry hosts' VTEPs. */
  returnsTo: listOf(parsedString(parseMac)),
  /** The client addresses that the host would not route back, because it has them itself. */
  prefixes: listOf(parsedString(parseCidr)),
  /** Each key has the form `tcp/10.0.0.1/8080`. */
  paths: listOf(v.pipe(v.tuple([text, v.picklist(PATHS)]), v.readonly())),
})

export type EntryRecord = v.InferOutput<typeof entrySchema>
export type BackendsRecord = v.InferOutput<typeof backendsSchema>

export const decodeEntry = (json: string) => parseJson(entrySchema, json)
export const decodeBackends = (json: string) => parseJson(backendsSchema, json)

export interface IngressGossip {
  readonly self: NodeId
  readonly records: Table<GossipRecordId, ClusterRecord>
  readonly members: Table<NodeId, Member>
  readonly whenJoinSettled?: Promise<void>
}

const SCHEMA = 1

export class IngressRecords {
  readonly own: Table<LocalRecordId, LocalRecord> = new Table()
  /** The records of the other nodes. */
  readonly entries: Table<NodeId, EntryRecord> = new Table()
  readonly backends: Table<NodeId, BackendsRecord> = new Table()
  readonly #gossip: IngressGossip
  readonly #guard: RecordGuard

  constructor({ log, scope }: Pick<DaemonContext, 'log' | 'scope'>, gossip: IngressGossip) {
    this.#gossip = gossip
    this.#guard = RecordGuard.logging(log)
    this.#read(gossip.records.snapshot.rows.keys())
    scope.defer(gossip.records.onChange(({ keys }) => this.#read(keys)))
  }

  /** Replaces this node's records. Undefined withdraws one. */
  publish(entry: EntryRecord | undefined, backends: BackendsRecord | undefined): void {
    const values = {
      entry,
      backends: backends && { ...backends, prefixes: backends.prefixes.map(formatCidr) },
    }
    const records = Object.entries(values).flatMap(([key, json]) => {
      if (json === undefined) return []
      const value = Buffer.from(JSON.stringify(json))
      const record = { kind: RECORD_KINDS.ingress, schema: SCHEMA, key, value }
      return [[localIdOf(record), record] as const]
    })
    syncRows(this.own, new Map(records))
  }

  #read(ids: Iterable<GossipRecordId>): void {
    for (const id of ids) {
      const { node, kind, key } = parseRecordId(id)
      if (kind !== RECORD_KINDS.ingress || node === this.#gossip.self) continue
      if (key === 'entry') this.entries.update([[node, this.#decode(id, decodeEntry)]])
      if (key === 'backends') this.backends.update([[node, this.#decode(id, decodeBackends)]])
    }
  }

  #decode<Value>(id: GossipRecordId, decode: (json: string) => Value | undefined) {
    return this.#guard.decode(id, this.#gossip.records.snapshot.rows.get(id), (record) =>
      record.schema === SCHEMA ? decode(Buffer.from(record.value).toString()) : undefined,
    )
  }
}
