/* SPDX-License-Identifier: Apache-2.0 */
/*
 * NAT for ICMP errors about forwarded connections. An ICMP error quotes the packet that caused it,
 * with the addresses and ports that the packet had at that point. The quoted headers must be
 * translated back, or the receiver cannot match the error to a connection and path MTU discovery
 * fails.
 *
 * Source: RFC 792, RFC 4443 section 3
 */
#ifndef NAVSTAR_ERROR_H
#define NAVSTAR_ERROR_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "packet.h"
#include "translate.h"

enum {
	ICMP_CHECKSUM = 2,
	ICMP_UNREACHABLE = 3,
	ICMP_TIME_EXCEEDED = 11,
	ICMP_PARAMETER_PROBLEM = 12,
	LAST_ICMPV6_ERROR = 4,
};

static __always_inline int is_error(const struct packet *packet, __u8 type)
{
	if (packet->is_ipv4)
		return type == ICMP_UNREACHABLE || type == ICMP_TIME_EXCEEDED ||
		       type == ICMP_PARAMETER_PROBLEM;
	return type != 0 && type <= LAST_ICMPV6_ERROR;
}

/* The parsed headers of the original packet that an ICMP error quotes. */
struct quote {
	/* The byte offset of the quoted IP header within the frame. */
	__u32 at;
	__u32 ports;
	struct ends ends;
	/*
	 * The 5-tuple of the packet that the ICMP error quotes, with source and destination
	 * swapped. It is the key under which the connection's NAT entry is looked up.
	 */
	struct way way;
};

static __always_inline int read_quote(struct __sk_buff *skb, int is_ipv4, struct quote *quote)
{
	struct ends *ends = &quote->ends;

	if (is_ipv4) {
		struct iphdr header;

		if (bpf_skb_load_bytes(skb, quote->at, &header, sizeof(header)) ||
		    header.ihl != 5 || (header.frag_off & bpf_htons(IPV4_FRAGMENT_OFFSET)))
			return 0;
		ends->source_be[2] = MAPPED_BE;
		ends->source_be[3] = header.saddr;
		ends->destination_be[2] = MAPPED_BE;
		ends->destination_be[3] = header.daddr;
		quote->way.protocol = header.protocol;
		quote->ports = quote->at + sizeof(header);
	} else {
		struct ipv6hdr header;

		if (bpf_skb_load_bytes(skb, quote->at, &header, sizeof(header)))
			return 0;
		__builtin_memcpy(ends->source_be, &header.saddr, 32);
		quote->way.protocol = header.nexthdr;
		quote->ports = quote->at + sizeof(header);
	}
	if (quote->way.protocol == IPV6_FRAGMENT) {
		struct fragment_header fragment;

		if (bpf_skb_load_bytes(skb, quote->ports, &fragment, sizeof(fragment)) ||
		    (fragment.offset & bpf_htons(IPV6_FRAGMENT_OFFSET)))
			return 0;
		quote->way.protocol = fragment.next;
		quote->ports += sizeof(fragment);
	}
	if (!is_translated(quote->way.protocol) ||
	    bpf_skb_load_bytes(skb, quote->ports, &ends->source_port_be, 4))
		return 0;
	reverse_ends(&quote->way.ends, ends);
	return 1;
}

/*
 * Rewrites the addresses and ports that an ICMP error quotes, and updates the ICMP checksum. The
 * quoted TCP or UDP checksum is left unchanged, because receivers do not verify it.
 */
static __always_inline void write_quote(struct __sk_buff *skb, const struct packet *packet,
					const struct quote *quote, const struct ends *ends)
{
	__u32 checksum = packet->transport + ICMP_CHECKSUM;
	__s64 addresses = bpf_csum_diff((__be32 *)quote->ends.source_be, 32,
					(__be32 *)ends->source_be, 32, 0);
	__s64 ports = bpf_csum_diff((__be32 *)&quote->ends.source_port_be, 4,
				    (__be32 *)&ends->source_port_be, 4, 0);

	if (packet->is_ipv4) {
		__u32 addresses_be[2] = { ends->source_be[3], ends->destination_be[3] };

		/*
		 * The change to the quoted IPv4 header checksum cancels out the address change, so
		 * the ICMP checksum needs no update for the addresses.
		 */
		bpf_l3_csum_replace(skb, quote->at + 10, 0, addresses, 0);
		bpf_skb_store_bytes(skb, quote->at + 12, addresses_be, sizeof(addresses_be), 0);
	} else {
		bpf_l4_csum_replace(skb, checksum, 0, addresses, 0);
		bpf_skb_store_bytes(skb, quote->at + 8, ends->source_be, 32, 0);
	}
	bpf_l4_csum_replace(skb, checksum, 0, ports, 0);
	bpf_skb_store_bytes(skb, quote->ports, &ends->source_port_be, 4, 0);
}

/* Rewrites the destination of an ICMP error from the VIP to the connection's backend. */
static __always_inline void redirect_error(struct __sk_buff *skb, const struct packet *packet,
					   const struct tracked *request_entry)
{
	const struct ends *old = &packet->way.ends;
	struct ends ends = *old;

	__builtin_memcpy(ends.destination_be, request_entry->ends.destination_be, 16);

	__s64 addresses = bpf_csum_diff((__be32 *)old->source_be, 32, (__be32 *)ends.source_be,
					32, 0);

	if (!packet->is_ipv4) {
		bpf_l4_csum_replace(skb, packet->transport + ICMP_CHECKSUM, 0, addresses,
				    BPF_F_PSEUDO_HDR);
		bpf_csum_update(skb, addresses);
	}
	write_addresses(skb, packet->is_ipv4, &ends, addresses);
}

/*
 * Applies NAT to an ICMP error, if the packet that it quotes belongs to a load-balanced connection.
 * `direction` is REPLY for an error that travels towards the client, and 0 for one that travels
 * towards the backend.
 */
static __always_inline void translate_error(struct __sk_buff *skb, const struct packet *packet,
					    __u32 direction)
{
	struct quote quote = { .at = packet->transport + sizeof(struct icmp) };
	struct ends ends;
	__u8 type;

	if (bpf_skb_load_bytes(skb, packet->transport, &type, sizeof(type)) ||
	    !is_error(packet, type) || !read_quote(skb, packet->is_ipv4, &quote))
		return;

	const struct tracked *known = bpf_map_lookup_elem(&tracked, &quote.way);

	if (!known || (known->marks & (REPLY | HAIRPIN)) != direction)
		return;
	reverse_ends(&ends, &known->ends);
	write_quote(skb, packet, &quote, &ends);
	if (direction != REPLY)
		redirect_error(skb, packet, known);
}

#endif
