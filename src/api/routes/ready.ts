/**
 * Readiness routes for external load balancers and for the upgrade script. A node is ready once it
 * has its initial data and no problem blocks it.
 */

import { NavstarError } from '../../base/errors.ts'
import { PROBLEM_CODES, PROBLEMS } from '../../base/problem-codes.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

/**
 * The response of `/v1/navstar/ready`: the readiness of each component, e.g. `{ "dataplane": true }`.
 */
export type ReadinessView = Readonly<Record<string, boolean>>

const BLOCKING = PROBLEM_CODES.filter((code) => PROBLEMS[code].blocks !== undefined)

/** Returns the readiness routes. `/readyz` fails with 503 and `NOT_READY`, and names the cause. */
export function readyRoutes({
  health,
  topology,
}: Pick<Components, 'health' | 'topology'>): ApiRoutes {
  const names = ['tasks', 'dataplane', 'zones', ...(topology ? ['overlay'] : [])]
  return {
    '/v1/navstar/ready': async (): Promise<ReadinessView> => {
      const blocked = (await health.list(BLOCKING)).map(({ blocks }) => blocks)
      return Object.fromEntries(names.map((name) => [name, !blocked.includes(name)]))
    },
    '/readyz': async () => {
      const problems = await health.list(BLOCKING)
      if (problems.length === 0) return { isReady: true }
      const attempt = `wait for ${[...new Set(problems.map(({ blocks }) => blocks))].join(', ')}`
      throw new NavstarError('NOT_READY', { attempt, cause: problems[0]?.message })
    },
  }
}
