/**
 * The binary encoding of messages and records, and the byte strings that signatures cover. A
 * message is a kind number (u8), a body length (u32) and the body. Decoders skip unknown kinds and
 * trailing fields, so the format can grow without breaking a mixed cluster. Existing layouts must
 * not change.
 *
 * **Source:** `docs/design/gossip.md`, Bytes
 */

import { hash } from 'node:crypto'
import {
  encodedSize,
  encodeLayout,
  type FieldCodec,
  FieldReader,
  FieldWriter,
  type FormatCodec,
} from '../../base/bytes.ts'
import type { NodeId } from '../../model/node.ts'
import { MAX_RECORD_KEY_BYTES, MAX_RECORD_VALUE_BYTES } from '../../model/record.ts'
import type {
  AliveMessage,
  DeltaRequest,
  EvictionMessage,
  MemberDigest,
  MemberSummary,
  Message,
  MessageKind,
  SignedDigest,
  SignedMessage,
  SuspectMessage,
  SyncRanges,
  UnsignedMessage,
  VersionedRecord,
  VersionNotice,
} from './messages.ts'

/** The maximum size of the body of an RPC request or response. */
export const MAX_RPC_BODY_BYTES = 1_048_576

/** The length of an Ed25519 signature. **Source:** RFC 8032 §5.1.6 */
export const SIGNATURE_BYTES = 64

/** The length of an Ed25519 public key. **Source:** RFC 8032 §5.1.5 */
export const PUBLIC_KEY_BYTES = 32

/** A node's records are hashed into at most 2^16 buckets, enough for four million records. */
const MAX_BUCKET_BITS = 16
const SHA256_BYTES = 32
const RANGE_COUNT = 16

type Layouts = { readonly [K in MessageKind]: FormatCodec<Extract<Message, { kind: K }>> }

/**
 * For each kind of signed gossip message, the binary layout of the fields that the signature
 * covers. The signature also covers the kind's name, such as `alive`, so these names must
 * never change.
 */
const SIGNED: {
  readonly [S in SignedMessage as S['kind']]: FormatCodec<UnsignedMessage<S>>
} = {
  alive: (to, value) => ({
    kind: 'alive',
    protocol: to.u8(value.protocol),
    node: to.node(value.node),
    publicKey: to.bytes(value.publicKey, PUBLIC_KEY_BYTES),
    endpoint: to.endpoint(value.endpoint),
    incarnation: to.u53(value.incarnation),
    isLeaving: to.flag(value.isLeaving),
    keyProof: to.bytes16(value.keyProof),
  }),
  suspect: (to, value) => ({
    kind: 'suspect',
    subject: to.node(value.subject),
    incarnation: to.u53(value.incarnation),
    reporter: to.node(value.reporter),
  }),
  eviction: (to, value) => ({
    kind: 'eviction',
    subject: to.node(value.subject),
    incarnation: to.u53(value.incarnation),
    issuer: to.node(value.issuer),
  }),
  digest: (to, value) => ({
    kind: 'digest',
    node: to.node(value.node),
    version: to.u53(value.version),
    tombstoneHorizon: to.u53(value.tombstoneHorizon),
    bucketBits: to.u8(value.bucketBits, MAX_BUCKET_BITS),
    digest: to.bytes(value.digest, SHA256_BYTES),
  }),
}

const aliveMessage: FormatCodec<AliveMessage> = (to, value) => ({
  ...SIGNED.alive(to, value),
  signature: to.bytes(value.signature, SIGNATURE_BYTES),
})

const signedDigest: FormatCodec<SignedDigest> = (to, value) => ({
  ...SIGNED.digest(to, value),
  signature: to.bytes(value.signature, SIGNATURE_BYTES),
})

const record: FormatCodec<VersionedRecord> = (to, value) => {
  const kind = to.u16(value.kind)
  const schema = to.u16(value.schema)
  const isDeleted = to.flag(value.isDeleted)
  return {
    kind,
    schema,
    isDeleted,
    version: to.u53(value.version),
    key: to.text(value.key, MAX_RECORD_KEY_BYTES),
    value: to.bytes32(value.value, isDeleted ? 0 : MAX_RECORD_VALUE_BYTES),
  }
}

