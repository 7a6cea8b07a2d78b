/**
 * The nftables table `inet navstar-encryption`. Routing rules send VXLAN through WireGuard; this table
 * does the same for the connections to backends at the addresses of nodes, whichever dataplane has
 * chosen them. All other traffic between the hosts, including gossip, stays on the underlay.
 *
 * - `classify` finds those connections by their destination after NAT, in the set `backends`.
 * - `from-tunnel` records in the conntrack mark that a connection's replies must be encrypted.
 * - `steer` turns the conntrack marks into the packet mark that selects the encrypted routes.
 * - `plain`, `postrouting`, `output` and `input` drop whatever would otherwise pass in plain text.
 */

import {
  ENCRYPTED_MARKS,
  ENTRY_MARKS,
  formatMark,
  INGRESS_MARK,
  MARK_AS_SERVICE,
} from '../../kernel/marks.ts'
import { nftSet, setTypes } from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { clampMss, matchPrefix, type NftText, nft, nftFamily } from '../../kernel/nftables-text.ts'
import type { Cidr } from '../../model/cidr.ts'
import { familyOf, type Ip } from '../../model/ip.ts'
import { WIREGUARD_LINK, WIREGUARD_PORT } from '../../model/network.ts'
import type { EncryptionStage } from '../peers/peer.ts'
import { ENCRYPTED_MARK, VXLAN_DEVICE } from '../vxlan/devices.ts'

export const ENCRYPTION_TABLE = 'navstar-encryption'
/** Behind a 1:1 NAT, the sets list this node by its local address. */
export const BACKENDS_SET = 'backends'
export const NODES_SET = 'nodes'

/** With WireGuard's headers, a packet of this size fits every underlay with an MTU of 1360. */
const TCP_PACKET_BYTES = 1280

const TUNNEL = nft`"${WIREGUARD_LINK}"`
const ROUTE_MARK = formatMark(ENCRYPTED_MARK)
const ENCRYPT_ORIGINAL = nft`ct mark set ct mark | ${formatMark(ENCRYPTED_MARKS.original)}`
const ENCRYPT_REPLIES = nft`ct mark set ct mark | ${formatMark(ENCRYPTED_MARKS.reply)}`

export interface RuleInputs {
  readonly stage: EncryptionStage
  readonly nodeIp: Ip
  /** The address into which a 1:1 NAT translates the node IP. Undefined if a link has the node IP. */
  readonly localIp: Ip | undefined
  /** The subnets of this host's bridges outside the overlay, such as `docker0`. */
  readonly containerSubnets: readonly Cidr[]
}

/** The table has no anonymous sets and no intervals, because `table.ts` copies it. */
export function declareTable(inputs: RuleInputs): NftTableSpec {
  const { address, endpoint } = setTypes(familyOf(inputs.nodeIp))
  const sets = {
    [BACKENDS_SET]: nftSet(endpoint),
    [NODES_SET]: nftSet(address),
  }
  const chains = nft`
    ${steeringChains(inputs)}
    ${classificationChain(inputs)}
    ${tunnelChains(inputs)}
    ${inputs.stage === 'enforcing' && enforcementChains(inputs)}`
  return { name: ENCRYPTION_TABLE, sets, chains }
}

function steeringChains({ stage, nodeIp }: RuleInputs): NftText {
  const { v, destination } = nftFamily(familyOf(nodeIp))
  return nft`
    # After all destination NAT and the marks of ingress. The reverse path filter of firewalld follows,
    # and finds the path of an IPv6 packet only with the mark.
    chain from-tunnel {
      type filter hook prerouting priority -80; policy accept;
      iifname != ${TUNNEL} accept
      ${v === 6 && nft`meta mark set ${ROUTE_MARK}`}
      ct direction original ${ENCRYPT_REPLIES}
      ct direction reply ${ENCRYPT_ORIGINAL}
      # The host's firewall may have opened the backend's port only on the underlay's link.
      ${destination} @backends ${MARK_AS_SERVICE}
    }

    chain prerouting {
      type filter hook prerouting priority 20; policy accept;
      iifname ${TUNNEL} ${v === 6 && nft`meta mark set 0`} accept
      # Containers reach node IPs through VXLAN, except by way of a published port.
      iifname "m-*" ${INGRESS_MARK} == 0 goto steer
      jump classify
      goto steer
    }

    chain output {
      type route hook output priority 20; policy accept;
      ${
        stage === 'enforcing' &&
        nft`
      # VXLAN in plain text, recognised by the flags and the VNI in its header (RFC 7348, section 5).
      udp dport ${VXLAN_DEVICE.port} @th,64,8 8 @th,96,24 ${VXLAN_DEVICE.vni} oifname != ${TUNNEL} counter drop`
      }
      jump classify
      goto steer
    }

    chain steer {
      ${Object.entries(ENCRYPTED_MARKS).map(
        ([direction, mark]) => nft`
      ct mark & ${formatMark(mark)} != 0 ct direction ${direction} meta mark set ${ROUTE_MARK}`,
      )}
    }`
}

