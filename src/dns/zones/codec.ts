/**
 * The format of gossip records of kind `names`. A node publishes one record for each task, one for
 * itself and one for the masters, and every node derives the DNS records from them. A change to one
 * task therefore costs one record of about 50 bytes. Sizes in bytes are in parentheses.
 *
 * | task | node | masters |
 * | --- | --- | --- |
 * | flags: unhealthy, Compose, isolated, from bit 0 (1) | address list with the node's IP | time of the leader change (8) |
 * | suffix | host name | leader's port, 0 without a leader (2) |
 * | framework name | Mesos agent's port, 0 without an agent (2) | address list, leader first |
 * | task name | scheduler count (1), then address list and framework name of each | |
 * | address list, agent first | | |
 * | port count (1), then each port | | |
 * | with the flag Compose: name count (1), each name; the same and an address list for its shared network | | |
 * | time count (1), then each time (8) | | |
 * | address list with the addresses that get no PTR record; absent if empty | | |
 *
 * A port consists of IP protocol (1), port (2), host port (2), name, VIP label count (1) and the
 * labels. An unknown number is 0. A string is preceded by its length (1). An address list is
 * preceded by its count (1), and each address by its family (1). Integers are big-endian. Newer
 * versions may append fields.
 */
import { FieldReader, FieldWriter } from '../../base/bytes.ts'
import { isHostName } from '../../model/dns-name.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import { MAX_NAMES_PER_TASK } from '../../model/limits.ts'
import { type Port, protocolFromNumber, protocolToNumber } from '../../model/port.ts'
import { type LocalRecord, RECORD_KINDS } from '../../model/record.ts'
import type { ComposeNames, ReportedPort, Task } from '../../model/task.ts'

/** The fields of a task from which its DNS records are built. */
export interface TaskPayload
  extends Pick<Task, 'namespace' | 'name' | 'nodeIp' | 'addresses' | 'compose'> {
  readonly kind: 'task'
  readonly ports: readonly ReportedPort[]
  readonly isUnhealthy: boolean
  /**
   * A suffix that makes the task's DNS label unique, as in Mesos-DNS. It consists of a hash of the
   * task id and the Mesos agent's number, e.g. `x7k2f-s12`.
   */
  readonly suffix: string
  /**
   * The Unix time in milliseconds of each of the task's claims on a DNS name: first its own name,
   * then the name of each of its VIPs, then its short names. The earliest claim wins a contested name.
   */
  readonly claimTimesMs?: readonly number[]
  /** The members of `addresses` that are outside the overlay, and so get no PTR record. */
  readonly addressesWithoutPtr?: readonly Ip[]
}

/** The fields of a node from which its DNS records are built. */
export interface NodeFields {
  readonly kind: 'node'
  readonly address: Ip
  readonly hostName: string
  /** The port of the node's Mesos agent. Absent if the node has none. */
  readonly agentPort?: Port
  /** The scheduler address of each Mesos framework that this node knows. */
  readonly schedulers: readonly { readonly address: Ip; readonly namespace: string }[]
}

/** The addresses of the Mesos masters and their leader, as one node reports them for use in DNS. */
export interface MasterReport {
  readonly kind: 'masters'
  /**
   * The Unix time in milliseconds at which the reporting node learned which Mesos master leads. If
   * nodes report different leaders, DNS uses the report with the latest time.
   */
  readonly sinceMs: number
  /**
   * The leading master's port, or absent if there is no leader. The leader is first in `addresses`.
   */
  readonly leaderPort?: Port
  readonly addresses: readonly Ip[]
}

/**
 * The decoded content of a gossip record from which every node generates DNS records. It describes
 * a task, a node or the Mesos masters.
 */
export type DnsPayload = TaskPayload | NodeFields | MasterReport

/**
 * The version of the gossip record format that this node writes, and the only one that it accepts.
 */
