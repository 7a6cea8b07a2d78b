/** Reports the task sources and the Mesos masters to the health registry. */
import type { HealthRegistry } from '../base/health.ts'
import type { MasterWatcher } from './mesos/mesos.ts'
import type { TaskSource } from './source.ts'

const NO_RESPONSE = 'it has not responded yet'

export function watchSource(health: HealthRegistry, source: TaskSource): void {
  const { name } = source
  health.watch('SOURCE_FAILED', () => source.status.state === 'stale' && source.status.error, name)
  health.watch('SOURCE_LOADING', () => source.status.state === 'searching' && NO_RESPONSE, name)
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
