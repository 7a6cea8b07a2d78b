/**
 * The wire format of a backend set: the gossip record with one node's backends for one VIP and
 * port. A header is followed by the backends, at about 55 bytes each. Every entry has a length
 * prefix, so that newer versions can append fields. Each task key omits the prefix and suffix that
 * it shares with the previous key.
 *
 * | field | bytes | |
 * | --- | --- | --- |
 * | header | 2 + n | length, then the fields of {@link SetHeader} |
 * | backend | 2 + n | length, then the rows below |
 * | flags | 1 | 1: IPv6 address, 2: node address present; bits 4 to 6: drain reason, as its position in `DRAIN_REASONS`, from 1 |
 * | weight | 2 | |
 * | address, port | 4 or 16, 2 | |
 * | node address | 16 | if flagged; overrides the address in the header |
 * | task key | 1 + 1 + 2 + n | lengths of the shared prefix, the shared suffix and the middle, then the middle |
 * | options | 1 | index into the header's option table; absent without options |
 *
 * All integers are big-endian.
 */

import { isUtf8 } from 'node:buffer'
import { hash } from 'node:crypto'
import { FieldReader, FieldWriter } from '../../base/bytes.ts'
import { NavstarError } from '../../base/errors.ts'
import { LAST_RANK_MS } from '../../cluster/name-seniority.ts'
import {
  type BackendRecord,
  type BackendRecordKey,
  backendRecordKeyOf,
  vipKeyOf,
} from '../../model/backend.ts'
import { isHostDependentAddress } from '../../model/cidr.ts'
import { formatPublishTarget, parsePublishTarget } from '../../model/ingress.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import { type LocalityZone, type NodeId, parseZone } from '../../model/node.ts'
import { parseProtocol, toPort } from '../../model/port.ts'
import {
  type ClusterRecord,
  type LocalRecord,
  MAX_RECORD_KEY_BYTES,
  MAX_RECORD_VALUE_BYTES,
  RECORD_KINDS,
} from '../../model/record.ts'
import type { TaskKey } from '../../model/task.ts'
import {
  ALGORITHMS,
  DRAIN_REASONS,
  type DrainPolicy,
  formatVipOptions,
  LOCALITIES,
  type VipOptions,
} from '../../model/vip.ts'
import { parseVipLabel } from '../../model/vip-binding.ts'
import { MAX_RETRY_SECONDS } from '../../model/vip-options.ts'

/** The format version of the gossip records that list backends. Other versions are rejected. */
const BACKEND_SET_SCHEMA = 1

/** The most backends in one gossip record. Additional backends are neither encoded nor decoded. */
export const MAX_RECORD_BACKENDS = 15_000
const MAX_TASK_KEY_BYTES = 768

const FLAGS = { ipv6: 1, nodeIp: 2 } as const
const DRAIN_SHIFT = 4

/**
 * Encodes the backends of one VIP as a gossip record. The bytes do not depend on the order of the
 * input.
 *
 * @param backends at least one, all with the same VIP, port and protocol
 * @param labelSinceMs the time since which the VIP's label claims its DNS name
 * @returns no record if the VIP's gossip key is too long, and an error in `problem` if any data had
 * to be omitted
 */
export function encodeBackends(
  backends: readonly BackendRecord[],
  labelSinceMs?: number,
): {
  readonly record?: LocalRecord
  readonly problem?: NavstarError
} {
  const ordered = backends.toSorted(byTaskAndKey)
  const [first] = ordered
  if (first === undefined) return {}
  const key = vipKeyOf(first)
  if (Buffer.byteLength(key) > MAX_RECORD_KEY_BYTES)
    return { problem: tooLarge(key, 'its name is too long') }
  const writer = new FieldWriter()
  const distinct = distinctOptions(ordered.map(({ options }) => options))
  const entries = distinct.slice(0, MAX_OPTION_ENTRIES)
  const { nodeIp, zone } = first
  writeHeader(writer, {
    nodeIp,
    zone,
    labelSinceMs,
    options: entries.map(([, options]) => options),
  })
  const optionNumbers = new Map(entries.map(([text], number) => [text, number] as const))
  const omitted = writeBackends(writer, ordered, { nodeIp, optionNumbers })
  const { backends: kind } = RECORD_KINDS
  const record = { kind, schema: BACKEND_SET_SCHEMA, key, value: writer.finish() }
  const omittedOptions = distinct.length - entries.length
  if (omitted + omittedOptions === 0) return { record }
  const excess =
    omitted > 0 ? `${omitted} of ${backends.length}` : `${omittedOptions} sets of options`
  return { record, problem: tooLarge(key, `${excess} do not fit`) }
}

