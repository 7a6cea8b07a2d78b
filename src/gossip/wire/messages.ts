/**
 * The messages that nodes exchange. `codec.ts` encodes them and `docs/design/gossip.md` specifies
 * the bytes. All state about the cluster comes from signed messages, so a node can forward it but
 * not forge it.
 *
 * Never rename a message's `kind`: it is a metric label, and signatures cover it.
 */

import type { Endpoint } from '../../model/endpoint.ts'
import type { NodeId } from '../../model/node.ts'

/**
 * The newest protocol that this daemon speaks. A release raises it when it adds a request or a record
 * that peers must understand, and uses the addition only with members that advertise that version.
 */
export const PROTOCOL_VERSION = 1

/** A 64-bit hash of all or part of a member list, as two unsigned 32-bit halves. */
export interface MemberDigest {
  readonly high: number
  readonly low: number
}

/** A SWIM ping. It carries a hash of the sender's member list, so that differences are detected. */
export interface Ping {
  readonly kind: 'ping'
  readonly sequence: number
  readonly digest: MemberDigest
  /**
   * Set if the sender's host has no traffic other than gossip, so peers may ping it less often.
   * Older navstar versions never set this field.
   */
  readonly isIdle?: true
}

/** The response to a ping, with the same sequence number. */
export interface SwimPingAck extends Omit<Ping, 'kind'> {
  readonly kind: 'ack'
}

/** Requests that the receiver ping `subject` on the sender's behalf (SWIM's ping-req). */
export interface PingRequest {
  readonly kind: 'ping-request'
  readonly sequence: number
  readonly subject: NodeId
}

/** The result of an indirect ping: an ack, or a nack if the target did not respond in time. */
export interface PingResult {
  readonly kind: 'ping-report'
  readonly sequence: number
  readonly isAcked: boolean
}

/**
 * An update of one node's gossip records. Each node numbers its changes with an increasing version.
 * This message carries the changes after version `from`, up to and including version `through`.
 */
export interface DeltaMessage {
  readonly kind: 'delta'
  readonly signedDigest: SignedDigest
  /**
   * The base version of this update. The receiver must already have the node's records up to this
   * version. 0 means a full update, which contains all of the node's records.
   */
  readonly from: number
  /**
   * The version number of the last change that this message covers. A large update is split into
   * several messages, and only the last one reaches `signedDigest.version`.
   */
  readonly through: number
  /** The propagation delay so far: the time since the originating node changed its records. */
  readonly ageMs: number
  readonly records: readonly VersionedRecord[]
}

/**
 * Announces, for some nodes, the newest version of their records that the sender has. A receiver
 * with an older version can then request the changes. This is Plumtree's IHAVE message.
 */
export interface VersionNotice {
  readonly kind: 'have'
  readonly entries: readonly { readonly node: NodeId; readonly version: number }[]
}

/** A request for one node's records that are newer than the version that the requester has. */
export interface DeltaRequest {
  readonly node: NodeId
  readonly storedVersion: number
  /**
   * A large transfer of records is split into several replies. This flag is true if the requester
   * has already received some of them. The next reply must then continue after `storedVersion`
   * instead of starting over.
   */
  readonly isStaged: boolean
}

/**
 * Requests record changes that the sender has missed. If `isGraft` is true, it also asks the
 * receiver to push all future changes to the sender (Plumtree's GRAFT).
 */
export interface RecordRequest {
  readonly kind: 'want'
  readonly isGraft: boolean
  readonly entries: readonly DeltaRequest[]
}

/** Requests the latest SWIM alive and suspect messages about the listed nodes. */
export interface StateRequest {
  readonly kind: 'want-members'
  readonly nodes: readonly NodeId[]
}

/**
 * The first message of a comparison of two member lists (anti-entropy). The sender groups its
 * members by the first hex digit of their node ids, and sends a hash of each of the 16 groups.
 */
export interface SyncStart {
  readonly kind: 'sync-open'
  readonly digests: readonly MemberDigest[]
}

/**
 * The second message with which two nodes compare their member lists (anti-entropy). The first
 * message has one hash per group of members, grouped by the first hex digit of the node id. For
 * each group that differs, this message has 16 finer hashes, one per second hex digit.
 */
export interface SyncRanges {
  readonly kind: 'sync-ranges'
  readonly ranges: readonly {
    readonly digit: number
    readonly digests: readonly MemberDigest[]
  }[]
}

/**
 * A summary of one member's state. Two nodes exchange these summaries to find differences between
 * their member lists (anti-entropy).
 */
export interface MemberSummary {
  readonly node: NodeId
  readonly incarnation: number
  readonly isSuspected: boolean
  readonly storedVersion: number
}

/**
 * The third message of a comparison of two member lists (anti-entropy). It lists the sender's view
 * of each member in the groups whose hashes still differ.
 */
export interface SyncMembers {
  readonly kind: 'sync-rows'
  readonly ranges: readonly number[]
  readonly rows: readonly MemberSummary[]
}

/**
 * The reply to a request to join the cluster. It lists the sender and a sample of its alive peers.
 */
export interface JoinResponse {
  readonly kind: 'welcome'
  readonly aliveMessages: readonly AliveMessage[]
}

/**
 * Asks whether another host already uses the sender's node id, as happens after a disk is cloned.
 */
export interface CloneQuery {
  readonly kind: 'clone-query'
  readonly node: NodeId
}

