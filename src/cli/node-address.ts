/** Refuses the addresses at which no other host can reach a node, before `init` or `join` changes anything. */
import { NavstarError } from '../base/errors.ts'
import { composeConfig } from '../config/config.ts'
import { type HostLink, readOwnLinks } from '../kernel/host-links.ts'
import { cidrContains, NON_UNICAST_RANGES } from '../model/cidr.ts'
import { type Ip, isWildcard, parseIp } from '../model/ip.ts'
import { addDetectedIp } from './command.ts'
import type { HostState } from './enroll.ts'

/**
 * Checks the addresses that `--ip`, the configuration, `ip-detect` or the Mesos agent give to the node.
 *
 * @throws NavstarError `USAGE_INVALID`, `IP_DETECT_FAILED`
 */
export async function checkConfiguredAddresses(
  { sources, status }: HostState,
  flag: string | undefined,
): Promise<void> {
  const given = { ...sources, flags: { ip: flag } }
  const { nodeIp, gossip } = composeConfig(await addDetectedIp(given))
  const option = composeConfig(given).nodeIp === undefined ? 'ip-detect' : 'ip'
  const agentIp = parseIp(status?.agentIp ?? '')
  if (nodeIp !== undefined) await checkNodeAddress(nodeIp, flag === undefined ? option : undefined)
  else if (agentIp !== undefined) await checkNodeAddress(agentIp)
  const { address } = gossip.listen
  if (address !== undefined && !isWildcard(address))
    await checkNodeAddress(address, 'gossip-listen')
}

/**
 * @param option the option from which the address comes, if any
 * @throws NavstarError `USAGE_INVALID`
 */
export async function checkNodeAddress(address: Ip, option?: string): Promise<void> {
  const reason = explainUnreachable(address, await readOwnLinks(address))
  if (reason === undefined) return
  const remedy = option ? `Remove the option ${option}, or make it give` : 'Give --ip with'
  throw new NavstarError('USAGE_INVALID', {
    attempt: `use ${address} as this node’s address`,
    cause: `it is not an address of this host that other hosts can reach: ${reason}`,
    hint: `Nothing was changed. ${remedy} an address from: ip -brief address`,
  })
}

/** An address on a loopback or dummy link is accepted, because a routing daemon may announce it. */
export function explainUnreachable(address: Ip, links: readonly HostLink[]): string | undefined {
  const range = NON_UNICAST_RANGES.find(({ cidr }) => cidrContains(cidr, address))
  if (range !== undefined) return `its range is for ${range.name}`
  const link = links.find(({ addresses }) => addresses.some((each) => each.address === address))
  if (link?.role === 'container' || link?.role === 'overlay')
    return `${link.name} is a link for containers`
  return link && !link.isUp ? `${link.name} is down` : undefined
}
