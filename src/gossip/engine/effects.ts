/**
 * The inputs and outputs of the gossip engine. The engine performs no I/O: it consumes
 * `EngineInput` values and returns `Effect` values, which the daemon or the
 * simulator then carries out.
 */
import type { Endpoint } from '../../model/endpoint.ts'
import type { Member, NodeId } from '../../model/node.ts'
import type {
  ClusterRecord,
  GossipRecordId,
  LocalRecord,
  LocalRecordId,
} from '../../model/record.ts'
import type { AliveMessage, Message, MessageKind } from '../wire/messages.ts'

/**
 * The recipient of a message. `node` is absent when this node contacts an address in order to join
 * the cluster, and does not know the node id at that address yet.
 */
export interface Recipient {
  readonly node?: NodeId
  readonly endpoint: Endpoint
}

/** How a message is sent: `datagram` is UDP (small, unreliable) and `stream` is TCP (ordered). */
export type Channel = 'datagram' | 'stream'

export type EngineInput =
  /**
   * Starts gossiping. To join the cluster, the node contacts the configured `seeds` and the
   * `members` that it saved before its last restart.
   */
  | {
      readonly kind: 'start'
      readonly seeds: readonly Endpoint[]
      readonly members: readonly AliveMessage[]
      /**
       * True if this node has lost its saved member list. The node may then have peers even if
       * `seeds` and `members` are both empty.
       */
      readonly mayHaveUnknownPeers?: boolean
    }
  /** Replaces the seeds, because a seed's DNS name has other addresses now. */
  | { readonly kind: 'seeds'; readonly seeds: readonly Endpoint[] }
  /** The engine's earliest timer is due. */
  | { readonly kind: 'tick' }
  /** The messages of one datagram or stream frame have arrived. */
  | {
      readonly kind: 'received'
      readonly from: NodeId
      readonly endpoint: Endpoint
      readonly messages: readonly Message[]
    }
  /**
   * Changes the key-value records that this node publishes by gossip. An undefined value deletes a
   * record. `isComplete` is false while the node is still loading its records after a restart, and
   * deletions are postponed during that time.
   */
  | {
      readonly kind: 'publish'
      readonly changes: Iterable<readonly [LocalRecordId, LocalRecord | undefined]>
      readonly isComplete: boolean
      /**
       * The record kinds that this node is still loading after a restart. Records of these kinds
       * from before the restart stay published until loading has finished.
       */
      readonly openKinds?: ReadonlySet<number>
    }
  /** This host's non-gossip traffic stopped or resumed. Initially the host counts as busy. */
  | { readonly kind: 'traffic'; readonly isIdle: boolean }
  /** Load-balanced connections to `node` failed, so the engine probes it immediately. */
  | { readonly kind: 'report'; readonly node: NodeId }
  /**
   * A Mesos master reported a task change on `node`. Gossip asks that node to poll its Mesos agent.
   */
  | { readonly kind: 'hint'; readonly node: NodeId }
  /**
   * An operator or a Mesos master declared `node` permanently gone. Unless it is alive, gossip
   * removes it from the member lists of all nodes.
   */
  | { readonly kind: 'forget'; readonly node: NodeId }
  /** The cluster key has been rotated. Revoked members are removed, whatever their state. */
  | { readonly kind: 'revocations-changed' }
  /** A TCP connection to a peer failed or broke, so messages sent over it may be lost. */
  | { readonly kind: 'unreachable'; readonly to: Recipient }
  /** This node's advertised endpoint changed. */
  | { readonly kind: 'moved'; readonly endpoint: Endpoint }
  /** This node leaves the cluster permanently. */
  | { readonly kind: 'leave' }

/** A notification from the gossip protocol, such as a member joining, for metrics and logs. */
export type EngineEvent =
  | { readonly kind: 'probe-sent'; readonly node: NodeId; readonly isIndirect: boolean }
  | { readonly kind: 'probe-answered'; readonly node: NodeId; readonly rttMs: number }
  /** A node has answered neither direct nor indirect pings so far, and may soon be suspect. */
  | { readonly kind: 'probe-overdue'; readonly node: NodeId }
  /**
   * A node answered an indirect ping, which a peer sent on this node's behalf. It answered none of
   * this node's direct pings.
   */
  | { readonly kind: 'probe-relayed'; readonly node: NodeId }
  | { readonly kind: 'probe-missed'; readonly node: NodeId }
  | { readonly kind: 'stalled'; readonly lateMs: number }
  | { readonly kind: 'suspected'; readonly node: NodeId; readonly reporter: NodeId }
  | { readonly kind: 'refuted'; readonly node: NodeId }
  | { readonly kind: 'dead'; readonly node: NodeId }
  | { readonly kind: 'left'; readonly node: NodeId }
  | { readonly kind: 'joined'; readonly node: NodeId }
  | { readonly kind: 'forgotten'; readonly node: NodeId }
  | { readonly kind: 'revoked'; readonly node: NodeId }
  | {
      readonly kind: 'evicted'
      readonly node: NodeId
      readonly issuer: NodeId
      /**
       * True if the eviction has not taken effect yet. An evicted member stays in the member list
       * until this node also considers it dead.
       */
      readonly isPending: boolean
    }
  | { readonly kind: 'self-refuted'; readonly reporter: NodeId; readonly incarnation: number }
  | { readonly kind: 'isolated'; readonly isIsolated: boolean }
  | {
      readonly kind: 'delta-applied'
      readonly node: NodeId
      /** The propagation delay: the time since the originating node changed its records. */
      readonly ageMs: number
      /**
       * True if all of a node's records were transferred, not just its latest changes. The records
       * may then be old, so `ageMs` does not measure the propagation delay.
       */
      readonly isFull: boolean
    }
  /** An update of a member's records exceeds its quota. The member's earlier records stay in use. */
  | { readonly kind: 'over-quota'; readonly node: NodeId }
  /** The number of this node's records that it cannot publish has changed. `example` describes one of them. */
  | { readonly kind: 'withheld'; readonly count: number; readonly example: string }
  | { readonly kind: 'hinted'; readonly from: NodeId }
  /**
   * The host at `endpoint` started with a copy of this node's private key, e.g. from a cloned disk.
   * That host will generate a new key.
   */
  | { readonly kind: 'cloned'; readonly endpoint: Endpoint }
  | {
      readonly kind: 'rejected'
      readonly from: NodeId
      readonly reason: RejectReason
      readonly message: MessageKind
    }

/** The reason for rejecting a peer's message. The values are metric labels. */
export type RejectReason =
  | 'bad-signature'
  | 'wrong-digest'
  | 'unknown-node'
  | 'gap'
  | 'own-record'
  | 'forgotten-node'
  | 'revoked-node'
  | 'too-large'

/**
 * An output of the I/O-free gossip engine that the daemon must carry out, such as sending a
 * message.
 */
export type Effect =
  | {
      readonly kind: 'send'
      readonly to: Recipient
      readonly channel: Channel
      readonly messages: readonly Message[]
    }
  /** Replicated records changed. An undefined value means that the record was deleted. */
  | {
      readonly kind: 'records'
      readonly changes: readonly (readonly [GossipRecordId, ClusterRecord | undefined])[]
    }
  | {
      readonly kind: 'members'
      readonly changes: readonly (readonly [NodeId, Member | undefined])[]
    }
  /**
   * This node's first attempt to join the cluster has ended, but the node has not received all of
   * the cluster's members and records.
   */
  | { readonly kind: 'settled' }
  /** This node has fetched the cluster's current members and records after startup. */
  | { readonly kind: 'complete' }
  | { readonly kind: 'event'; readonly event: EngineEvent }