const nodeId: FormatCodec<NodeId> = (to, value) => to.node(value)
const digest: FormatCodec<MemberDigest> = (to, value) => to.digest(value)
const digestsOf = (to: FieldCodec, values: readonly MemberDigest[]) =>
  to.times(RANGE_COUNT, digest, values)

const haveEntry: FormatCodec<VersionNotice['entries'][number]> = (to, { node, version }) => ({
  node: to.node(node),
  version: to.u53(version),
})

const wantEntry: FormatCodec<DeltaRequest> = (to, { node, storedVersion, isStaged }) => ({
  node: to.node(node),
  storedVersion: to.u53(storedVersion),
  isStaged: to.flag(isStaged),
})

const range: FormatCodec<SyncRanges['ranges'][number]> = (to, { digit, digests }) => ({
  digit: to.u8(digit, RANGE_COUNT - 1),
  digests: digestsOf(to, digests),
})

const rangeNumber: FormatCodec<number> = (to, value) => to.u8(value)

const row: FormatCodec<MemberSummary> = (
  to,
  { node, incarnation, isSuspected, storedVersion },
) => ({
  node: to.node(node),
  incarnation: to.u53(incarnation),
  isSuspected: to.flag(isSuspected),
  storedVersion: to.u53(storedVersion),
})

/**
 * The binary layout of each message kind. The order defines the kind numbers on the wire (from 1),
 * so new kinds must be appended.
 */
const LAYOUTS: Layouts = {
  ping: (to, { sequence, digest, isIdle = false }) => ({
    kind: 'ping',
    sequence: to.u32(sequence),
    digest: to.digest(digest),
    ...(to.lastFlag(isIdle) && { isIdle: true }),
  }),
  ack: (to, { sequence, digest, isIdle = false }) => ({
    kind: 'ack',
    sequence: to.u32(sequence),
    digest: to.digest(digest),
    ...(to.lastFlag(isIdle) && { isIdle: true }),
  }),
  'ping-request': (to, { sequence, subject }) => ({
    kind: 'ping-request',
    sequence: to.u32(sequence),
    subject: to.node(subject),
  }),
  'ping-report': (to, { sequence, isAcked }) => ({
    kind: 'ping-report',
    sequence: to.u32(sequence),
    isAcked: to.flag(isAcked),
  }),
  alive: aliveMessage,
  suspect: (to, value): SuspectMessage => ({
    ...SIGNED.suspect(to, value),
    signature: to.bytes(value.signature, SIGNATURE_BYTES),
  }),
  delta: (to, value) => ({
    kind: 'delta',
    signedDigest: to.part(signedDigest, value.signedDigest),
    from: to.u53(value.from),
    through: to.u53(value.through),
    ageMs: to.u32(value.ageMs),
    records: to.list('u32', record, value.records),
  }),
  have: (to, { entries }) => ({
    kind: 'have',
    entries: to.list('u16', haveEntry, entries),
  }),
  want: (to, { isGraft, entries }) => ({
    kind: 'want',
    isGraft: to.flag(isGraft),
    entries: to.list('u16', wantEntry, entries),
  }),
  'want-members': (to, { nodes }) => ({
    kind: 'want-members',
    nodes: to.list('u16', nodeId, nodes),
  }),
  prune: () => ({ kind: 'prune' }),
  'sync-open': (to, { digests }) => ({ kind: 'sync-open', digests: digestsOf(to, digests) }),
  'sync-ranges': (to, { ranges }) => ({
    kind: 'sync-ranges',
    ranges: to.list('u8', range, ranges),
  }),
  'sync-rows': (to, { ranges, rows }) => ({
    kind: 'sync-rows',
    ranges: to.list('u16', rangeNumber, ranges),
    rows: to.list('u32', row, rows),
  }),
  join: (to, value) => ({ kind: 'join', aliveMessage: to.part(aliveMessage, value.aliveMessage) }),
  welcome: (to, { aliveMessages }) => ({
    kind: 'welcome',
    aliveMessages: to.list('u8', aliveMessage, aliveMessages),
  }),
  'sync-end': (to, { isPartial = false }) => ({
    kind: 'sync-end',
    ...(to.lastFlag(isPartial) && { isPartial: true }),
  }),
  hint: () => ({ kind: 'hint' }),
  eviction: (to, value): EvictionMessage => ({
    ...SIGNED.eviction(to, value),
    signature: to.bytes(value.signature, SIGNATURE_BYTES),
  }),
  'clone-query': (to, { node }) => ({ kind: 'clone-query', node: to.node(node) }),
  request: (to, { sequence, body }) => ({
    kind: 'request',
    sequence: to.u32(sequence),
    body: to.bytes32(body, MAX_RPC_BODY_BYTES),
  }),
  response: (to, { sequence, body }) => ({
    kind: 'response',
    sequence: to.u32(sequence),
    body: to.bytes32(body, MAX_RPC_BODY_BYTES),
  }),
}

