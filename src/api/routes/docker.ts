/** Routes that show and enable the Docker networks through which containers join the overlay. */
import { NavstarError } from '../../base/errors.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'

export function dockerRoutes({ dockerNetworks }: Pick<Components, 'dockerNetworks'>): ApiRoutes {
  const requireKeeper = () => {
    if (dockerNetworks !== undefined) return dockerNetworks
    const hint = 'This node has no overlay networks: set --overlay-store.'
    throw new NavstarError('ADMIN_NOT_FOUND', { attempt: 'access the Docker networks', hint })
  }
  return {
    '/v1/navstar/docker/networks': () => requireKeeper().preview(),
    'POST /v1/navstar/docker/networks': () => requireKeeper().enable(),
  }
}
