/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A fast path for TCP packets that need no NAT, which are the majority. It recognizes them by their
 * ports alone, at a tenth of the cost of parsing the headers and looking up the connection.
 */
#ifndef NAVSTAR_STRANGER_H
#define NAVSTAR_STRANGER_H

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "packet.h"
#include "track.h"

/* The first 14 bytes of the TCP header, up to and including the flags. */
struct tcp_start {
	__u16 source_port_be;
	__u16 destination_port_be;
	__u32 sequence_be;
	__u32 acknowledged_be;
	__u8 length;
	__u8 flags;
};

/*
 * True if a TCP packet can skip NAT, because no load-balanced connection has ever used its pair of
 * ports. Returns false for a SYN to a port at or above `first_port`, because it may start such a
 * connection. Also returns false for packets that need full parsing: other protocols, fragments,
 * and packets with IP options or extension headers.
 */
static __always_inline int can_skip_nat(const struct __sk_buff *skb, __u16 first_port)
{
	const void *data = (void *)(long)skb->data;
	const void *end = (void *)(long)skb->data_end;
	const struct iphdr *ipv4 = data + NETWORK;
	const struct ipv6hdr *ipv6 = data + NETWORK;
	const struct tcp_start *tcp;

	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		tcp = (const void *)(ipv4 + 1);
		if ((const void *)(tcp + 1) > end || ipv4->ihl != 5 || ipv4->protocol != IPPROTO_TCP ||
		    ipv4->frag_off & bpf_htons(IPV4_MORE_FRAGMENTS | IPV4_FRAGMENT_OFFSET))
			return 0;
	} else if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		tcp = (const void *)(ipv6 + 1);
		if ((const void *)(tcp + 1) > end || ipv6->nexthdr != IPPROTO_TCP)
			return 0;
	} else {
		return 0;
	}
	if ((tcp->flags & (SYN | ACK)) == SYN &&
	    bpf_ntohs(tcp->destination_port_be) >= first_port)
		return 0;
	return !are_ports_tracked(tcp->source_port_be, tcp->destination_port_be);
}

#endif