/** An RPC request or response, handled by `../rpc.ts`. A response repeats the sequence number. */
export interface RpcMessage<Kind> {
  readonly kind: Kind
  readonly sequence: number
  readonly body: Uint8Array
}

/** Any message that can appear in a packet. */
export type Message =
  | Ping
  | SwimPingAck
  | PingRequest
  | PingResult
  | AliveMessage
  | SuspectMessage
  | DeltaMessage
  | VersionNotice
  | RecordRequest
  | StateRequest
  /**
   * Plumtree's PRUNE: the sender received a broadcast twice, and asks the receiver to stop pushing
   * broadcasts to it.
   */
  | { readonly kind: 'prune' }
  | SyncStart
  | SyncRanges
  | SyncMembers
  /**
   * Ends a comparison of two member lists (anti-entropy). `isPartial` is set if the sender has not
   * finished fetching the cluster's members and records since it started. Older navstar versions
   * never set this flag.
   */
  | { readonly kind: 'sync-end'; readonly isPartial?: true }
  /** Asks to join the cluster. The receiver replies with a sample of its members. */
  | { readonly kind: 'join'; readonly aliveMessage: AliveMessage }
  | JoinResponse
  /** Prompts the receiver to poll its Mesos agent, because a master reported a task change. */
  | { readonly kind: 'hint' }
  | EvictionMessage
  | CloneQuery
  | RpcMessage<'request'>
  | RpcMessage<'response'>

export type MessageKind = Message['kind']

/**
 * The number of hash rings in which all nodes are arranged. A node's gossip neighbours are the
 * nodes before and after it in each ring (`../engine/rings.ts`).
 */
export const RING_COUNT = 4

/**
 * SWIM's alive message, in which a node announces its address and public key. A message with a
 * higher `incarnation` number replaces an earlier one.
 */
export interface AliveMessage {
  readonly kind: 'alive'
  /** The node's {@link PROTOCOL_VERSION}. It may be higher than this node's. */
  readonly protocol: number
  readonly node: NodeId
  /** The Ed25519 public key, 32 bytes. The node id is its hash. */
  readonly publicKey: Uint8Array
  readonly endpoint: Endpoint
  readonly incarnation: number
  readonly isLeaving: boolean
  /** Shows which cluster key the node had when it signed the message. See `KeyRing.isRevoked`. */
  readonly keyProof: Uint8Array
  /** The Ed25519 signature by {@link node} over all other fields. */
  readonly signature: Uint8Array
}

/**
 * SWIM's suspect message: node `subject` did not answer the pings of node `reporter`. The subject
 * can refute it by sending an alive message with a higher `incarnation` number.
 */
export interface SuspectMessage {
  readonly kind: 'suspect'
  readonly subject: NodeId
  readonly incarnation: number
  readonly reporter: NodeId
  /** The Ed25519 signature by {@link reporter}, the node whose probe failed. */
  readonly signature: Uint8Array
}

/**
 * Declares the member `subject` permanently gone. Each node removes it from the member list as soon
 * as that node considers it dead.
 */
export interface EvictionMessage {
  readonly kind: 'eviction'
  readonly subject: NodeId
  readonly incarnation: number
  readonly issuer: NodeId
  /** The Ed25519 signature by {@link issuer}, the node that ordered the eviction. */
  readonly signature: Uint8Array
}

/**
 * A hash of all gossip records of one node, signed by that node after each change. A receiver uses
 * it to verify that its copy of the records is authentic and complete.
 */
export interface SignedDigest {
  readonly kind: 'digest'
  readonly node: NodeId
  readonly version: number
  /**
   * The node has purged its deletion markers (tombstones) up to this version. A peer with an older
   * copy may have missed deletions, so it must fetch all records again.
   */
  readonly tombstoneHorizon: number
  /** The node's records are divided into 2^bucketBits buckets, which are hashed separately. */
  readonly bucketBits: number
  /**
   * The SHA-256 hash of all of the node's records, 32 bytes, as `NodeRecordSet.digest` computes it.
   */
  readonly digest: Uint8Array
  /** The Ed25519 signature by {@link node}, which published the records. */
  readonly signature: Uint8Array
}

/** Any message that carries its author's signature. */
export type SignedMessage = AliveMessage | SuspectMessage | EvictionMessage | SignedDigest

/** A signed message without its signature. */
export type UnsignedMessage<S extends SignedMessage> = Omit<S, 'signature'>

/** Signs this node's messages and verifies those of peers. Both operations are deterministic. */
export interface MessageSigner {
  readonly node: NodeId
  readonly publicKey: Uint8Array
  /** The value for this node's next alive message. It changes with the cluster key. */
  readonly keyProof: Uint8Array
  sign<S extends SignedMessage>(signedMessage: UnsignedMessage<S>): S
  /**
   * Verifies the signature. For an alive message it also checks that the node id matches the key.
   *
   * @param publicKey the key of the node that must have signed the message
   */
  isValid(signedMessage: SignedMessage, publicKey: Uint8Array): boolean
}

/**
 * A gossip record as it is sent to peers, with the version number of its latest change. A deleted
 * record is sent with `isDeleted` set.
 */
export interface VersionedRecord {
  readonly kind: number
  readonly schema: number
  readonly key: string
  readonly version: number
  readonly isDeleted: boolean
  /** The record's value, which is empty if the record is deleted. */
  readonly value: Uint8Array
}
