/**
 * Readiness routes for external load balancers and for the upgrade script. A node is ready once it
 * has its initial data and no component reports an error.
 */

import { NavstarError } from '../../base/errors.ts'
import type { DaemonComponents } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

/**
 * The response of `/v1/navstar/ready`: the readiness of each component, e.g. `{ "dataplane": true }`.
 */
export type ReadinessByComponent = Readonly<Record<string, boolean>>

/**
 * These errors appear on all nodes at once, and stop no traffic. If they made nodes unready, an
 * external load balancer would take the whole cluster out of service.
 */
const CLUSTER_WIDE_CODES: ReadonlySet<string> = new Set(['STORE_UNREACHABLE', 'STORE_MISMATCH'])

type ReadinessInputs = Pick<DaemonComponents, 'l4lb' | 'dns' | 'overlay'>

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
function readiness({ l4lb, dns, overlay }: ReadinessInputs): ReadinessByComponent {
  // A node whose peers are all down never receives the cluster's full list of services. It still
  // counts as ready, because it serves the services that it knows.
  const isWithoutPeers = l4lb.balancer.hasStarted && !l4lb.services.snapshot.isComplete
  return {
    tasks: l4lb.services.snapshot.isComplete || isWithoutPeers,
    dataplane: l4lb.balancer.status().lastError === undefined,
    zones: (l4lb.names.snapshot.isComplete || isWithoutPeers) && dns.status.lastError === undefined,
    ...(overlay && {
      overlay: overlay.problems().every(({ code }) => CLUSTER_WIDE_CODES.has(code)),
    }),
  }
}
