/** Reports to the health registry why services are not served as their tasks ask, or not yet. */
import type { NavstarError } from '../base/errors.ts'
import { type HealthRegistry, summarizeCauses } from '../base/health.ts'
import type { Balancer } from './balancer/balancer.ts'

interface Stages {
  readonly balancer: Balancer
  readonly taskBackends: { describeProblems(): readonly string[] }
  readonly others: readonly { problems(): readonly NavstarError[] }[]
}

export function watchProblems(
  health: HealthRegistry,
  { balancer, taskBackends, others }: Stages,
): void {
  const { dataplane, services, names } = balancer
  health.watch('LABELS_UNUSABLE', () => summarizeCauses(taskBackends.describeProblems()))
  health.watch('DATAPLANE_DEGRADED', () => dataplane.problems?.())
  health.watch('VIPS_NOT_SERVED', () => {
    const errors = [balancer, ...others]
      .flatMap((stage) => stage.problems())
      .filter(
        (error) => error.code !== 'CLUSTER_ISOLATED' && !dataplane.problems?.().includes(error),
      )
    // Sorting makes nodes with the same problems gossip the same text, which most can then omit.
    return summarizeCauses([
      ...balancer.describeRejectedServices().toSorted(),
      ...errors.map(({ message }) => message).sort(),
    ])
  })
  health.watch('SERVICES_LOADING', () => !balancer.hasStarted && 'still loading the services')
  health.watch('NAMES_LOADING', () => {
    // A node whose peers are all down never receives all services, but serves those that it knows.
    const isWithoutPeers = balancer.hasStarted && !services.snapshot.isComplete
    return !names.snapshot.isComplete && !isWithoutPeers && 'still loading the names'
  })
}