const SCHEMA = 1
const [UNHEALTHY, COMPOSE, ISOLATED] = [1, 2, 4]
/** A list's length is encoded in one byte, so longer lists are truncated. */
const MAX_LIST_LENGTH = 255
/** A task whose gossip record would be larger than this is published without its ports. */
const MAX_VALUE_BYTES = 65_536

/**
 * Encodes the DNS data of a task, a node or the Mesos masters as a gossip record.
 *
 * @param key `node`, `masters`, or a key that starts with `task/` and is unique on the node
 */
export function encodePayload(key: string, source: DnsPayload): LocalRecord {
  const writer = new FieldWriter()
  switch (source.kind) {
    case 'task':
      writeTask(writer, source)
      if (writer.sizeBytes > MAX_VALUE_BYTES) return encodePayload(key, { ...source, ports: [] })
      break
    case 'node':
      writeAddresses(writer, [source.address])
      writer.shortText(source.hostName)
      writer.u16(source.agentPort ?? 0)
      writeList(writer, source.schedulers, ({ address, namespace }) => {
        writeAddresses(writer, [address])
        writer.shortText(namespace)
      })
      break
    case 'masters':
      writer.u53(Math.floor(source.sinceMs))
      writer.u16(source.leaderPort ?? 0)
      writeAddresses(writer, source.addresses)
      break
  }
  return { kind: RECORD_KINDS.names, schema: SCHEMA, key, value: writer.finish() }
}

function writeTask(writer: FieldWriter, task: TaskPayload): void {
  const { isUnhealthy, compose } = task
  writer.u8(
    (isUnhealthy ? UNHEALTHY : 0) | (compose ? COMPOSE : 0) | (compose?.isIsolated ? ISOLATED : 0),
  )
  for (const text of [task.suffix, task.namespace, task.name]) writer.shortText(text)
  writeAddresses(writer, [task.nodeIp, ...task.addresses])
  writeList(writer, task.ports, ({ protocol, port, hostPort, name, vips }) => {
    writer.u8(protocolToNumber(protocol))
    writer.u16(port ?? 0)
    writer.u16(hostPort ?? 0)
    writer.shortText(name ?? '')
    writeList(writer, vips, (vip) => writer.shortText(vip))
  })
  if (compose) {
    writeList(writer, compose.names, (name) => writer.shortText(name))
    writeList(writer, compose.shared?.names ?? [], (name) => writer.shortText(name))
    writeAddresses(writer, compose.shared?.addresses ?? [])
  }
  const { claimTimesMs, addressesWithoutPtr } = task
  if (claimTimesMs || addressesWithoutPtr)
    writeList(writer, claimTimesMs ?? [], (sinceMs) => writer.u53(sinceMs))
  if (addressesWithoutPtr) writeAddresses(writer, addressesWithoutPtr)
}

function writeAddresses(writer: FieldWriter, addresses: readonly Ip[]): void {
  writeList(writer, addresses, (address) => {
    writer.u8(familyOf(address))
    writer.ip(address)
  })
}

function writeList<T>(writer: FieldWriter, all: readonly T[], write: (item: T) => void): void {
  const written = all.slice(0, MAX_LIST_LENGTH)
  writer.u8(written.length)
  for (const item of written) write(item)
}

/**
 * Decodes the DNS data in a gossip record. Returns undefined for an unknown key or format version,
 * or for a malformed value. Never throws.
 */
export function decodePayload(
  record: Pick<LocalRecord, 'key' | 'schema' | 'value'>,
): DnsPayload | undefined {
  if (record === lastDecoded?.record) return lastDecoded.payload
  const reader = new FieldReader(record.value)
  const source = readNameSource(reader, record.key)
  const payload = record.schema === SCHEMA && !reader.hasFailed ? source : undefined
  lastDecoded = { record, payload }
  return payload
}

/**
 * The last result of {@link decodePayload}. A new gossip record is decoded several times
 * in a row: to validate it, to check its ports, and to build its DNS records.
 */
