/**
 * The nftables table `inet navstar-encryption` (ADR 51). Routes alone decide what is encrypted, so its
 * loss exposes nothing. It refuses plain VXLAN, and serves this node's host ports at its VTEP address.
 */
import { formatMark, MARK_AS_SERVICE } from '../../kernel/marks.ts'
import { nftSet, setsPerFamily } from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { matchPrefix, nft, perFamily } from '../../kernel/nftables-text.ts'
import type { Cidr } from '../../model/cidr.ts'
import { TUNNEL_LINKS, WIREGUARD_LINK, WIREGUARD_PORT } from '../../model/network.ts'
import { REVERSE_PATH_MARK, VXLAN_DEVICE } from '../vxlan/devices.ts'

export const ENCRYPTION_TABLE = 'navstar-encryption'

const WIREGUARD = nft`"${WIREGUARD_LINK}"`

const SETS = setsPerFamily(({ address, endpoint }) => ({
  // The backends on this host's ports, at its VTEP address and at its node IP.
  backends: nftSet(endpoint),
  // Maps each of them from the VTEP address to its socket or container.
  ports: nftSet(`${endpoint} : ${address} . inet_service`),
  // Those with a port mapping, which takes precedence over any socket.
  mapped: nftSet(endpoint),
  // Maps the host's own addresses to the VTEP address.
  sources: nftSet(`${address} : ${address}`),
}))

const HOST_PORT_CHAINS = nft`
  # Before all destination NAT. The host's firewall may have opened a port only on the underlay's link.
  chain admit {
    type nat hook prerouting priority -115; policy accept;
    ${TUNNEL_LINKS.map((link) =>
      perFamily(
        ({ v, destination }) =>
          nft`iifname "${link}" ${destination} @backends${v} ${MARK_AS_SERVICE}`,
      ),
    )}
  }

  # After the port mappings (-100), of which those on all addresses have already matched.
  chain host-ports {
    type nat hook prerouting priority -95; policy accept;
    ${perFamily(({ v, destination }) => nft`${destination} @backends${v} goto translate`)}
  }

  chain translate {
    # A UDP socket on all addresses replies from the VTEP address, except to an entry host's outside clients.
    ${perFamily(({ v, destination }) => nft`${destination} != @mapped${v} ct original zone 0 socket wildcard 1 accept`)}
    ${perFamily(({ v, ip, destination }) => nft`meta l4proto { tcp, udp } dnat ${ip} addr . port to ${destination} map @ports${v}`)}
  }`

const REVERSE_PATH_CHAINS = nft`
  # These enclose the IPv6 reverse path filter of firewalld (10).
  chain before-rpfilter {
    type filter hook prerouting priority -80; policy accept;
    udp dport ${VXLAN_DEVICE.port} iifname ${WIREGUARD} meta mark set ${formatMark(REVERSE_PATH_MARK)}
  }

  chain after-rpfilter {
    type filter hook prerouting priority 20; policy accept;
    meta mark ${formatMark(REVERSE_PATH_MARK)} meta mark set 0
  }`

export interface RuleInputs {
  readonly isEnforcing: boolean
  readonly hasIpv6Underlay: boolean
  readonly vtepRanges: readonly Cidr[]
}

export function declareTable({
  isEnforcing,
  hasIpv6Underlay,
  vtepRanges,
}: RuleInputs): NftTableSpec {
  const { port, vni } = VXLAN_DEVICE
  const chains = nft`
    ${HOST_PORT_CHAINS}

    # After the balancers and the overlay (100).
    chain source {
      type nat hook postrouting priority 105; policy accept;
      ${vtepRanges.map((range) => nft`${matchPrefix('daddr', range)} goto to-vtep`)}
    }

    # A host port would reply to the node IP on the underlay.
    chain to-vtep {
      ${perFamily(({ v, ip }) => nft`snat ${ip} to ${ip} saddr map @sources${v}`)}
    }

    chain output {
      type filter hook output priority -310; policy accept;
      meta l4proto != udp accept
      # A firewall that closes the port would otherwise admit a peer's packets as replies. The handshakes
      # would succeed, and the peer would be cut off after an idle minute.
      udp sport ${WIREGUARD_PORT} udp dport ${WIREGUARD_PORT} notrack
      # Plain VXLAN is recognised by the flags and the VNI in its header (RFC 7348, section 5).
      ${isEnforcing && nft`udp dport ${port} @th,64,8 8 @th,96,24 ${vni} oifname != ${WIREGUARD} counter drop`}
    }

    chain input {
      type filter hook input priority 20; policy accept;
      ${isEnforcing && nft`udp dport ${port} iifname != ${WIREGUARD} counter drop`}
    }

    # A masqueraded container would receive a peer's WireGuard packets as its replies.
    chain postrouting {
      type filter hook postrouting priority 200; policy accept;
      udp sport ${WIREGUARD_PORT} udp dport ${WIREGUARD_PORT} ct status snat iif != 0 counter drop
    }

    ${hasIpv6Underlay && REVERSE_PATH_CHAINS}`
  return { name: ENCRYPTION_TABLE, sets: SETS, chains }
}