function tooLarge(key: string, cause: string): NavstarError {
  const attempt = `publish the backends of ${key.slice(0, 120)}`
  return new NavstarError('RECORD_TOO_LARGE', { attempt, cause })
}

/**
 * Writes backends into a gossip record until the record reaches its size limit. Returns the number
 * of backends that were left out.
 */
function writeBackends(
  writer: FieldWriter,
  backends: readonly BackendRecord[],
  header: { readonly nodeIp: Ip; readonly optionNumbers: ReadonlyMap<string, number> },
): number {
  let previous: Uint8Array = new Uint8Array()
  let written = 0
  for (const backend of backends) {
    const taskKey = Buffer.from(backend.taskKey)
    if (written === MAX_RECORD_BACKENDS || writer.sizeBytes > MAX_RECORD_VALUE_BYTES - 1024) break
    // Peers would reject such a backend, and report the whole record as invalid.
    if (taskKey.length > MAX_TASK_KEY_BYTES || isHostDependentAddress(backend.address)) continue
    const lengthAt = writer.sizeBytes
    writer.u16(0)
    writeEndpoints(writer, backend, header.nodeIp)
    writeTaskKey(writer, taskKey, previous)
    const optionNumber = header.optionNumbers.get(formatVipOptions(backend.options))
    if (optionNumber !== undefined) writer.u8(optionNumber)
    writer.setU16(lengthAt, writer.sizeBytes - lengthAt - 2)
    previous = taskKey
    written++
  }
  return backends.length - written
}

function byTaskAndKey(left: BackendRecord, right: BackendRecord): number {
  if (left.taskKey !== right.taskKey) return left.taskKey < right.taskKey ? -1 : 1
  return left.key < right.key ? -1 : 1
}

function writeEndpoints(writer: FieldWriter, backend: BackendRecord, nodeIp: Ip): void {
  const { address, port, weight } = backend
  let flags = familyOf(address) === 6 ? FLAGS.ipv6 : 0
  if (backend.nodeIp !== nodeIp) flags |= FLAGS.nodeIp
  if (backend.drainReason !== undefined) {
    flags |= (DRAIN_REASONS.indexOf(backend.drainReason) + 1) << DRAIN_SHIFT
  }
  writer.u8(flags)
  writer.u16(weight)
  writer.ip(address)
  writer.u16(port)
  if (backend.nodeIp !== nodeIp) writer.ip16(backend.nodeIp)
}

function writeTaskKey(writer: FieldWriter, key: Uint8Array, previous: Uint8Array): void {
  const maxPrefix = Math.min(key.length, previous.length, 255)
  let start = 0
  while (start < maxPrefix && key[start] === previous[start]) start++
  const maxSuffix = Math.min(key.length - start, previous.length - start, 255)
  let end = 0
  while (end < maxSuffix && key[key.length - 1 - end] === previous[previous.length - 1 - end]) end++
  writer.u8(start)
  writer.u8(end)
  writer.u16(key.length - start - end)
  writer.bytes(key.subarray(start, key.length - end))
}

/** A backend that a peer has published by gossip, with the id of that peer. */
export type PeerBackend = BackendRecord & { readonly node: NodeId }

/** The usable backends from a peer's gossip record, and an error if any part of it was invalid. */
export interface DecodedBackends {
  readonly backends: readonly PeerBackend[]
  readonly problem?: NavstarError
}

/**
 * Decodes the list of backends in a peer's gossip record. Invalid input is reported in the result
 * and never thrown. Backends with a loopback or other non-routable address are skipped. The decoded
 * objects use at most about 50 times as much memory as the input bytes.
 *
 * @param maxBackends the most backends to decode; further ones are reported as unusable
 */
export function parseBackends(
  record: Pick<ClusterRecord, 'node' | 'key' | 'schema' | 'value'>,
  maxBackends: number = MAX_RECORD_BACKENDS,
): DecodedBackends {
  const identity = parseVipKey(record.key)
  const reject = (cause: string, backends: readonly PeerBackend[] = []): DecodedBackends => {
    const attempt = `read the backends of ${record.key.slice(0, 120)} on ${record.node}`
    return { backends, problem: new NavstarError('RECORD_INVALID', { attempt, cause }) }
  }
  if (identity === undefined) return reject('its key is not a valid VIP')
  if (record.schema !== BACKEND_SET_SCHEMA) return reject(`it has schema version ${record.schema}`)
  const reader = new FieldReader(record.value)
  const header = readHeader(reader)
  if (header === undefined) return reject('it has no header')
  const context = { ...identity, ...header, node: record.node }
  const { backends, skipped } = readBackends(reader, context, maxBackends)
  return skipped === 0 ? { backends } : reject(`${skipped} cannot be used`, backends)
}

