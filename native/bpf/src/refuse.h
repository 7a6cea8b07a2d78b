/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Refuses a forwarded packet as a closed port would: with a TCP RST or, for UDP, an ICMP port
 * unreachable error. The packet is rewritten in place into the response.
 *
 * Checksum offload needs care. If the original packet was waiting for the device to compute its
 * checksum, the device still does so for the response, at the original offset.
 *
 * In a RST, the TCP header is at that offset. Its checksum field is set to the pseudo-header sum,
 * as the device expects. In an ICMP error, the quoted UDP header is at that offset. The device's
 * checksum makes that header sum to zero, so the header is left out of the ICMP checksum.
 *
 * Source: RFC 9293 section 3.10.7.1 (reset), RFC 792, RFC 4443 section 3.1
 */
#ifndef NAVSTAR_REFUSE_H
#define NAVSTAR_REFUSE_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "packet.h"
#include "translate.h"
#include "turn.h"

enum {
	HOPS = 64,
	ICMPV4_UNREACHABLE = 3,
	ICMPV4_PORT = 3,
	ICMPV6_UNREACHABLE = 1,
	ICMPV6_PORT = 4,
};

static __always_inline __u16 fold_checksum(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return (__u16)sum;
}

/* Returns the unfolded checksum of the IP pseudo-header: both addresses, protocol and length. */
static __always_inline __u64 sum_of_pseudo_header(const struct packet *packet, __u32 protocol,
						  __u32 length)
{
	const struct ends *ends = &packet->way.ends;
	__u64 sum = bpf_htonl(protocol) + (__u64)bpf_htonl(length);

#pragma unroll
	for (int word = 0; word < 4; word++) {
		/* Skip the ::ffff: prefix of an IPv4-mapped address. */
		if (word == 2 && packet->is_ipv4)
			continue;
		sum += (__u64)ends->source_be[word] + ends->destination_be[word];
	}
	return sum;
}

/*
 * True if the packet's TCP or UDP checksum is left for the device to compute (CHECKSUM_PARTIAL). To
 * find out, this function zeroes the checksum field and asks bpf_l4_csum_replace to change it,
 * which the helper ignores for such packets. The original checksum is lost.
 */
static __always_inline int is_checksum_offloaded(struct __sk_buff *skb, __u32 checksum)
{
	__u16 value = 0;

	bpf_skb_store_bytes(skb, checksum, &value, sizeof(value), 0);
	bpf_l4_csum_replace(skb, checksum, 0, 1, sizeof(value));
	bpf_skb_load_bytes(skb, checksum, &value, sizeof(value));
	return value == 0;
}

/*
 * Writes the IP header of a response from the VIP to the client, for a payload of `length` bytes.
 */
static __always_inline void write_header(struct __sk_buff *skb, const struct packet *packet,
					 __u32 protocol, __u32 length)
{
	const struct ends *ends = &packet->way.ends;

	if (packet->is_ipv4) {
		struct iphdr header = {
			.version = 4,
			.ihl = 5,
			.tot_len = bpf_htons(sizeof(header) + length),
			.ttl = HOPS,
			.protocol = protocol,
			.saddr = ends->destination_be[3],
			.daddr = ends->source_be[3],
		};

		header.check = ~fold_checksum(
			bpf_csum_diff(NULL, 0, (__be32 *)&header, sizeof(header), 0));
		bpf_skb_store_bytes(skb, NETWORK, &header, sizeof(header), 0);
	} else {
		struct ipv6hdr header = {
			.version = 6,
			.payload_len = bpf_htons(length),
			.nexthdr = protocol,
			.hop_limit = HOPS,
		};

		__builtin_memcpy(&header.saddr, ends->destination_be, 16);
		__builtin_memcpy(&header.daddr, ends->source_be, 16);
		bpf_skb_store_bytes(skb, NETWORK, &header, sizeof(header), 0);
	}
}

