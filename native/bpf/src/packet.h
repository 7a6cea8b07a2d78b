/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Parses the IP and transport headers of an Ethernet frame into its 5-tuple and header offsets.
 *
 * Source: include/uapi/linux/ip.h, ipv6.h, tcp.h; RFC 8200 section 4.5 (fragment header)
 */
#ifndef NAVSTAR_PACKET_H
#define NAVSTAR_PACKET_H

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "layout.h"
#include "track.h"

enum {
	NETWORK = ETH_HLEN,
	IPV6_FRAGMENT = 44,
	IPV4_MORE_FRAGMENTS = 0x2000,
	IPV4_FRAGMENT_OFFSET = 0x1fff,
	IPV6_MORE_FRAGMENTS = 0x0001,
	IPV6_FRAGMENT_OFFSET = 0xfff8,
};

/* TCP flag bits, as they appear at byte offset 13 of the TCP header. */
enum { FIN = 0x01, SYN = 0x02, RST = 0x04, ACK = 0x10 };

struct packet {
	struct way way;
	/* The byte offset of the TCP, UDP or ICMP header within the frame. */
	__u32 transport;
	/* The TCP flags, or 0 for other protocols. */
	__u8 flags;
	__u8 is_ipv4;
	/* 1 if the packet has a TCP or UDP header. IP fragments other than the first have none. */
	__u8 has_transport;
	__u8 is_fragment;
};

/*
 * Per-CPU storage for the parsed headers of the current packet. Using a map instead of the stack
 * reduces the BPF verifier's work. The verifier tracks values on the stack, and would check the
 * rest of the program once for each kind of packet.
 */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct packet);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} packets SEC(".maps");

/* The ICMP header. It is defined here because <linux/icmp.h> depends on C library headers. */
struct icmp {
	__u8 type;
	__u8 code;
	__u16 checksum;
	__be32 rest;
};

struct fragment_header {
	__u8 next;
	__u8 reserved;
	__be16 offset;
	__be32 identification;
};

/*
 * Reads the source and destination ports and, for TCP, the flags. Returns 0 if the packet is
 * truncated.
 */
static __always_inline int read_transport(struct __sk_buff *skb, struct packet *packet)
{
	struct ends *ends = &packet->way.ends;

	packet->has_transport = 1;
	if (bpf_skb_load_bytes(skb, packet->transport, &ends->source_port_be, 4))
		return 0;
	return packet->way.protocol != IPPROTO_TCP ||
	       !bpf_skb_load_bytes(skb, packet->transport + 13, &packet->flags, 1);
}

/*
 * Determines the ports of an IP fragment. Only the first fragment carries them, so they are saved
 * in the `fragments` map for the later fragments.
 */
static __always_inline int read_fragment(struct __sk_buff *skb, struct packet *packet,
					 __u32 identification, int is_first)
{
	struct ends *ends = &packet->way.ends;
	struct fragment_key key = {
		.source_be = { ends->source_be[0], ends->source_be[1], ends->source_be[2],
			       ends->source_be[3] },
		.destination_be = { ends->destination_be[0], ends->destination_be[1],
				    ends->destination_be[2], ends->destination_be[3] },
		.identification = identification,
		.protocol = packet->way.protocol,
	};

	packet->is_fragment = 1;
	if (is_first)
		return read_transport(skb, packet) &&
		       !bpf_map_update_elem(&fragments, &key, &ends->source_port_be, BPF_ANY);

	const __u32 *ports_be = bpf_map_lookup_elem(&fragments, &key);

	if (!ports_be)
		return 0;
	__builtin_memcpy(&ends->source_port_be, ports_be, sizeof(*ports_be));
	return 1;
}

static __always_inline int is_translated(__u32 protocol)
{
	return protocol == IPPROTO_TCP || protocol == IPPROTO_UDP;
}

static __always_inline int read_ipv4(struct __sk_buff *skb, struct packet *packet)
{
	struct ends *ends = &packet->way.ends;
	struct iphdr header;

	if (bpf_skb_load_bytes(skb, NETWORK, &header, sizeof(header)) || header.ihl < 5)
		return 0;
	packet->is_ipv4 = 1;
	ends->source_be[2] = MAPPED_BE;
	ends->source_be[3] = header.saddr;
	ends->destination_be[2] = MAPPED_BE;
	ends->destination_be[3] = header.daddr;
	packet->way.protocol = header.protocol;
	packet->transport = NETWORK + header.ihl * 4;

	__u16 fragment = bpf_ntohs(header.frag_off);

	if (!is_translated(header.protocol))
		return header.protocol == IPPROTO_ICMP && !(fragment & IPV4_FRAGMENT_OFFSET);
	if (fragment & (IPV4_MORE_FRAGMENTS | IPV4_FRAGMENT_OFFSET))
		return read_fragment(skb, packet, header.id, !(fragment & IPV4_FRAGMENT_OFFSET));
	return read_transport(skb, packet);
}

/*
 * Parses an IPv6 packet. Returns 0 if it has an extension header other than the fragment header;
 * such packets are rare and pass untranslated.
 */
static __always_inline int read_ipv6(struct __sk_buff *skb, struct packet *packet)
{
	struct fragment_header fragment;
	struct ipv6hdr header;

	if (bpf_skb_load_bytes(skb, NETWORK, &header, sizeof(header)))
		return 0;
	__builtin_memcpy(packet->way.ends.source_be, &header.saddr, 32);
	packet->transport = NETWORK + sizeof(header);
	packet->way.protocol = header.nexthdr;
	if (is_translated(header.nexthdr))
		return read_transport(skb, packet);
	if (header.nexthdr != IPV6_FRAGMENT)
		return header.nexthdr == IPPROTO_ICMPV6;
	if (bpf_skb_load_bytes(skb, packet->transport, &fragment, sizeof(fragment)) ||
	    !is_translated(fragment.next))
		return 0;
	packet->transport += sizeof(fragment);
	packet->way.protocol = fragment.next;
	return read_fragment(skb, packet, fragment.identification,
			     !(fragment.offset & bpf_htons(IPV6_FRAGMENT_OFFSET)));
}

/*
 * Parses a packet's headers. Returns NULL unless it is TCP, UDP or ICMP over IPv4 or IPv6.
 * VLAN-tagged frames also return NULL, because they arrive again, untagged, on the VLAN interface.
 */
static __always_inline struct packet *read_packet(struct __sk_buff *skb)
{
	__u32 index = 0;
	struct packet *packet = bpf_map_lookup_elem(&packets, &index);

	if (!packet || skb->vlan_present)
		return NULL;
	__builtin_memset(packet, 0, sizeof(*packet));
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return read_ipv4(skb, packet) ? packet : NULL;
	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		return read_ipv6(skb, packet) ? packet : NULL;
	return NULL;
}

static __always_inline int is_icmp(const struct packet *packet)
{
	return !is_translated(packet->way.protocol);
}

#endif
