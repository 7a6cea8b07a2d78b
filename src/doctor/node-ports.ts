/** Checks that the host's firewall lets other nodes in, for `navstar doctor`, `init` and `join`. */
import { errorMessageOf } from '../base/errors.ts'
import type { DaemonConfig } from '../config/config.ts'
import { findDefaultSourceAddress } from '../discovery/discovery.ts'
import { findClosedPorts } from '../firewall/firewall.ts'
import { parseIp } from '../model/ip.ts'
import { PLAINTEXT_VXLAN_PORT } from '../model/network.ts'
import { createWarningCheckResult, type DoctorCheckResult } from './check.ts'

/** @param agentIp the address that the running daemon has from its Mesos agent or `ip-detect` */
async function findForNode({ nodeIp, gossip, overlay }: DaemonConfig, agentIp = '') {
  if (gossip.clusterId === undefined) return []
  const { address, port } = gossip.listen
  const ip = nodeIp ?? parseIp(agentIp) ?? (await findDefaultSourceAddress(address))
  if (ip === undefined) return []
  return findClosedPorts(ip, [
    { port, protocol: 'tcp' },
    { port, protocol: 'udp' },
    ...(overlay.store ? [{ port: PLAINTEXT_VXLAN_PORT, protocol: 'udp' } as const] : []),
  ])
}

export async function checkNodePorts(
  config: DaemonConfig,
  agentIp?: string,
): Promise<DoctorCheckResult[]> {
  if (process.getuid?.() !== 0) return [] // Only root can read a firewall.
  return (await findForNode(config, agentIp)).map(({ problem, commands }) =>
    createWarningCheckResult('ports for other nodes', problem, `Run: ${commands.join('; ')}`),
  )
}

/** Returns the lines of a warning, with each command on its own. There are none if the ports are open. */
export async function describeClosedPorts(
  config: DaemonConfig,
  agentIp?: string,
): Promise<readonly string[]> {
  try {
    return (await findForNode(config, agentIp)).flatMap(({ problem, commands }) => [
      `warning: ${problem}, so other nodes cannot reach this one. Run:`,
      ...commands.map((command) => `  ${command}`),
    ])
  } catch (error) {
    return [`warning: the host’s firewall was not checked: ${errorMessageOf(error)}`]
  }
}
