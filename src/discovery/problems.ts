/** Reports the task sources and the Mesos masters to the health registry. */
import type { HealthRegistry } from '../base/health.ts'
import type { LocalMesosAgent, MasterWatcher } from './mesos/mesos.ts'
import type { TaskSource } from './source.ts'

const NO_RESPONSE = 'it has not responded yet'

export function watchSources(
  health: HealthRegistry,
  mesos: Pick<LocalMesosAgent, 'agentUrl' | 'status'>,
  others: Readonly<Record<string, Pick<TaskSource, 'status'>>>,
): void {
  const isStale = () =>
    mesos.agentUrl() !== undefined && mesos.status().staleSinceWallMs !== undefined
  health.watch('SOURCE_FAILED', () => isStale() && mesos.status().lastError, 'agent')
  health.watch(
    'SOURCE_LOADING',
    () => isStale() && !mesos.status().lastError && NO_RESPONSE,
    'agent',
  )
  for (const [name, source] of Object.entries(others)) {
    health.watch(
      'SOURCE_FAILED',
      () => source.status.state === 'stale' && source.status.error,
      name,
    )
    health.watch('SOURCE_LOADING', () => source.status.state === 'searching' && NO_RESPONSE, name)
  }
}

export function watchMasters(health: HealthRegistry, masters: Pick<MasterWatcher, 'status'>): void {
  const readLeader = () => {
    const { state, leader, problem = NO_RESPONSE } = masters.status().leader
    return state === 'current' ? leader === undefined && 'no master is the leader' : problem
  }
  const readStream = () => {
    const { staleSinceWallMs, lastError = NO_RESPONSE } = masters.status().stream
    return staleSinceWallMs !== undefined && lastError
  }
  health.watch('MASTER_FAILED', readLeader, 'leader')
  health.watch('MASTER_FAILED', readStream, 'stream')
}
