/** Connects the rule for lost state files (`src/base/lost-state.ts`) with gossip and the health registry. */
import type { DaemonContext } from '../base/context.ts'
import type { LostState } from '../base/lost-state.ts'
import type { Gossip } from '../gossip/gossip.ts'
import { parseBackends } from '../l4lb/l4lb.ts'
import { isSameEndpoint } from '../model/endpoint.ts'
import { RECORD_KINDS } from '../model/record.ts'
import { sourceOfTaskKey, type TaskSourceName } from '../model/task.ts'

/** A peer usually answers the first attempt to join, so the wait is a problem only after that. */
export function reportLostState(
  { health }: Pick<DaemonContext, 'health'>,
  lostState: LostState,
  { whenJoinSettled }: Pick<Gossip, 'whenJoinSettled'>,
): void {
  const describe = () => {
    const subjects = lostState.list()
    return (
      subjects.length > 0 &&
      `state files are lost, so nothing is deleted: waiting for ${subjects.join(', ')}`
    )
  }
  void whenJoinSettled.then(() => health.watch('STATE_LOST', describe))
}

/**
 * Returns the sources whose tasks this host has published, or undefined until the cluster's records are
 * complete. If the node's identity was lost too, the records belong to the member at the same endpoint.
 */
export function listPublishedSources(
  gossip: Pick<Gossip, 'endpoint' | 'members' | 'records'>,
): ReadonlySet<TaskSourceName> | undefined {
  const own = gossip.endpoint()
  const { rows, isComplete } = gossip.records.snapshot
  if (own === undefined || !isComplete) return undefined
  const members = [...gossip.members.snapshot.rows.values()]
  const ids = members.filter(({ endpoint }) => isSameEndpoint(endpoint, own)).map(({ id }) => id)
  const sources = new Set<TaskSourceName>()
  for (const record of rows.values()) {
    if (!ids.includes(record.node)) continue
    if (record.kind === RECORD_KINDS.names && record.key.startsWith('task/'))
      sources.add(sourceOfTaskKey(record.key.slice('task/'.length)))
    if (record.kind !== RECORD_KINDS.backends) continue
    for (const { taskKey } of parseBackends(record).backends) sources.add(sourceOfTaskKey(taskKey))
  }
  return sources
}
