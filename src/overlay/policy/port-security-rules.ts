/**
 * Builds the nftables table `bridge navstar-ports`, which lets a container send only from its own
 * MAC and IP addresses (ADR 24). Frames between containers on one bridge never reach the IP hooks,
 * so the table belongs to the bridge family.
 *
 * Only the bridge ports that the table lists are checked. They are listed by name, before `navstar-cni`
 * creates them, so that even their first frame is checked.
 *
 * **Source:** RFC 826 (ARP), RFC 4861 §4 (neighbour discovery), RFC 3810 §5.1 (MLD queries)
 */

import {
  addressToHex,
  ifnameToHex,
  type NftElements,
  nftSet,
  setsPerFamily,
  uint32ToHex,
} from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { nft } from '../../kernel/nftables-text.ts'
import { familyOf, type Ip, readIp } from '../../model/ip.ts'
import { linkLocalOf, type Mac } from '../../model/mac.ts'

/** The addresses from which the container behind one bridge port may send. */
export interface PortBinding {
  readonly name: string
  /** The port's ifindex, or undefined if the port does not exist yet. */
  readonly index: number | undefined
  readonly mac: Mac
  readonly addresses: readonly Ip[]
}

export const PORT_SECURITY_TABLE: NftTableSpec = {
  name: 'bridge navstar-ports',
  sets: {
    ports: nftSet('ifname'),
    macs: nftSet('ifname . ether_addr'),
    ...setsPerFamily(({ address }) => ({ senders: nftSet(`ifname . ether_addr . ${address}`) })),
    // No rule uses the ports' indexes. They tell a restarted daemon whether a name has been reused.
    indexes: nftSet('mark'),
  },
  chains: nft`
    # Before br_netfilter (0), which would pass a forged packet to conntrack.
    chain prerouting {
      type filter hook prerouting priority -300; policy accept;
      ether type ip iifname . ether saddr . ip saddr @senders4 accept
      ether type ip6 iifname . ether saddr . ip6 saddr @senders6 goto own-ipv6
      iifname != @ports accept
      ether type arp iifname . ether saddr @macs jump own-arp
      # This includes VLAN tags, which could hide a forged packet.
      counter drop
    }

    # Frames to the link-local groups of IEEE 802.1D (STP, LLDP) skip the prerouting hook, but the bridge
    # still learns their source address and passes them to the host.
    chain input {
      type filter hook input priority -300; policy accept;
      ether daddr & ff:ff:ff:ff:ff:00 == 01:80:c2:00:00:00 iifname @ports counter drop
    }

    chain own-arp {
      arp htype 1 arp ptype ip arp hlen 6 arp plen 4 iifname . arp saddr ether . arp saddr ip @senders4 accept
    }

    # A container may resolve neighbours and advertise its own addresses, but may not act as a router.
    chain own-ipv6 {
      meta l4proto != icmpv6 accept
      # A querier controls which ports receive neighbour solicitations.
      ip6 hoplimit 1 icmpv6 type mld-listener-query counter drop
      # Receivers ignore neighbour discovery that is fragmented or has another hop limit.
      ip6 hoplimit != 255 accept
      icmpv6 type { nd-router-solicit, nd-router-advert, nd-redirect } counter drop
      icmpv6 type nd-neighbor-solicit goto solicitation
      icmpv6 type nd-neighbor-advert goto advertisement
    }

    # nft has no names for the following fields, and cannot look them up. They are overwritten with the
    # packet's checked source addresses instead, which changes only a forged message. Offsets are in bits.
    # Receivers use the first option of each type.
    chain solicitation {
      ip6 length 24 accept
      # The first option is the source link-layer address (type 1).
      @th,192,8 1 goto own-mac
      counter drop
    }

    chain advertisement {
      # The target address becomes the source address.
      @th,64,128 set @nh,64,128
      ip6 length 24 accept
      # The first option is the target link-layer address (type 2).
      @th,192,8 2 goto own-mac
      counter drop
    }

    # If the option has length 1, its address becomes the source address of the frame.
    chain own-mac {
      @th,200,8 1 @th,208,32 set @ll,48,32 @th,240,16 set @ll,80,16 accept
      counter drop
    }`,
}

/** Computes the set elements for these ports. Each may also use its IPv6 link-local address. */
export function buildPortSecurityElements(bindings: readonly PortBinding[]): NftElements {
  const sets = new Map<string, Map<string, string>>()
  const add = (set: string, key: string) => sets.set(set, (sets.get(set) ?? new Map()).set(key, ''))
  for (const { name, index, mac, addresses } of bindings) {
    const port = ifnameToHex(name)
    add('ports', port)
    if (index !== undefined) add('indexes', uint32ToHex(index))
    const paddedMac = `${mac.replaceAll(':', '')}0000`
    add('macs', port + paddedMac)
    for (const address of [...addresses, linkLocalOf(mac)]) {
      add(`senders${familyOf(address)}`, port + paddedMac + addressToHex(address))
    }
  }
  return sets
}

const PADDED_MAC_DIGITS = 16

/** Reads a port's binding back from the set elements. Returns undefined if the port has none. */
export function findPortBinding(
  elements: NftElements,
  { name, index }: { readonly name: string; readonly index: number },
): PortBinding | undefined {
  if (!elements.get('indexes')?.has(uint32ToHex(index))) return undefined
  const port = ifnameToHex(name)
  const valuesIn = (set: string) =>
    [...(elements.get(set)?.keys() ?? [])]
      .filter((key) => key.startsWith(port))
      .map((key) => key.slice(port.length))
  const mac = valuesIn('macs')[0]?.match(/../g)?.slice(0, 6).join(':') as Mac | undefined
  const addresses = [...valuesIn('senders4'), ...valuesIn('senders6')]
    .map((hex) => hex.slice(PADDED_MAC_DIGITS))
    .map((hex) => readIp(Buffer.from(hex, 'hex'), 0, hex.length === 8 ? 4 : 16))
  return mac && { name, index, mac, addresses }
}
