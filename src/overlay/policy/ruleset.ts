/**
 * The nftables table `inet navstar-overlay`: isolation, port mappings and masquerading. Its rules depend
 * only on the dataplane, and `elements.ts` fills the sets that they consult. `tunnel-rules.ts` has the chains
 * that authenticate VXLAN packets.
 */

import { fromContainerLinks } from '../../kernel/host-links.ts'
import { INGRESS_MARK } from '../../kernel/marks.ts'
import { countRejection, REJECTION_SETS } from '../../kernel/nftables-rejections.ts'
import { type NftSets, nftSet, setsPerFamily } from '../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../kernel/nftables-table.ts'
import { type NftFamily, type NftText, nft, perFamily } from '../../kernel/nftables-text.ts'
import { WIREGUARD_LINK } from '../../model/network.ts'
import { FAST_PATH_CHAINS } from '../fast-path/conntrack-rules.ts'
import { VXLAN_DEVICE } from '../vxlan/devices.ts'
import { TUNNEL_CHAINS, TUNNEL_SETS } from './tunnel-rules.ts'

export const POLICY_TABLE = 'navstar-overlay'

const SETS: NftSets = {
  'isolated-bridges': nftSet('ifname'),
  ...setsPerFamily(({ address, endpoint }) => ({
    networks: nftSet(address, 'interval'),
    isolated: nftSet(address, 'interval'),
    internal: nftSet(address, 'interval'),
    projects: nftSet(address, 'interval'),
    // The networks whose isolation also covers published ports.
    closed: nftSet(address, 'interval'),
    accelerated: nftSet(address, 'interval'),
    // The networks of a client and a server that may connect despite isolation.
    allowed: nftSet(`${address} . ${address}`, 'interval'),
    // Each bridge, and the range of its network.
    sources: nftSet(`ifname . ${address}`, 'interval'),
    // Each subnet of this host, twice.
    neighbours: nftSet(`${address} . ${address}`, 'interval'),
    host: nftSet(address),
    vips: nftSet(address, 'interval'),
    tunnels: nftSet(address, 'interval'),
    nodes: nftSet(address),
    // The node IPs that containers reach by the underlay; see `OverlayPeer.hasUnverifiedNodeIp`.
    unverified: nftSet(address),
    ports: nftSet(`${endpoint} : ${address} . inet_service`),
    // The keys of `ports`.
    mapped: nftSet(endpoint),
    // The UDP flows that still have to be flushed from conntrack. No rule uses them.
    ended: nftSet(`${endpoint} . ${address} . inet_service`),
  })),
  ...TUNNEL_SETS,
  ...REJECTION_SETS,
}

/** Matches packets to an address that belongs to neither a container nor a node. */
function toOutside({ v, ip }: NftFamily): NftText {
  return nft`${ip} daddr != @networks${v} ${ip} daddr != @tunnels${v} ${ip} daddr != @nodes${v}`
}

/** Returns a chain that applies `action` to the packets whose destination has no route back to their source. */
function ifUnroutable(chain: string, action: NftText): NftText {
  return nft`
    chain ${chain} {
      ${perFamily((family) => {
        const { v, ip } = family
        return nft`
      ${ip} saddr @networks${v} ${toOutside(family)} ${action}
      ${ip} daddr @unverified${v} ${ip} saddr @networks${v} ${action}`
      })}
      oifname != "vtep*" oifname != "${WIREGUARD_LINK}" return
      ${perFamily(({ v, ip }) => nft`${ip} saddr @networks${v} return`)}
      # A routed client's address is no allowed IP.
      ${perFamily(({ v, ip }) => nft`oifname "${WIREGUARD_LINK}" iif != 0 ${ip} daddr @networks${v} ${action}`)}
      ${fromContainerLinks(action)}
    }`
}

/** The kernel evaluates a match on `th` inline, and needs a function call to learn the protocol. */
const TO_VXLAN_PORT = nft`th dport ${VXLAN_DEVICE.port} meta l4proto udp`

/** These see every packet of the host, so they only dispatch. */
const FILTER_HOOKS = nft`
  chain prerouting {
    type filter hook prerouting priority raw; policy accept;
    # Port mappings on 127.0.0.1 need route_localnet, which would expose the host's loopback to containers.
    ip daddr 127.0.0.0/8 iifname "m-*" drop
    meta l4proto udp goto udp-arrival
  }

  # After source NAT and IPVS (about 100).
  chain input {
    type filter hook input priority 200; policy accept;
    ${TO_VXLAN_PORT} goto tunnel-sender
  }

  # A chain of type nat sees only the first packet of a connection.
  chain to-gateway {
    type nat hook input priority 98; policy accept;
    ${perFamily(({ v, ip }) => nft`${ip} daddr @networks${v} goto check-source${v}`)}
  }

  chain forward {
    type filter hook forward priority -11; policy accept;
    ct state invalid jump invalid-packet
    ${TO_VXLAN_PORT} jump tunnel-relay
    ${perFamily(
      (family) => nft`
    ${family.ip} daddr @networks${family.v} goto to-container${family.v}
    ${family.ip} saddr @internal${family.v} ${toOutside(family)} goto judge${family.v}`,
    )}
  }

  chain output-raw {
    type filter hook output priority raw; policy accept;
    ${TO_VXLAN_PORT} goto tunnel-departure
  }

  chain postrouting {
    type filter hook postrouting priority 200; policy accept;
    th sport ${VXLAN_DEVICE.port} meta l4proto udp goto from-tunnel-port
    ct state invalid goto resets
  }`

