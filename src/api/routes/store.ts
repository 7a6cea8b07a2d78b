/**
 * Routes that show and move the allocation store. The credentials of a ZooKeeper URL appear only in
 * the body of the request to move, and never in a response.
 */

import * as v from 'valibot'
import { NavstarError, type UserFacingError } from '../../base/errors.ts'
import type { HealthRegistry } from '../../base/health.ts'
import type { Gossip } from '../../gossip/gossip.ts'
import { parseIp } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import type { MoveResult, Overlay, StoreStatus } from '../../overlay/overlay.ts'
import type { ApiRoutes } from '../route.ts'
import { listOverlayErrors } from './networks.ts'

/** The response of `/v1/navstar/store`. */
export interface StoreView extends StoreStatus {
  /** Empty if the store answers this node, and all running nodes use the same store. */
  readonly problems: readonly UserFacingError[]
}

interface StoreRouteInputs {
  readonly health: HealthRegistry
  readonly overlay: Pick<Overlay, 'store'> | undefined
  readonly gossip: Pick<Gossip, 'members'>
  /** Finds a member by its full id, address or host name. @throws NavstarError if there is none */
  readonly findNode: (name: string) => NodeId
}

const moveSchema = v.object({ target: v.pipe(v.string(), v.nonEmpty()) })

/** Returns the store's routes. The body of `move` is `{"target":"NODE"}` or `{"target":"zk://…"}`. */
export function storeRoutes(inputs: StoreRouteInputs): ApiRoutes {
  return {
    '/v1/navstar/store': async (): Promise<StoreView> => {
      const overlay = requireOverlay(inputs)
      const problems = (await listOverlayErrors(inputs.health)).filter(({ code }) =>
        code.startsWith('STORE_'),
      )
      return { ...overlay.store.status(), problems }
    },
    'POST /v1/navstar/store/move': (_query, body): Promise<MoveResult> => {
      const { store } = requireOverlay(inputs)
      if (!v.is(moveSchema, body)) throw toInvalidTarget()
      const { target } = body
      if (target.startsWith('zk://')) return store.move({ zooKeeper: target })
      return store.move({ node: findTargetNode(target, inputs) })
    },
  }
}

/** Accepts a host name, an address, `node://ADDRESS`, or the start of a node id. */
function findTargetNode(target: string, { gossip, findNode }: StoreRouteInputs): NodeId {
  const name = target.replace(/^node:\/\//, '').replace(/^\[(.*)\]$/, '$1')
  // A mistyped URL may contain a password, so the error must not quote it.
  if (parseIp(name) === undefined && !/^[\w.-]+$/.test(name)) throw toInvalidTarget()
  const ids = [...gossip.members.snapshot.rows.keys()]
  const [match, ...rest] = ids.filter((id) => name.length >= 8 && id.startsWith(name))
  return match !== undefined && rest.length === 0 ? match : findNode(parseIp(name) ?? name)
}

function toInvalidTarget(): NavstarError {
  const cause = 'expected a node’s address, host name or id, or zk://HOST:2181,…/PATH'
  return new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'move the store', cause })
}

function requireOverlay({ overlay }: StoreRouteInputs): Pick<Overlay, 'store'> {
  if (overlay !== undefined) return overlay
  const hint = 'This node has no allocation store: set --overlay-store.'
  throw new NavstarError('ADMIN_NOT_FOUND', { attempt: 'access the allocation store', hint })
}
