/** Checks that the host's firewall lets the nodes reach each other, for `navstar doctor`, `init` and `join`. */
import { errorMessageOf } from '../base/errors.ts'
import type { DaemonConfig } from '../config/config.ts'
import { findSourceAddress } from '../discovery/discovery.ts'
import {
  type ClosedPorts,
  findClosedOutgoingPorts,
  findClosedPorts,
  type NodePort,
} from '../firewall/firewall.ts'
import { hasWireguardLink } from '../kernel/wireguard.ts'
import type { HostPort } from '../model/endpoint.ts'
import { parseIp } from '../model/ip.ts'
import { VXLAN_PORT, WIREGUARD_PORT } from '../model/network.ts'
import { type DoctorResult, warnCheck } from './check.ts'

/** @param agentIp the address that the running daemon has from its Mesos agent or `ip-detect` */
async function findForNode({ nodeIp, gossip, overlay }: DaemonConfig, agentIp = '') {
  if (gossip.clusterId === undefined) return []
  const { port } = gossip.listen
  const ip = nodeIp ?? parseIp(agentIp) ?? (await findSourceAddress(gossip))
  if (ip === undefined) return []
  const hasOverlay = overlay.store !== undefined
  const isEncrypted = overlay.encrypt === 'on' || hasWireguardLink()
  const ports = listPorts(port, hasOverlay ? [isEncrypted ? WIREGUARD_PORT : VXLAN_PORT] : [])
  return findClosedPorts(ip, ports, hasOverlay ? ['vtep+', 'm-+'] : [])
}

function listPorts(port: number, tunnelPorts: readonly number[]): readonly NodePort[] {
  return [
    { port, protocol: 'tcp' },
    { port, protocol: 'udp' },
    ...tunnelPorts.map((each) => ({ port: each, protocol: 'udp' }) as const),
  ]
}

export async function checkNodePorts(
  config: DaemonConfig,
  agentIp?: string,
): Promise<DoctorResult[]> {
  if (process.getuid?.() !== 0) return [] // Only root can read a firewall.
  return (await findForNode(config, agentIp)).map(({ problem, commands }) =>
    warnCheck('ports for other nodes', problem, `Run: ${commands.join('; ')}`),
  )
}

/** Returns the lines of a warning, with each command on its own. There are none if the ports are open. */
export async function describeClosedPorts(
  config: DaemonConfig,
  agentIp?: string,
): Promise<readonly string[]> {
  try {
    return (await findForNode(config, agentIp)).flatMap(formatWarning)
  } catch (error) {
    return [`warning: the host’s firewall was not checked: ${errorMessageOf(error)}`]
  }
}

/** Like {@link describeClosedPorts}, for a host that cannot reach the seed of its join token. */
export async function describeBlockedSeed(seed: HostPort | undefined): Promise<readonly string[]> {
  if (seed === undefined) return []
  const family = seed.host.includes(':') ? 6 : 4
  return (await findClosedOutgoingPorts(family, listPorts(seed.port, [VXLAN_PORT]))).flatMap(
    formatWarning,
  )
}

function formatWarning({ problem, commands }: ClosedPorts): string[] {
  return [`warning: ${problem}. Run:`, ...commands.map((command) => `  ${command}`)]
}
