/** All that overlay networks have in the kernel. */
import type { Namespace } from '../kernel/namespace.ts'
import { isSupported, ownedRoutes, ownedTable, removedBy, type Search } from '../kernel/owned.ts'
import { HeldObjects } from './encryption/held.ts'
import { POLICY_TABLE } from './policy/ruleset.ts'
import { LINK_ALIAS, ROUTE_PROTOCOL, SEALED_DEVICE } from './tunnel/layout.ts'

/** The host's end of a container's link. **Source:** `native/cni/src/call.rs` (`host_interface`) */
const CONTAINER_LINK = /^nv[0-9a-f]{13}$/

/** Links come first: no packet of a container may travel without its routes, isolation and encryption. */
export function ownedByOverlay(host: Namespace): Search[] {
  return [links(host), ownedRoutes(host, ROUTE_PROTOCOL), esp(host), ownedTable(host, POLICY_TABLE)]
}

async function* links(host: Namespace): Search {
  for (const { name, index, kind, alias } of await host.routes.links()) {
    if (alias === LINK_ALIAS || (kind === 'veth' && CONTAINER_LINK.test(name)))
      yield removedBy(host, `link ${name}`, [{ kind: 'deleteLink', index }])
  }
}

async function* esp({ xfrm }: Namespace): Search {
  const found = new HeldObjects(xfrm, SEALED_DEVICE.port)
  if (!(await isSupported(found.observe()))) return
  const [states, policies] = [[...found.states.values()], [...found.policies.values()]]
  if (states.length + policies.length === 0) return
  yield {
    name: `ESP states (${states.length}) and policies (${policies.length})`,
    read: () => ({ states: states.map(({ secret, ...state }) => state), policies }),
    remove: async () => {
      const [error] = await found.apply([
        ...states.map((state) => ({ kind: 'deleteState', state }) as const),
        ...policies.map((policy) => ({ kind: 'deletePolicy', policy }) as const),
      ])
      if (error) throw error
    },
  }
}
