/**
 * Exports the gossip engine's knowledge of each node for saving, and restores it after a restart.
 * The engine verified this data when it first arrived, so restoring it checks no signature and
 * sends no message. `../identity/cluster-journal.ts` stores the data on disk.
 */
import type { NodeId } from '../../model/node.ts'
import type { AliveMessage, DeltaMessage, SuspectMessage } from '../wire/messages.ts'
import type { EngineContext } from './context.ts'
import type { ReplicaStore } from './replication/replicas.ts'
import type { Evictions } from './swim/evictions.ts'
import type { MemberUpdates } from './swim/updates.ts'

/**
 * The gossip state of one cluster member, as saved to disk. If several entries describe the same
 * member, later entries update earlier ones.
 */
export interface SavedMember {
  readonly node: NodeId
  /**
   * The node's SWIM alive message, the suspect messages about it, and the changes to its records,
   * in that order. The list is empty if the node was removed from the member list.
   */
  readonly messages: readonly (AliveMessage | SuspectMessage | DeltaMessage)[]
  readonly isDead: boolean
  /**
   * The node's SWIM incarnation number at the time of its removal from the member list, or 0 if it
   * was not removed.
   */
  readonly removedIncarnation: number
  /**
   * The SWIM incarnation number that the node had when it was evicted (declared permanently gone).
   * It is 0 if the node was not evicted.
   */
  readonly evictedIncarnation: number
}

interface SavedStateModules {
  readonly replicas: ReplicaStore
  readonly evictions: Evictions
  readonly updates: MemberUpdates
  forget(node: NodeId): void
  blockRejoin(node: NodeId, incarnation: number): void
}

/**
 * Returns one node's membership state and gossip records, for saving to disk. Only records that
 * changed after the version `savedVersion` are included; pass 0 to get all records.
 */
export function toSavedMember(
  { membership }: EngineContext,
  { replicas, evictions }: SavedStateModules,
  node: NodeId,
  savedVersion: number,
): SavedMember {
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

/**
 * Restores the gossip state of one node from the data saved on disk. Call it before the gossip
 * engine starts.
 */
export function restoreMember(
  { membership, self, step }: EngineContext,
  modules: SavedStateModules,
  { node, messages, isDead, removedIncarnation, evictedIncarnation }: SavedMember,
): void {
  const { replicas, evictions, updates } = modules
  if (messages.length === 0 && membership.aliveMessageOf(node) !== undefined) modules.forget(node)
  if (removedIncarnation > 0) modules.blockRejoin(node, removedIncarnation)
  if (evictedIncarnation > 0) evictions.restore(node, evictedIncarnation)
  for (const message of messages) {
    // Restore the saved SWIM alive messages, including this node's own. The gossip engine replaces
    // this node's message with a newer one when it starts.
    if (message.kind === 'alive') membership.announce(message)
    else if (message.kind === 'delta') replicas.receive(message, { isVerified: true })
    else if (node !== self) membership.suspect(message, step.nowMs)
  }
  if (node === self) return
  if (isDead) membership.declareDead(node)
  updates.resumeTimer(node)
}