interface SetContext extends VipPort, SetHeader {
  readonly node: NodeId
}

function readBackends(reader: FieldReader, context: SetContext, maxBackends: number) {
  const backends = new Map<string, PeerBackend>()
  let previous: Uint8Array = new Uint8Array()
  let skipped = 0
  while (reader.remainingBytes > 0 && backends.size + skipped < maxBackends) {
    const part = reader.subReader(reader.u16())
    const endpoints = readEndpoints(part)
    const taskKey = readTaskKey(part, previous)
    if (taskKey === undefined) return { backends: [...backends.values()], skipped: skipped + 1 }
    previous = taskKey
    const options = part.remainingBytes === 0 ? undefined : context.options[part.u8()]
    const backend = buildBackend({ ...endpoints, options }, taskKey, context)
    if (backend === undefined || backends.has(backend.key)) skipped++
    else backends.set(backend.key, backend)
  }
  return { backends: [...backends.values()], skipped: skipped + Math.sign(reader.remainingBytes) }
}

type DecodedFields = ReturnType<typeof readEndpoints> & { readonly options: VipOptions | undefined }

function readEndpoints(part: FieldReader) {
  const flags = part.u8()
  const weight = part.u16()
  const address = part.ip((flags & FLAGS.ipv6) === 0 ? 4 : 6)
  const port = part.port()
  const nodeIp = (flags & FLAGS.nodeIp) === 0 ? undefined : part.ip16()
  const drainReason = DRAIN_REASONS[((flags >> DRAIN_SHIFT) & 7) - 1]
  return { weight, address, port, nodeIp, drainReason }
}

/**
 * Decodes the identifier of the task that runs a backend. To save space, the encoding omits the
 * prefix and suffix that it shares with the identifier of the preceding backend in the list.
 * Returns undefined if it is malformed, which also makes the rest of the list unreadable.
 */
function readTaskKey(part: FieldReader, previous: Uint8Array): Uint8Array | undefined {
  const [start, end] = [part.u8(), part.u8()]
  const middle = part.view(part.u16())
  const sizeBytes = start + middle.length + end
  const isShared = start + end <= previous.length
  if (part.hasFailed || !isShared || sizeBytes > MAX_TASK_KEY_BYTES) return undefined
  const key = Buffer.allocUnsafe(sizeBytes)
  key.set(previous.subarray(0, start))
  key.set(middle, start)
  key.set(previous.subarray(previous.length - end), start + middle.length)
  return key
}

function buildBackend(
  { weight, address, port, nodeIp, options, drainReason }: DecodedFields,
  taskKey: Uint8Array,
  context: SetContext,
): PeerBackend | undefined {
  const { vip, vipPort, protocol, node, zone } = context
  const isSameFamily = vip.kind === 'named' || familyOf(vip.address) === familyOf(address)
  const isUsable = isSameFamily && isUtf8(taskKey) && !isHostDependentAddress(address)
  if (port === undefined || !isUsable) return undefined
  const task = Buffer.from(taskKey).toString() as TaskKey
  const ownKey = backendRecordKeyOf({ vip, vipPort, protocol, address, port, taskKey: task })
  // Name each field instead of using object spread, which keeps the object small in memory. A large
  // cluster has very many of these objects.
  const record: PeerBackend = {
    key: peerBackendKey(node, ownKey),
    vip,
    vipPort,
    protocol,
    address: address === context.nodeIp ? context.nodeIp : address,
    port,
    weight,
    nodeIp: nodeIp ?? context.nodeIp,
    taskKey: task,
    node,
  }
  if (options === undefined && drainReason === undefined && !zone) return record
  return {
    ...record,
    ...(options !== undefined && { options }),
    ...(drainReason !== undefined && { drainReason }),
    ...(zone !== undefined && { zone }),
  }
}

/**
 * Returns a cluster-wide unique key for a peer's backend. The key is a hash of the peer's node id
 * and the peer's own key for the backend. A hash needs less memory than the two strings joined.
 */
