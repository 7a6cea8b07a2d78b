/**
 * The chains of the overlay's nftables table that make up for conntrack not knowing accelerated TCP
 * connections. The sets `accelerated4` and `accelerated6` hold the ranges that may use the fast path.
 */
import { type NftText, nft, perFamily } from '../../kernel/nftables-text.ts'

/** **Source:** `native/bpf/src/overlay_flow.h` */
const FIRST_CLIENT_PORT = 32_768

export const FAST_PATH_CHAINS: NftText = nft`
  # Destination NAT could give a second connection the addresses and ports of an accelerated one, so
  # translated connections get source ports that are never accelerated. Masquerading (100) comes first.
  chain translated-ports {
    type nat hook postrouting priority 110; policy accept;
    ${perFamily(({ v, ip }) => nft`${ip} daddr @accelerated${v} ${ip} saddr @accelerated${v} goto if-translated`)}
  }

  chain if-translated {
    # Servers such as NFS trust privileged ports, so those stay as they are.
    tcp sport < 1024 accept
    ct status dnat goto lower-port
    # IPVS translates a connection without setting its NAT status.
    ${perFamily(({ v, ip }) => nft`ct original ${ip} daddr != @accelerated${v} goto lower-port`)}
  }

  # nft has no syntax for the flag that derives the new port from the old one. navstar adds it after loading.
  chain lower-port {
    ${perFamily(
      ({ v, ip }) => nft`
    meta nfproto ipv${v} meta l4proto tcp snat ${ip} to ${ip} saddr : 1024-${FIRST_CLIENT_PORT - 1} comment "with NF_NAT_RANGE_PROTO_OFFSET"`,
    )}
  }

  # Conntrack adopts an unknown connection at any segment but its FIN or reset, and calls ICMP errors
  # about it invalid. As untracked packets, they pass a firewall that drops invalid ones.
  chain unknown-connection {
    ${perFamily(
      ({ v, ip, icmp }) => nft`
    ${ip} saddr @tunnels${v} meta l4proto ${icmp} notrack
    ${ip} saddr != @accelerated${v} return
    meta l4proto ${icmp} notrack`,
    )}
    tcp sport < ${FIRST_CLIENT_PORT} tcp dport < ${FIRST_CLIENT_PORT} return
    tcp flags & (syn | ack) == ack tcp flags & (fin | rst) != 0 notrack
  }`
