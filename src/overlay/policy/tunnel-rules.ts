/**
 * The part of table `navstar-overlay` that authenticates the tunnels (ADR 24). A VXLAN packet can
 * carry any inner source address, so a sender that reaches the VXLAN port bypasses isolation.
 *
 * - The receiver accepts VXLAN only from a node's address to its own node address.
 * - A node on a VPN or a private link does not accept VXLAN on its other links, unless they lead to the sender.
 * - The sender's host drops VXLAN that it would relay to a node for any other sender. Masquerading
 *   would otherwise give a container's packet the address of a node.
 * - A container on a bridge without port security, such as `docker0`, cannot use a node's address.
 *
 * Tunnel packets between nodes bypass conntrack, because each inner flow has its own outer source port
 * and would take two more entries. The set `untracked-ports` is empty if the host's firewall needs them
 * to be tracked (ADR 27).
 *
 * The rules see ports after port mappings and VIPs have been translated.
 */

import {
  fromContainerLinks,
  type HostLink,
  listSubnets,
  UPLINKS_SET,
} from '../../kernel/host-links.ts'
import { ifnameToHex, type NftSets, nftSet, setsPerFamily } from '../../kernel/nftables-sets.ts'
import { type NftText, nft, perFamily } from '../../kernel/nftables-text.ts'
import { cidrContains } from '../../model/cidr.ts'
import type { Ip } from '../../model/ip.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'

/**
 * The sets of the tunnel rules, besides `nodes4` and `nodes6`. `local…` holds this node's end of
 * the tunnels.
 */
export const TUNNEL_SETS: NftSets = {
  'untracked-ports': nftSet('inet_service'),
  uplinks: UPLINKS_SET,
  'other-links': nftSet('ifname'),
  ...setsPerFamily(({ address }) => ({ local: nftSet(address) })),
}

/**
 * Returns the elements of the set `other-links`: the external links outside the node's own network. It
 * is empty if the node's IP is on a loopback or dummy link, where routes are often asymmetric.
 */
export function listOtherLinks(links: readonly HostLink[], nodeIp: Ip | undefined): string[] {
  const external = links.filter(({ isExternal, role }) => isExternal && role !== 'overlay')
  const hasNodeIp = ({ addresses }: HostLink) => addresses.some(({ address }) => address === nodeIp)
  if (nodeIp === undefined || !external.some(hasNodeIp)) return []
  // A second NIC in the same subnet also answers ARP requests for the node's IP.
  const isInSubnet = (link: HostLink) =>
    listSubnets(link).some((each) => cidrContains(each, nodeIp))
  return external
    .filter((link) => !link.masterIndex && !hasNodeIp(link) && !isInSubnet(link))
    .map(({ name }) => ifnameToHex(name))
}

/** Accepts a VXLAN packet only if a node has sent it directly to an address in the set `destinations`. */
function checkSender(destinations: 'local' | 'nodes'): NftText {
  return nft`
    ct status dnat counter drop
    iifname "${VXLAN_DEVICE.name}" counter drop
    ${perFamily(({ v, ip }) => nft`${ip} saddr @nodes${v} ${ip} daddr @${destinations}${v} return`)}
    counter drop`
}

/** The base chains in `ruleset.ts` pass UDP packets to these. */
export const TUNNEL_CHAINS: NftText = nft`
  chain udp-arrival {
    ${perFamily(({ v, ip }) => nft`${ip} saddr != @nodes${v} return`)}
    # A machine on another link forges a node's address.
    udp dport ${VXLAN_DEVICE.port} iifname @other-links fib saddr . iif oif missing counter drop
    # A container does. On any port, a service of this host would send its reply to that node's VXLAN
    # port. The reverse path check lets a node pass that is a virtual machine on a bridge of this host.
    ${fromContainerLinks(nft`fib saddr . iif oif missing counter drop`)}
    ${perFamily(({ v, ip }) => nft`${ip} daddr @local${v} udp dport @untracked-ports notrack`)}
  }

  chain tunnel-departure {
    ${perFamily(({ v, ip }) => nft`${ip} saddr @local${v} ${ip} daddr @nodes${v} udp dport @untracked-ports notrack`)}
  }

  chain tunnel-sender {
    ${checkSender('local')}
  }

  # Masquerading would give a container's packet the address of a node.
  chain tunnel-relay {
    ${perFamily(({ v, ip }) => nft`${ip} daddr != @nodes${v} return`)}
    ${checkSender('nodes')}
  }

  # The same for a packet that IPVS relays.
  chain to-tunnel-port {
    ${perFamily(({ v, ip }) => nft`${ip} saddr != @local${v} ${ip} daddr @nodes${v} counter drop`)}
  }

  # If masquerading gave a container this port, conntrack would deliver a node's tunnel packets to it as replies.
  chain from-tunnel-port {
    ${perFamily(({ v, ip }) => nft`${ip} daddr @nodes${v} ct status snat ct original ${ip} saddr != @local${v} counter drop`)}
  }`