/**
 * The kernel forgets a masqueraded connection whose link changes. Until the node enforces encryption, an
 * existing connection therefore moves into the tunnel only if this host's own process has opened it.
 */
function classificationChain({ stage, nodeIp, localIp }: RuleInputs): NftText {
  const { ip, destination, originalDestination } = nftFamily(familyOf(nodeIp))
  const movable =
    stage === 'enforcing' ? nft`ct direction original` : nft`ct status & confirmed == 0`
  return nft`
    chain classify {
      ${
        stage !== 'preparing' &&
        nft`
      ${ip} daddr ${nodeIp} return
      ${localIp && nft`${ip} daddr ${localIp} return`}
      ${INGRESS_MARK} == ${formatMark(ENTRY_MARKS.tunnelled)} return
      ${movable} ${destination} @backends ${ENCRYPT_ORIGINAL}
      ${ip} saddr ${nodeIp} ${destination} @backends meta mark set ${ROUTE_MARK}`
      }
      ${
        stage === 'enforcing' &&
        nft`
      # The backend of an older connection may send before its client does.
      meta l4proto tcp ct direction reply ${ip} daddr @nodes ${originalDestination} @backends ${ENCRYPT_REPLIES}
      meta l4proto udp ct direction reply ${ip} daddr @nodes ${originalDestination} @backends ${ENCRYPT_REPLIES}`
      }
    }`
}

function tunnelChains({ stage, nodeIp, localIp }: RuleInputs): NftText {
  const { v, ip, destination } = nftFamily(familyOf(nodeIp))
  return nft`
    # A firewall that closes the port would otherwise admit a peer's packets as replies. The handshakes
    # would succeed, and the peer would be cut off after an idle minute.
    chain raw-output {
      type filter hook output priority -310; policy accept;
      udp sport ${WIREGUARD_PORT} udp dport ${WIREGUARD_PORT} notrack
    }

    chain postrouting {
      type filter hook postrouting priority 200; policy accept;
      ${stage === 'enforcing' && nft`${ip} saddr @nodes ${ip} daddr @nodes ${onUnderlay('oifname')} jump plain`}
      oifname ${TUNNEL} ${clampMss(v, TCP_PACKET_BYTES)}
      # A masqueraded container would receive a peer's WireGuard packets as its replies.
      udp sport ${WIREGUARD_PORT} udp dport ${WIREGUARD_PORT} ct status snat iif != 0 counter drop
      meta mark ${ROUTE_MARK} oifname != ${TUNNEL} counter drop
    }

    # Before all masquerading. The node IP is the only source address that the peers accept.
    chain source {
      type nat hook postrouting priority 95; policy accept;
      oifname ${TUNNEL} snat ${ip} to ${nodeIp}
    }

    ${
      localIp &&
      nft`
    # A backend sees the same destination as if the connection had passed the 1:1 NAT.
    chain translate {
      type nat hook prerouting priority -95; policy accept;
      iifname ${TUNNEL} ${destination} @backends dnat ${ip} to ${localIp}
    }`
    }`
}

function enforcementChains({ nodeIp, containerSubnets }: RuleInputs): NftText {
  const { ip, destination } = nftFamily(familyOf(nodeIp))
  return nft`
    # These drops are stateless and precede conntrack. A forged SYN and RST could otherwise make it forget
    # a connection and its mark, and the replies would leave in plain text.
    chain raw-prerouting {
      type filter hook prerouting priority -310; policy accept;
      ${ip} saddr @nodes ${ip} daddr @nodes ${onUnderlay('iifname')} jump plain
      # Conntrack also knows a connection by the address of a container at either end.
      ${containerSubnets.map((subnet) => nft`${matchPrefix('saddr', subnet)} iifname != "lo" fib saddr . iif oif missing counter drop`)}
    }

    chain plain {
      ${destination} @backends counter drop
      ${ip} saddr . meta l4proto . th sport @backends counter drop
    }

    chain input {
      type filter hook input priority 20; policy accept;
      udp dport ${VXLAN_DEVICE.port} iifname != ${TUNNEL} counter drop
    }`
}

function onUnderlay(link: 'iifname' | 'oifname'): NftText {
  return nft`${link} != ${TUNNEL} ${link} != "${VXLAN_DEVICE.name}" ${link} != "lo"`
}
