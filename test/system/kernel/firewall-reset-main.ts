/** Removes navstar's rules from the firewalls of the current network namespace, as `reset` does. */
import { findFirewallObjects } from '../../../src/firewall/firewall.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'

const host = await openNamespace()
for await (const object of findFirewallObjects(host)) await object.remove()
host.close()
