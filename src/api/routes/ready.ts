/**
 * Readiness routes for external load balancers and for the upgrade script. A node is ready once it
 * has its initial data and no component reports an error.
 */

import { NavstarError } from '../../base/errors.ts'
import type { DaemonComponents } from '../components.ts'
import type { ApiRoutes } from '../route.ts'
import { listFindings } from './findings.ts'
import { describeServingStatus } from './status.ts'

/**
 * The response of `/v1/navstar/ready`: the readiness of each component, e.g. `{ "dataplane": true }`.
 */
export type ReadinessByComponent = Readonly<Record<string, boolean>>

type ReadinessInputs = Pick<DaemonComponents, 'l4lb' | 'dns' | 'overlay' | 'migration'>

/**
 * Returns the readiness routes. `/readyz` fails with 503 and `NOT_READY` unless every component is
 * ready.
 */
export function createReadinessRoutes(components: ReadinessInputs): ApiRoutes {
  return {
    '/v1/navstar/ready': () => readiness(components),
    '/readyz': () => {
      const pending = Object.entries(readiness(components)).filter(([, isReady]) => !isReady)
      if (pending.length === 0) return { isReady: true }
      const attempt = `wait for ${pending.map(([name]) => name).join(', ')}`
      throw new NavstarError('NOT_READY', { attempt })
    },
  }
}

/**
 * Reports whether the load balancer, DNS and the overlay are ready. Updates that are still being
 * applied do not make a component unready, because a busy cluster always has some in progress.
 */
function readiness(components: ReadinessInputs): ReadinessByComponent {
  const phase = components.migration?.phase
  const findings = listFindings({
    ...describeServingStatus(components),
    migration: phase && { phase },
  })
  const names = ['tasks', 'dataplane', 'zones', ...(components.overlay ? ['overlay'] : [])]
  return Object.fromEntries(
    names.map((name) => [name, findings.every(({ blocks }) => blocks !== name)]),
  )
}
