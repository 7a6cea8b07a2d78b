/**
 * Exports the gossip engine's knowledge of each node for saving, and restores it after a restart.
 * The engine verified this data when it first arrived, so restoring it checks no signature and
 * sends no message. `../identity/cluster-journal.ts` stores the data on disk.
 */
import type { NodeId } from '../../model/node.ts'
import type { AliveMessage, NodeRecordsDelta, SuspectMessage } from '../wire/messages.ts'
import type { GossipEngineSharedState } from './context.ts'
import type { RecordReplicaStore } from './replication/replicas.ts'
import type { MemberEvictionProtocol } from './swim/evictions.ts'
import type { MembershipUpdateHandler } from './swim/updates.ts'

/** The saved knowledge of one node. A later entry for the same node updates an earlier one. */
export interface SavedNodeState {
  readonly node: NodeId
  /**
   * The node's SWIM alive message, the suspect messages about it, and the changes to its records,
   * in that order. The list is empty if the node was removed from the member list.
   */
  readonly messages: readonly (AliveMessage | SuspectMessage | NodeRecordsDelta)[]
  readonly isDead: boolean
  /** The SWIM incarnation number with which the node was removed from the member list, or 0. */
  readonly removedIncarnation: number
  /** The SWIM incarnation number in which the node was declared permanently gone, or 0. */
  readonly evictedIncarnation: number
}

interface SavedStateModules {
  readonly replicas: RecordReplicaStore
  readonly evictions: MemberEvictionProtocol
  readonly updates: MembershipUpdateHandler
  forget(node: NodeId): void
  blockRejoin(node: NodeId, incarnation: number): void
}

/** Returns a node's state, with the record changes after `savedVersion` (0 for all records). */
export function exportNodeState(
  { membership }: GossipEngineSharedState,
  { replicas, evictions }: SavedStateModules,
  node: NodeId,
  savedVersion: number,
): SavedNodeState {
  const aliveMessage = membership.aliveMessageOf(node)
  const suspicion = membership.suspicionOf(node)
  const request = { node, storedVersion: savedVersion, isStaged: false }
  const delta = replicas.chunkFor(request, Number.POSITIVE_INFINITY)
  const messages = [aliveMessage, ...(suspicion?.suspectMessages ?? []), delta]
  return {
    node,
    messages: messages.filter((message) => message !== undefined),
    isDead: suspicion?.isDead ?? false,
    removedIncarnation: membership.forgottenIncarnationOf(node) ?? 0,
    evictedIncarnation: evictions.evictedIncarnationOf(node) ?? 0,
  }
}

/** Applies one saved entry to an engine that has not started yet. */
export function restoreNodeState(
  { membership, self, step }: GossipEngineSharedState,
  modules: SavedStateModules,
  { node, messages, isDead, removedIncarnation, evictedIncarnation }: SavedNodeState,
): void {
  const { replicas, evictions, updates } = modules
  if (messages.length === 0 && membership.aliveMessageOf(node) !== undefined) modules.forget(node)
  if (removedIncarnation > 0) modules.blockRejoin(node, removedIncarnation)
  if (evictedIncarnation > 0) evictions.restore(node, evictedIncarnation)
  for (const message of messages) {
    // This node's saved alive message is replaced by a newer one when the engine starts.
    if (message.kind === 'announcement') membership.announce(message)
    else if (message.kind === 'delta') replicas.receive(message, { isVerified: true })
    else if (node !== self) membership.suspect(message, step.nowMs)
  }
  if (node === self) return
  if (isDead) membership.declareDead(node)
  updates.resumeTimer(node)
}