/** Encodes a gossip record for the wire. The same bytes go into the hash that its node signs. */
export function encodeRecord(value: VersionedRecord): Uint8Array {
  return encodeLayout(record, value)
}

const recordScratch = new FieldWriter()

/** Returns the SHA-256 of a gossip record's wire encoding, as a Latin-1 string. */
export function hashRecord(value: VersionedRecord): string {
  return hash('sha256', recordScratch.overwrite(record, value), 'binary')
}

/**
 * Returns the bytes that a signature covers: `navstar <kind> 1`, the cluster id and all fields
 * before the signature. The prefix makes a signature invalid for any other kind or cluster.
 */
export function signedBytes(
  signedMessage: UnsignedMessage<SignedMessage>,
  clusterId: string,
): Uint8Array {
  const { kind } = signedMessage
  return encodeLayout((to, value) => {
    to.text(`navstar ${kind} 1`, 0)
    to.text(clusterId, 0)
    return (SIGNED[kind] as FormatCodec<UnsignedMessage<SignedMessage>>)(to, value)
  }, signedMessage)
}

/** The size of the kind number and body length that precede each message. */
export const MESSAGE_HEADER_BYTES = 5

/** All message kinds in the order of their wire numbers, which start at 1. */
export const MESSAGE_KINDS: readonly MessageKind[] = Object.keys(LAYOUTS) as MessageKind[]

const NUMBERS = new Map(MESSAGE_KINDS.map((kind, index) => [kind, index + 1]))

/** Returns the encoded size of a message in bytes, including its header. */
export function messageSize(message: Message): number {
  return MESSAGE_HEADER_BYTES + encodedSize(layoutOf(message.kind), message)
}

/**
 * Encodes messages back to back.
 *
 * @throws RangeError when a number or a count does not fit its field, which is a bug
 */
export function encodeMessages(messages: readonly Message[]): Uint8Array {
  const sizes = messages.map(messageSize)
  const writer = new FieldWriter(sizes.reduce((sum, size) => sum + size, 0))
  messages.forEach((message, index) => {
    writer.u8(NUMBERS.get(message.kind) ?? 0)
    writer.u32((sizes[index] ?? 0) - MESSAGE_HEADER_BYTES)
    layoutOf(message.kind)(writer, message)
  })
  return writer.finish()
}

/** The decoded content of one datagram or frame. */
export interface DecodedMessages {
  readonly messages: Message[]
  /** The number of malformed messages. Messages of unknown kinds are skipped and not counted. */
  readonly unreadable: number
}

/**
 * Decodes messages, skipping unknown kinds and trailing fields from newer versions. It never
 * throws, and its memory use is proportional to the size of the input.
 */
export function decodeMessages(bytes: Uint8Array): DecodedMessages {
  const reader = new FieldReader(bytes)
  const messages: Message[] = []
  let unreadable = 0
  while (reader.remainingBytes > 0) {
    const kind = MESSAGE_KINDS[reader.u8() - 1]
    const body = reader.subReader(reader.u32())
    if (reader.hasFailed) return { messages, unreadable: unreadable + 1 }
    if (kind === undefined) continue
    const message = body.part(layoutOf(kind))
    if (body.hasFailed) unreadable++
    else messages.push(message)
  }
  return { messages, unreadable }
}

function layoutOf(kind: MessageKind): FormatCodec<Message> {
  return LAYOUTS[kind] as FormatCodec<Message>
}
