/** All that daemons leave in the kernel of this host. */
import { systemClock } from '../base/clock.ts'
import { type NavstarError, toNavstarError } from '../base/error.ts'
import type { DaemonConfig } from '../config/config.ts'
import { ownedByDns } from '../dns/dns.ts'
import { ownedInFirewalls } from '../firewall/firewall.ts'
import { openNamespace } from '../kernel/namespace.ts'
import type { Owned } from '../kernel/owned.ts'
import { ownedByPlanes } from '../l4lb/l4lb.ts'
import { ownedByOverlay } from '../overlay/overlay.ts'

/**
 * Visits each object, in an order in which they can be removed. A failure does not stop the rest.
 *
 * @returns the failures of searches and visits
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function visitOwned(
  config: DaemonConfig,
  visit: (owned: Owned) => Promise<void>,
): Promise<readonly NavstarError[]> {
  const failures: NavstarError[] = []
  const host = await openNamespace()
  const searches = [
    ownedInFirewalls(host),
    ...(await ownedByPlanes(host, config.l4lb)),
    ...ownedByOverlay(host),
    ...ownedByDns(host, config.gossip.stateDirectory, systemClock),
  ]
  for (const search of searches) {
    try {
      for await (const owned of search) {
        await visit(owned).catch((error) => failures.push(toNavstarError(error, owned.name)))
      }
    } catch (error) {
      failures.push(toNavstarError(error, 'search the kernel'))
    }
  }
  host.close()
  return failures
}
