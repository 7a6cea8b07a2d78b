/** A client outside the cluster, for which the fabric is the router. */
import { mkdir } from 'node:fs/promises'
import type { HostSandbox, Sandbox } from '../sandbox/layout.ts'
import { addBridgedNamespace } from './bridged-namespace.ts'
import { ipIn } from './ip-command.ts'

export const OUTSIDE_ADDRESS = '198.18.0.2'

/** Creates the client's namespace and cgroup. */
export async function addOutsideHost(sandbox: Sandbox): Promise<HostSandbox> {
  const host = sandbox.host('outside')
  await ipIn(sandbox.fabric, [
    'link add name wan up type bridge',
    'address add 198.18.0.1/24 dev wan',
    'address add fd18::1/64 dev wan',
  ])
  await addBridgedNamespace({
    namespace: host.namespace,
    bridge: [sandbox.fabric, 'wan'],
    port: host.name,
    addresses: [`${OUTSIDE_ADDRESS}/24`, 'fd18::2/64'],
    gateways: ['198.18.0.1', 'fd18::1'],
  })
  await mkdir(host.cgroup, { recursive: true })
  return host
}