const IPVS_HOOK = nft`
  # IPVS relays packets through the output hook instead of the forward hook.
  chain output {
    type filter hook output priority -11; policy accept;
    # Resets skip isolation, which sends them itself.
    tcp flags rst accept
    ${TO_VXLAN_PORT} jump to-tunnel-port
    ${perFamily(({ v, ip }) => nft`${ip} daddr @networks${v} goto isolate${v}`)}
  }`

/** Isolation follows destination NAT. It is stateless, so it also ends established connections. */
const ISOLATION = perFamily(
  ({ v, ip, originalDestination }) => nft`
  chain to-container${v} {
    ${ip} daddr @projects${v} ${ip} saddr != @networks${v} ct direction original jump to-project${v}
    goto check-source${v}
  }

  # A bridge such as docker0 reaches a Compose project only through published ports.
  chain to-project${v} {
    ct original ${ip} daddr != @projects${v} ct original ${ip} daddr != @vips${v} return
    ${fromContainerLinks(nft`goto judge${v}`)}
  }

  # A source address outside the network of its bridge would bypass isolation.
  chain check-source${v} {
    iifname != "m-*" goto isolate${v}
    iifname != @isolated-bridges ${ip} daddr != @isolated${v} goto isolate${v}
    iifname . ${ip} saddr @sources${v} goto isolate${v}
    drop
  }

  chain isolate${v} {
    ${ip} saddr @isolated${v} goto judge${v}
    ${ip} daddr @isolated${v} ${ip} saddr @networks${v} goto judge${v}
  }

  chain judge${v} {
    ${ip} saddr . ${ip} daddr @allowed${v} accept
    ${ip} daddr . ${ip} saddr @allowed${v} jump accept-replies
    # As on one Docker host, a project's published ports are open to all, and it reaches those of others.
    ct status dnat ct original ${ip} daddr @host${v} ${ip} saddr != @closed${v} ${ip} daddr != @closed${v} accept
    # A service that an entry host publishes is open to all, and replies even from an internal network.
    ${INGRESS_MARK} != 0 ct original ${ip} saddr != @closed${v} accept
    meta l4proto { tcp, udp } ${countRejection(v, originalDestination)}
    # With br_netfilter, the reset skips NAT. The client would ignore it if it came from the backend's address.
    meta l4proto tcp ct status dnat ct direction original ${ip} daddr set ct original ${ip} daddr tcp dport set ct original proto-dst
    meta l4proto tcp reject with tcp reset
    reject with icmpx type admin-prohibited
  }`,
)

const REPLIES = nft`
  # TCP is judged by its flags, because conntrack does not know the connections of the fast path.
  chain accept-replies {
    tcp flags & (syn | ack) == syn return
    meta l4proto tcp accept
    ct direction reply accept
  }`

const NAT = nft`
  # Port mappings follow the VIPs (-110), and precede standard destination NAT (-100).
  ${['prerouting', 'output'].map(
    (hook) => nft`
  chain ports-${hook} {
    type nat hook ${hook} priority -105; policy accept;
    ${perFamily(
      ({ v, ip, destination }) => nft`
    ${destination} @mapped${v} meta l4proto { tcp, udp } dnat ${ip} addr . port to ${destination} map @ports${v}`,
    )}
  }`,
  )}

  # Other machines have no route to containers, and other nodes have none to bridges such as docker0.
  chain masquerading {
    type nat hook postrouting priority 100; policy accept;
    jump masquerade-unroutable
    ct status & dnat == 0 accept
    ${perFamily(
      ({ v, originalDestination }) => nft`
    meta l4proto { tcp, udp } ${originalDestination} @mapped${v} goto mapped-port`,
    )}
  }

  ${ifUnroutable('masquerade-unroutable', nft`masquerade`)}

  # The replies to these clients would bypass this host.
  chain mapped-port {
    ${perFamily(({ v, ip }) => nft`${ip} saddr . ${ip} daddr @neighbours${v} masquerade`)}
    ip saddr 127.0.0.0/8 oifname != "lo" masquerade
  }

  # NAT skips invalid packets, such as segments outside the TCP window. They would leak a container's address.
  chain invalid-packet {
    jump drop-unroutable
    ${perFamily(({ v, ip }) => nft`${ip} daddr @accelerated${v} goto unknown-connection`)}
  }

  ${ifUnroutable('drop-unroutable', nft`counter drop`)}

  # An invalid reply to a masqueraded connection reaches this host's TCP stack, whose reset would end the
  # container's connection. Unlike the reset of a socket, it has no ACK flag (RFC 9293, section 3.10.7.1).
  chain resets {
    tcp flags & (rst | ack) == rst meta iif 0 oifname != "lo" counter drop
  }`

export function buildOverlayTable({ usesIpvs }: { readonly usesIpvs: boolean }): NftTableSpec {
  return {
    name: POLICY_TABLE,
    sets: SETS,
    chains: nft`${[FILTER_HOOKS, usesIpvs && IPVS_HOOK, ISOLATION, REPLIES, NAT, TUNNEL_CHAINS, FAST_PATH_CHAINS]}`,
  }
}