export function peerBackendKey(node: NodeId, ownKey: BackendRecordKey): BackendRecordKey {
  const digest = { outputLength: 18, outputEncoding: 'base64url' } as const
  return hash('shake128', `${node}/${ownKey}`, digest) as BackendRecordKey
}

/**
 * The header holds the data that all backends of a set share.
 *
 * | field | bytes | |
 * | --- | --- | --- |
 * | size | 2 | length of the remaining header |
 * | node address | 16 | IPv4 addresses are IPv4-mapped |
 * | count | 1 | number of option entries; absent if all further fields are |
 * | size | 1 | length of one entry; newer versions may append fields |
 * | entries | 38 each | see below |
 * | zone | 1 + n | length and text; empty or absent if the node has no zone |
 * | label time | 8 | Unix time in milliseconds of the label's claim on its DNS name; absent for a fixed address |
 *
 * Each distinct combination of options is one entry, and a set usually has at most one. A field
 * that is 0, or has a value that this version does not know, leaves its option unset.
 *
 * | field | bytes | |
 * | --- | --- | --- |
 * | algorithm | 1 | 1 random, 2 rr, 3 least-conn, 4 p2c-ewma, 5 maglev |
 * | affinity | 4 | seconds |
 * | drain | 4 | 2³²−1 graceful, 2³²−2 reset, otherwise seconds |
 * | locality | 1 | 1 node, 2 zone, 3 none |
 * | slow start | 4 | seconds |
 * | retry | 1 | seconds |
 * | standby | 1 | 1 false, 2 true |
 * | publish | 2, 16 | the port, and the address or `::` for all |
 */
interface SetHeader {
  readonly nodeIp: Ip
  /**
   * The distinct combinations of VIP options (algorithm, affinity, and so on) in this gossip
   * record. Each encoded backend stores an index into this list instead of its own options.
   */
  readonly options: readonly (VipOptions | undefined)[]
  readonly zone?: LocalityZone | undefined
  readonly labelSinceMs?: number | undefined
}

function writeHeader(
  writer: FieldWriter,
  { nodeIp, options, zone, labelSinceMs }: SetHeader,
): void {
  const header = new FieldWriter()
  header.ip16(nodeIp)
  const hasZoneField = zone !== undefined || labelSinceMs !== undefined
  if (options.length > 0 || hasZoneField) writeOptionTable(header, options)
  if (hasZoneField) header.shortText(zone ?? '')
  if (labelSinceMs !== undefined) header.u53(labelSinceMs)
  writer.u16(header.sizeBytes)
  writer.bytes(header.finish())
}

/**
 * Decodes the header of an encoded backend list. Returns undefined if it is too short to contain
 * the publishing node's IP address.
 */
function readHeader(reader: FieldReader): SetHeader | undefined {
  const header = reader.subReader(reader.u16())
  const nodeIp = header.ip16()
  if (header.hasFailed) return undefined
  const options = readOptionTable(header)
  const zone = parseZone(Buffer.from(header.view(header.u8())).toString('latin1'))
  const labelSinceMs = header.u53()
  return { nodeIp, options, zone, labelSinceMs: header.hasFailed ? undefined : labelSinceMs }
}

/** Returns the time since which the label of a list of backends claims its DNS name. */
export function decodeLabelSinceMs({ value }: Pick<LocalRecord, 'value'>): number {
  return readHeader(new FieldReader(value))?.labelSinceMs ?? LAST_RANK_MS
}

const ENTRY_BYTES = 34
/**
 * The maximum number of different option sets in one gossip record of backends. An option set is a
 * backend's VIP options, e.g. `algorithm=maglev drain=30`.
 */
const MAX_OPTION_ENTRIES = 8
const GRACEFUL = 0xffffffff
const RESET = 0xfffffffe

/**
 * Removes duplicates from a list of VIP settings, such as `algorithm=rr`, and drops empty ones.
 * Returns each remaining item with its text form. The result is sorted by that text, so that the
 * same settings always produce the same gossip record.
 */
function distinctOptions(
  all: Iterable<VipOptions | undefined>,
): readonly (readonly [text: string, options: VipOptions])[] {
  const byText = new Map<string, VipOptions>()
  for (const options of all)
    if (options !== undefined) byText.set(formatVipOptions(options), options)
  byText.delete('')
  return [...byText].sort(([left], [right]) => (left < right ? -1 : 1))
}