static __always_inline int refuse_connection(struct __sk_buff *skb, const struct packet *packet)
{
	struct tcphdr header;
	struct tcphdr answer = {
		.source = packet->way.ends.destination_port_be,
		.dest = packet->way.ends.source_port_be,
		.doff = sizeof(answer) / 4,
		.rst = 1,
	};
	__u32 transport = NETWORK + (packet->is_ipv4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr));

	if (packet->transport != transport ||
	    bpf_skb_load_bytes(skb, transport, &header, sizeof(header)))
		return TC_ACT_SHOT;
	if (header.ack) {
		answer.seq = header.ack_seq;
	} else {
		answer.ack = 1;
		answer.ack_seq = bpf_htonl(bpf_ntohl(header.seq) + 1);
	}

	__u64 sum = sum_of_pseudo_header(packet, IPPROTO_TCP, sizeof(answer));

	if (is_checksum_offloaded(skb, transport + TCP_CHECKSUM))
		answer.check = fold_checksum(sum);
	else
		answer.check = ~fold_checksum(
			sum + (__u32)bpf_csum_diff(NULL, 0, (__be32 *)&answer, sizeof(answer), 0));
	if (bpf_skb_change_tail(skb, transport + sizeof(answer), 0))
		return TC_ACT_SHOT;
	write_header(skb, packet, IPPROTO_TCP, sizeof(answer));
	bpf_skb_store_bytes(skb, transport, &answer, sizeof(answer), 0);
	return send_back(skb);
}

/*
 * Turns a UDP datagram into an ICMP port unreachable error that quotes its IP and UDP headers, and
 * sends the error back to the client.
 */
static __always_inline int refuse_datagram(struct __sk_buff *skb, const struct packet *packet)
{
	__u32 address_header = packet->is_ipv4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
	__u32 quoted = address_header + sizeof(struct udphdr);
	__u32 room = address_header + sizeof(struct icmp);
	__u32 protocol = packet->is_ipv4 ? IPPROTO_ICMP : IPPROTO_ICMPV6;
	struct icmp message = {
		.type = packet->is_ipv4 ? ICMPV4_UNREACHABLE : ICMPV6_UNREACHABLE,
		.code = packet->is_ipv4 ? ICMPV4_PORT : ICMPV6_PORT,
	};
	__u8 quote[sizeof(struct ipv6hdr) + sizeof(struct udphdr)] __attribute__((aligned(8))) = {};
	__u32 transport = NETWORK + address_header;

	if (packet->transport != transport)
		return TC_ACT_SHOT;

	int is_offloaded = is_checksum_offloaded(skb, transport + UDP_CHECKSUM);
	__u16 none = 0;

	bpf_skb_store_bytes(skb, transport + UDP_CHECKSUM, &none, sizeof(none), 0);
	if (bpf_skb_change_tail(skb, NETWORK + quoted, 0) ||
	    bpf_skb_adjust_room(skb, room, BPF_ADJ_ROOM_MAC, 0))
		return TC_ACT_SHOT;

	__u32 summed = is_offloaded ? address_header : quoted;

	if (packet->is_ipv4 ? bpf_skb_load_bytes(skb, NETWORK + room, quote, 20 + 8) :
			      bpf_skb_load_bytes(skb, NETWORK + room, quote, 40 + 8))
		return TC_ACT_SHOT;

	__u64 sum = (__u32)bpf_csum_diff(NULL, 0, (__be32 *)&message, sizeof(message), 0);

	sum += (__u32)bpf_csum_diff(NULL, 0, (__be32 *)quote, summed, 0);
	if (!packet->is_ipv4)
		sum += sum_of_pseudo_header(packet, protocol, sizeof(message) + quoted);
	message.checksum = ~fold_checksum(sum);
	write_header(skb, packet, protocol, sizeof(message) + quoted);
	bpf_skb_store_bytes(skb, NETWORK + address_header, &message, sizeof(message), 0);
	return send_back(skb);
}

static __always_inline int refuse(struct __sk_buff *skb, const struct packet *packet)
{
	if (packet->is_fragment)
		return TC_ACT_SHOT;
	return packet->way.protocol == IPPROTO_TCP ? refuse_connection(skb, packet) :
						     refuse_datagram(skb, packet);
}

#endif