let lastDecoded: { readonly record: object; readonly payload: DnsPayload | undefined } | undefined

function readNameSource(reader: FieldReader, key: string): DnsPayload | undefined {
  if (key === 'node') return readNode(reader)
  if (key !== 'masters') return key.startsWith('task/') ? readTask(reader) : undefined
  const sinceMs = reader.u53()
  const leaderPort = reader.port()
  const addresses = readAddresses(reader)
  return { kind: 'masters', sinceMs, ...(leaderPort && { leaderPort }), addresses }
}

function readNode(reader: FieldReader): NodeFields | undefined {
  const [address] = readAddresses(reader)
  const hostName = reader.shortText()
  const agentPort = reader.port()
  const schedulers = readList(reader, () => {
    const [scheduler] = readAddresses(reader)
    const namespace = reader.shortText()
    return scheduler && { address: scheduler, namespace }
  })
  return address && { kind: 'node', address, hostName, ...(agentPort && { agentPort }), schedulers }
}

function readTask(reader: FieldReader): TaskPayload | undefined {
  const flags = reader.u8()
  const [suffix, namespace, name] = [reader.shortText(), reader.shortText(), reader.shortText()]
  const [nodeIp, ...addresses] = readAddresses(reader)
  const ports = readList(reader, () => readPort(reader))
  if (nodeIp === undefined) return undefined
  const task: TaskPayload = {
    kind: 'task',
    isUnhealthy: (flags & UNHEALTHY) !== 0,
    suffix,
    namespace,
    name,
    nodeIp,
    addresses,
    ports,
  }
  if (flags & COMPOSE) Object.assign(task, { compose: readCompose(reader, flags) })
  if (reader.remainingBytes === 0) return task
  // The remaining fields are optional, so a fault in them does not invalidate the record.
  const rest = reader.subReader(reader.remainingBytes)
  const claimTimesMs = readList(rest, () => rest.u53())
  // `Object.assign` is several times faster than spread syntax, and this runs for every task.
  if (!rest.hasFailed && claimTimesMs.length > 0) Object.assign(task, { claimTimesMs })
  if (rest.remainingBytes === 0) return task
  const addressesWithoutPtr = readAddresses(rest)
  if (rest.hasFailed || addressesWithoutPtr.length === 0) return task
  return Object.assign(task, { addressesWithoutPtr })
}

function readCompose(reader: FieldReader, flags: number): ComposeNames {
  const readNames = () =>
    readList(reader, () => reader.shortText())
      .filter(isHostName)
      .slice(0, MAX_NAMES_PER_TASK)
  const names = readNames()
  const shared = { names: readNames(), addresses: readAddresses(reader) }
  const isIsolated = (flags & ISOLATED) !== 0
  return { names, isIsolated, ...(shared.addresses.length > 0 && { shared }) }
}

function readPort(reader: FieldReader): ReportedPort | undefined {
  const protocol = protocolFromNumber(reader.u8())
  const [port, hostPort, name] = [reader.port(), reader.port(), reader.shortText()]
  const vips = readList(reader, () => reader.shortText())
  if (protocol === undefined) return undefined
  return {
    protocol,
    ...(port && { port }),
    ...(hostPort && { hostPort }),
    ...(name && { name }),
    vips,
  }
}

function readAddresses(reader: FieldReader): readonly Ip[] {
  return readList(reader, () => reader.ip(reader.u8() === 4 ? 4 : 6))
}

/** Decodes a length-prefixed list, skipping the items for which `read` returns undefined. */
function readList<T>(reader: FieldReader, read: () => T | undefined): readonly T[] {
  const all: T[] = []
  for (let count = reader.u8(); count > 0 && !reader.hasFailed; count--) {
    const item = read()
    if (item !== undefined) all.push(item)
  }
  return all.slice() // The copy has no spare capacity, which adds up over many lists.
}