function writeOptionTable(writer: FieldWriter, entries: SetHeader['options']): void {
  writer.u8(entries.length)
  writer.u8(ENTRY_BYTES)
  for (const entry of entries) {
    const options = entry ?? {}
    writer.u8(encodeEnum(ALGORITHMS, options.algorithm))
    writer.u32(options.affinitySeconds ?? 0)
    writer.u32(encodeDrain(options.drain))
    writer.u8(encodeEnum(LOCALITIES, options.locality))
    writer.u32(options.slowStartSeconds ?? 0)
    writer.u8(options.retrySeconds ?? 0)
    writer.u8(encodeEnum([false, true], options.standby))
    const target = parsePublishTarget(options.publish ?? '')
    writer.u16(target?.port ?? 0)
    writer.ip16(target?.address ?? ('::' as Ip))
  }
}

/**
 * Decodes the VIP options, such as the balancing algorithm, from the header of a gossip record that
 * lists backends. Backends can have different options, so the header has one entry for each
 * distinct set of values. Returns an empty list if the header is truncated.
 */
function readOptionTable(header: FieldReader): SetHeader['options'] {
  if (header.remainingBytes === 0) return []
  const count = header.u8()
  const sizeBytes = header.u8()
  if (sizeBytes < ENTRY_BYTES || header.remainingBytes < count * sizeBytes) return []
  return Array.from({ length: count }, () => readEntry(header.subReader(sizeBytes)))
}

/**
 * Decodes one set of load balancing options, such as the algorithm and the affinity.
 * Returns undefined if no option is set.
 */
function readEntry(entry: FieldReader): VipOptions | undefined {
  const algorithm = ALGORITHMS[entry.u8() - 1]
  const affinitySeconds = entry.u32()
  const drain = decodeDrain(entry.u32())
  const locality = LOCALITIES[entry.u8() - 1]
  const slowStartSeconds = entry.u32()
  const retrySeconds = Math.min(entry.u8(), MAX_RETRY_SECONDS)
  const standby = [false, true][entry.u8() - 1]
  const [port, address] = [toPort(entry.u16()), entry.ip16()]
  const options: VipOptions = {
    ...(algorithm !== undefined && { algorithm }),
    ...(affinitySeconds > 0 && { affinitySeconds }),
    ...(drain !== undefined && { drain }),
    ...(locality !== undefined && { locality }),
    ...(slowStartSeconds > 0 && { slowStartSeconds }),
    ...(retrySeconds > 0 && { retrySeconds }),
    ...(standby !== undefined && { standby }),
    ...(port !== undefined && { publish: formatPublishTarget({ address, port }) }),
  }
  return Object.keys(options).length === 0 ? undefined : options
}

function encodeEnum<T>(all: readonly T[], value: T | undefined): number {
  return value === undefined ? 0 : all.indexOf(value) + 1
}

function encodeDrain(drain: DrainPolicy | undefined): number {
  if (drain === 'graceful') return GRACEFUL
  return drain === 'reset' ? RESET : (drain ?? 0)
}

function decodeDrain(number: number): DrainPolicy | undefined {
  if (number === GRACEFUL) return 'graceful'
  if (number === RESET) return 'reset'
  return number === 0 ? undefined : number
}

/** The VIP, port and protocol that a list of backends serves. */
export type VipPort = Pick<BackendRecord, 'vip' | 'vipPort' | 'protocol'>

/**
 * Parses a gossip record key such as `tcp/named:/web@marathon:80` or `udp/address:10.1.2.3:53`.
 * Returns undefined if the key is malformed or not in canonical form.
 */
export function parseVipKey(text: string): VipPort | undefined {
  const match = /^(tcp|udp)\/(named|address):(.*):(\d{1,5})$/su.exec(text)
  const protocol = parseProtocol(match?.[1] ?? '')
  const [, , kind, target = '', port = ''] = match ?? []
  if (protocol === undefined) return undefined
  const [host, framework] = kind === 'named' ? splitHostAndFramework(target) : [target, 'none']
  const label = parseVipLabel(`${host}:${port}`, framework)
  if ('cause' in label) return undefined
  const identity = { vip: label.vip, vipPort: label.port, protocol }
  return vipKeyOf(identity) === text ? identity : undefined
}

function splitHostAndFramework(target: string): readonly [host: string, framework: string] {
  const at = target.lastIndexOf('@')
  const framework = target
    .slice(at + 1)
    .replaceAll('%40', '@')
    .replaceAll('%25', '%')
  return [target.slice(0, Math.max(at, 0)), framework]
}
