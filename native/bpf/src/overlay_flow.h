/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Decides which packets the overlay's fast path may forward (ADR 29). Both addresses must be in
 * `endpoints`, their networks must be allowed to communicate, and the flow must be free of NAT.
 *
 * The reply in a translated flow looks like any packet between two containers, so a flow is
 * accelerated only on evidence: a recent packet that has passed the kernel with its addresses and ports
 * unchanged. For UDP, it is a packet of the same flow. For TCP, it is a handshake between the same
 * client and server port.
 *
 * `src/overlay/fast-path/entries.ts` encodes the structs of the first four maps. Rename a map when
 * the meaning of its fields changes, because a restarted daemon reuses the pinned maps.
 */
#ifndef NAVSTAR_OVERLAY_FLOW_H
#define NAVSTAR_OVERLAY_FLOW_H

#include <stdbool.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/tcp.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define INLINE static __always_inline

#define PINNED_MAP(name, map_type, key_type, value_type, capacity, flags) \
	struct {                                                          \
		__uint(type, map_type);                                   \
		__uint(map_flags, flags);                                 \
		__uint(max_entries, capacity);                            \
		__type(key, key_type);                                    \
		__type(value, value_type);                                \
		__uint(pinning, LIBBPF_PIN_BY_NAME);                      \
	} name SEC(".maps")

struct mac {
	__u16 words[3];
};

struct settings {
	/* Changes after every other change by the daemon, so that open flows are checked again. */
	__u32 generation;
	/* The VXLAN device, or the WireGuard device of an encrypted cluster. */
	__u32 tunnel_ifindex;
	/* Zero if that device must encapsulate and decapsulate every packet. */
	__be32 node_ip;
	/* The MAC address of the VXLAN device and of all bridges. */
	struct mac gateway;
	__u16 tunnel_mtu;
	/* The range of the outer UDP source ports. */
	__u16 first_port, last_port;
};

/* Matches a peer's subnet or a local container. */
struct endpoint_key {
	__u32 prefix_length;
	__u16 ip_version;
	__u8 address[16];
	__u16 padding;
};

struct endpoint {
	/* The id of the network. */
	__u64 network;
	/* The host side of a local container's veth, or zero for a peer's subnet. */
	__u32 ifindex;
	/* The peer's underlay address, if that is an IPv4 address. */
	__be32 node_ip;
	/* The MAC address of the container, or of the peer's VTEP. */
	struct mac mac;
	__u16 mtu;
};

struct network_pair {
	__u64 local, other;
};

/* Both directions of a flow have the same key. Index 0 is the side with the lower address. */
struct flow_key {
	__u64 addresses[2][2];
	__be16 ports[2];
	__u32 ip_version;
};

/* The states after the first two belong to a handshake that passes the kernel as evidence. */
enum handshake_state { ACCELERATED, LEFT_TO_KERNEL, SYN_IN_KERNEL, SYN_CONFIRMED, SYN_ACK_IN_KERNEL };

struct handshake {
	__be32 syn_sequence;
	__u16 tag;
	__u8 state, client_side;
};

struct flow {
	struct side {
		struct endpoint endpoint;
		/* UDP: the packets of this side are accelerated until this time. */
		__u64 expiry;
		/* TCP: the acknowledgement number for this side's FIN. */
		__u32 fin_end;
		bool has_sent_fin, is_fin_acknowledged;
	} sides[2];
	/* The generation in which the endpoints were looked up, or zero. */
	__u32 generation;
	__u16 tag;
};

_Static_assert(sizeof(struct settings) == 24 && sizeof(struct endpoint_key) == 24 &&
	       sizeof(struct endpoint) == 24 && sizeof(struct flow_key) == 40 &&
	       sizeof(struct flow) == 88, "entries.ts depends on these sizes");

PINNED_MAP(settings, BPF_MAP_TYPE_ARRAY, __u32, struct settings, 1, 0);
PINNED_MAP(endpoints, BPF_MAP_TYPE_LPM_TRIE, struct endpoint_key, struct endpoint, 1048576,
	   BPF_F_NO_PREALLOC);
PINNED_MAP(allowed, BPF_MAP_TYPE_HASH, struct network_pair, __u8, 65536, BPF_F_NO_PREALLOC);
/* An evicted flow continues on the kernel path. UDP flows and unanswered SYNs cannot evict connections. */
PINNED_MAP(tcp_flows, BPF_MAP_TYPE_LRU_HASH, struct flow_key, struct flow, 65536, 0);
PINNED_MAP(udp_flows, BPF_MAP_TYPE_LRU_HASH, struct flow_key, struct flow, 16384, 0);
PINNED_MAP(handshakes, BPF_MAP_TYPE_LRU_HASH, struct flow_key, struct handshake, 16384, 0);
/* The time until which handshakes skip the kernel. The key has zero as the client's port. */
PINNED_MAP(tcp_evidence, BPF_MAP_TYPE_LRU_HASH, struct flow_key, __u64, 16384, 0);

/*
 * A program tags a packet that it passes to the kernel, and a later program learns from the tag that
 * the kernel has accepted that packet. The tag is in `tc_index`, which leaves the packet mark free.
 */
#define TAG_KIND 0xc000
#define TAG_VALUE 0x3fff
#define TAG_FLOW 0x4000 /* The value identifies the flow. */
#define TAG_SENT 0x8000 /* The value is the packet's size. */
#define TAG_RECEIVED 0xc000 /* The value identifies the uplink. */

/*
 * Times are in jiffies of 1 to 10 ms, because reading them needs no helper call. This lifetime is far
 * below conntrack's UDP timeout, so that NAT never reuses the ports of an accelerated flow.
 */
#define EVIDENCE_LIFETIME_JIFFIES 250

/* NAT gives translated TCP connections lower source ports; see `conntrack-rules.ts`. */
#define FIRST_CLIENT_PORT 32768

#define TCP_FIN 0x01
#define TCP_SYN 0x02
#define TCP_RST 0x04
#define TCP_ACK 0x10
#define IPV4_FRAGMENT_BITS 0x3fff

struct ip_start {
	__be16 words[6];
};

struct packet {
	struct flow_key key;
	struct endpoint from, to;
	struct mac destination_mac, source_mac;
	__be32 sequence, acknowledgement;
	__u32 payload_bytes;
	/* The size of the IP packet, or of each segment of a GSO packet. */
	__u32 size;
	/* The start of the IP header, which has the TTL and the IPv4 checksum. */
	struct ip_start ip_start;
	/* The position of the TCP or UDP header in the buffer. */
	__u8 transport_offset;
	bool is_encapsulated;
	__u8 protocol, ttl, ecn, tcp_flags;
	/* The sender's index in `key` and in the flow's `sides`. */
	__u8 side;
};

INLINE bool is_same_mac(const struct mac *left, const struct mac *right)
{
	return !((left->words[0] ^ right->words[0]) | (left->words[1] ^ right->words[1]) |
		 (left->words[2] ^ right->words[2]));
}

/* Parses the IP packet at `offset`. Fails for anything but whole TCP and UDP packets. */
INLINE bool parse_ip(struct __sk_buff *skb, __u32 offset, __be16 ether_type, struct packet *packet)
{
	void *end = (void *)(long)skb->data_end;
	struct iphdr *ip = (void *)(long)skb->data + offset;
	struct ipv6hdr *ip6 = (void *)ip;
	__u32 length = skb->len - offset, header_bytes;
	__u64 source[2] = {}, destination[2] = {};
	struct udphdr *udp;

	if ((void *)(ip + 1) > end || skb->vlan_present)
		return false;
	if (ether_type == bpf_htons(ETH_P_IP)) {
		if (ip->version != 4 || ip->ihl != 5 || bpf_ntohs(ip->tot_len) != length ||
		    ip->frag_off & bpf_htons(IPV4_FRAGMENT_BITS))
			return false;
		packet->key.ip_version = 4;
		packet->protocol = ip->protocol;
		packet->ttl = ip->ttl;
		packet->ecn = ip->tos & 3;
		source[0] = ip->saddr;
		destination[0] = ip->daddr;
		header_bytes = sizeof(*ip);
	} else {
		if (ether_type != bpf_htons(ETH_P_IPV6) || (void *)(ip6 + 1) > end ||
		    ip6->version != 6 || bpf_ntohs(ip6->payload_len) + sizeof(*ip6) != length)
			return false;
		packet->key.ip_version = 6;
		packet->protocol = ip6->nexthdr;
		packet->ttl = ip6->hop_limit;
		packet->ecn = ip6->flow_lbl[0] >> 4 & 3;
		__builtin_memcpy(source, &ip6->saddr, 16);
		__builtin_memcpy(destination, &ip6->daddr, 16);
		header_bytes = sizeof(*ip6);
	}
	udp = (void *)ip + header_bytes;
	if ((void *)(udp + 1) > end)
		return false;
	packet->transport_offset = offset + header_bytes;
	if (packet->protocol == IPPROTO_TCP) {
		struct tcphdr *tcp = (void *)udp;

		if ((void *)(tcp + 1) > end)
			return false;
		packet->sequence = tcp->seq;
		packet->acknowledgement = tcp->ack_seq;
		packet->tcp_flags = ((__u8 *)tcp)[13];
		header_bytes += tcp->doff * 4;
	} else if (packet->protocol != IPPROTO_UDP || skb->gso_size) {
		return false;
	}
	packet->ip_start = *(struct ip_start *)ip;
	packet->payload_bytes = length - header_bytes;
	packet->size = skb->gso_size ? header_bytes + skb->gso_size : length;
	packet->side = source[0] != destination[0] ? source[0] > destination[0] :
						     source[1] > destination[1];
	for (int word = 0; word < 2; word++) {
		packet->key.addresses[0][word] = packet->side ? destination[word] : source[word];
		packet->key.addresses[1][word] = packet->side ? source[word] : destination[word];
	}
	packet->key.ports[0] = packet->side ? udp->dest : udp->source;
	packet->key.ports[1] = packet->side ? udp->source : udp->dest;
	return true;
}

/* Parses the Ethernet frame at `offset`. */
INLINE bool parse(struct __sk_buff *skb, __u32 offset, struct packet *packet)
{
	struct ethhdr *ethernet = (void *)(long)skb->data + offset;

	if ((void *)(ethernet + 1) > (void *)(long)skb->data_end)
		return false;
	packet->is_encapsulated = offset != 0;
	packet->destination_mac = *(struct mac *)ethernet->h_dest;
	packet->source_mac = *(struct mac *)ethernet->h_source;
	return parse_ip(skb, offset + ETH_HLEN, ethernet->h_proto, packet);
}

INLINE bool find_endpoint(const struct flow_key *flow, int side, struct endpoint *result)
{
	struct endpoint_key key = {
		.prefix_length = 8 * (sizeof(key) - sizeof(key.prefix_length)),
		.ip_version = flow->ip_version,
	};
	struct endpoint *found;

	__builtin_memcpy(key.address, flow->addresses[side], sizeof(key.address));
	found = bpf_map_lookup_elem(&endpoints, &key);
	if (found)
		*result = *found;
	return found;
}

/* Looks up both endpoints of a packet, and applies the isolation between their networks. */
INLINE bool resolve(struct packet *packet)
{
	struct endpoint low, high;
	struct network_pair pair;

	if (!find_endpoint(&packet->key, 0, &low) || !find_endpoint(&packet->key, 1, &high) ||
	    low.ifindex == high.ifindex)
		return false;
	packet->from = packet->side ? high : low;
	packet->to = packet->side ? low : high;
	pair.local = low.ifindex ? low.network : high.network;
	pair.other = low.ifindex ? high.network : low.network;
	return pair.local == pair.other || bpf_map_lookup_elem(&allowed, &pair);
}

INLINE bool is_syn(const struct packet *packet)
{
	return (packet->tcp_flags & (TCP_SYN | TCP_ACK | TCP_RST | TCP_FIN)) == TCP_SYN;
}

/* True for a SYN-ACK, and for the reset that refuses a connection (RFC 9293, section 3.10.7.1). */
INLINE bool is_answer_to_syn(const struct packet *packet)
{
	return packet->tcp_flags & TCP_ACK &&
	       (packet->tcp_flags & TCP_SYN || (packet->tcp_flags & TCP_RST && !packet->sequence));
}

INLINE void store_endpoints(struct flow *flow, const struct packet *packet, __u32 generation)
{
	flow->sides[0].endpoint = packet->side ? packet->to : packet->from;
	flow->sides[1].endpoint = packet->side ? packet->from : packet->to;
	flow->generation = generation;
}

/*
 * Sets the packet's endpoints, and `*found` to its flow if there is one. Returns false if the packet
 * must take the kernel path.
 */
INLINE bool find_flow(struct packet *packet, __u32 generation, struct flow **found)
{
	bool is_tcp = packet->protocol == IPPROTO_TCP;
	struct flow *flow = is_tcp ? bpf_map_lookup_elem(&tcp_flows, &packet->key) :
				     bpf_map_lookup_elem(&udp_flows, &packet->key);

	*found = flow;
	if (flow && flow->generation == generation) {
		packet->from = flow->sides[packet->side & 1].endpoint;
		packet->to = flow->sides[~packet->side & 1].endpoint;
		return true;
	}
	if (!flow)
		return (!is_tcp || is_syn(packet) || is_answer_to_syn(packet)) && resolve(packet);
	if (!resolve(packet)) {
		/* Conntrack takes over, so it must also see the end of the connection. */
		if (is_tcp)
			bpf_map_delete_elem(&tcp_flows, &packet->key);
		return false;
	}
	store_endpoints(flow, packet, generation);
	return true;
}

INLINE __u16 create_flow_tag(void)
{
	return TAG_FLOW | (bpf_get_prandom_u32() & TAG_VALUE);
}

INLINE struct flow_key to_evidence_key(const struct packet *packet, __u8 client_side)
{
	struct flow_key key = packet->key;

	key.ports[0] = client_side ? key.ports[0] : 0;
	key.ports[1] = client_side ? 0 : key.ports[1];
	return key;
}

/*
 * A SYN-ACK that serves as evidence crosses the kernel as a reset, and is restored when it leaves.
 * Conntrack then deletes the entry of the SYN. With that entry, it would miss the accelerated segments
 * and reject later ones as outside the window. The reset has no ACK flag, so that the client ignores
 * it if it is not restored (RFC 9293, section 3.10.7.3).
 */
INLINE void swap_syn_ack_and_reset(struct __sk_buff *skb, const struct packet *packet)
{
	enum { FLAGS_OFFSET = 13, CHECKSUM_OFFSET = 16 };
	__u8 flags = packet->tcp_flags ^ (TCP_SYN | TCP_ACK | TCP_RST);

	if (!bpf_skb_store_bytes(skb, packet->transport_offset + FLAGS_OFFSET, &flags, 1, 0))
		bpf_l4_csum_replace(skb, packet->transport_offset + CHECKSUM_OFFSET,
				    bpf_htons(packet->tcp_flags), bpf_htons(flags), 2);
}

INLINE bool track_syn(struct __sk_buff *skb, struct packet *packet)
{
	struct handshake *previous = bpf_map_lookup_elem(&handshakes, &packet->key);
	struct handshake created = { .syn_sequence = packet->sequence, .client_side = packet->side };
	__u16 client_port = bpf_ntohs(packet->side ? packet->key.ports[1] : packet->key.ports[0]);
	struct flow_key key = to_evidence_key(packet, packet->side);
	__u64 *expiry;

	/* If the first SYN was not answered, the kernel path gets the connection and reports any error. */
	if (previous && previous->syn_sequence == packet->sequence) {
		previous->state = LEFT_TO_KERNEL;
		return false;
	}
	if (packet->payload_bytes || client_port < FIRST_CLIENT_PORT)
		return false;
	expiry = bpf_map_lookup_elem(&tcp_evidence, &key);
	if (!expiry || bpf_jiffies64() >= *expiry) {
		/* The program on the VXLAN device sees this packet next. */
		if (packet->is_encapsulated)
			return false;
		created.state = SYN_IN_KERNEL;
		skb->tc_index = created.tag = create_flow_tag();
	}
	return !bpf_map_update_elem(&handshakes, &packet->key, &created, BPF_ANY) &&
	       created.state == ACCELERATED;
}

INLINE bool track_answer(struct __sk_buff *skb, struct packet *packet, __u32 generation)
{
	struct handshake *handshake = bpf_map_lookup_elem(&handshakes, &packet->key);
	bool is_reset = packet->tcp_flags & TCP_RST;
	struct flow created = {};

	/* An answer to another SYN belongs to a connection that NAT has given the same ports. */
	if (!handshake || packet->side == handshake->client_side ||
	    bpf_ntohl(packet->acknowledgement) != bpf_ntohl(handshake->syn_sequence) + 1)
		return false;
	if (handshake->state == ACCELERATED) {
		store_endpoints(&created, packet, generation);
		return is_reset || !bpf_map_update_elem(&tcp_flows, &packet->key, &created, BPF_ANY);
	}
	if (handshake->state != SYN_CONFIRMED || is_reset) {
		handshake->state = LEFT_TO_KERNEL;
	} else if (!packet->is_encapsulated) {
		handshake->state = SYN_ACK_IN_KERNEL;
		skb->tc_index = handshake->tag;
		swap_syn_ack_and_reset(skb, packet);
	}
	return false;
}

/* Follows a TCP connection from its SYN to its last ACK. Returns true to accelerate the segment. */
INLINE bool track_tcp(struct __sk_buff *skb, struct packet *packet, struct flow *flow,
		      __u32 generation)
{
	struct side *sender, *receiver;

	if (is_syn(packet) || is_answer_to_syn(packet)) {
		/* A handshake replaces an earlier connection with these ports. */
		if (flow)
			bpf_map_delete_elem(&tcp_flows, &packet->key);
		return is_syn(packet) ? track_syn(skb, packet) : track_answer(skb, packet, generation);
	}
	if (!flow)
		return false;
	sender = &flow->sides[packet->side & 1];
	receiver = &flow->sides[~packet->side & 1];
	if (packet->tcp_flags & TCP_FIN) {
		sender->fin_end = bpf_ntohl(packet->sequence) + packet->payload_bytes + 1;
		sender->has_sent_fin = true;
	}
	if (receiver->has_sent_fin && bpf_ntohl(packet->acknowledgement) == receiver->fin_end)
		receiver->is_fin_acknowledged = true;
	if (packet->tcp_flags & TCP_RST || (sender->is_fin_acknowledged && receiver->is_fin_acknowledged))
		bpf_map_delete_elem(&tcp_flows, &packet->key);
	return true;
}

/* Returns true to accelerate the packet. A packet that serves as evidence gets its flow's tag. */
INLINE bool track(struct __sk_buff *skb, struct packet *packet, struct flow *flow, __u32 generation)
{
	if (packet->protocol == IPPROTO_TCP)
		return track_tcp(skb, packet, flow, generation);
	if (!flow) {
		struct flow created = { .tag = create_flow_tag() };

		store_endpoints(&created, packet, generation);
		bpf_map_update_elem(&udp_flows, &packet->key, &created, BPF_NOEXIST);
		skb->tc_index = created.tag;
		return false;
	}
	if (bpf_jiffies64() < flow->sides[packet->side & 1].expiry)
		return true;
	skb->tc_index = flow->tag;
	return false;
}

/* Examines a UDP packet that leaves the kernel path. Without its flow's tag, it has been translated. */
INLINE void confirm_udp_flow(struct __sk_buff *skb, struct packet *packet)
{
	struct flow *flow = bpf_map_lookup_elem(&udp_flows, &packet->key);

	if (!flow)
		return;
	if (skb->tc_index == flow->tag)
		flow->sides[packet->side & 1].expiry = bpf_jiffies64() + EVIDENCE_LIFETIME_JIFFIES;
	else
		flow->sides[0].expiry = flow->sides[1].expiry = 0;
}

/* Examines a tagged TCP segment that leaves the kernel path. */
INLINE void confirm_handshake(struct __sk_buff *skb, struct packet *packet)
{
	struct handshake *handshake = bpf_map_lookup_elem(&handshakes, &packet->key);
	__u64 expiry = bpf_jiffies64() + EVIDENCE_LIFETIME_JIFFIES;
	struct flow created = {};
	struct flow_key key;

	if (!handshake || skb->tc_index != handshake->tag)
		return;
	if (handshake->state == SYN_IN_KERNEL && is_syn(packet)) {
		handshake->state = SYN_CONFIRMED;
	} else if (handshake->state == SYN_ACK_IN_KERNEL && packet->tcp_flags & TCP_RST) {
		handshake->state = ACCELERATED;
		key = to_evidence_key(packet, handshake->client_side);
		bpf_map_update_elem(&tcp_evidence, &key, &expiry, BPF_ANY);
		bpf_map_update_elem(&tcp_flows, &packet->key, &created, BPF_ANY);
		swap_syn_ack_and_reset(skb, packet);
	}
}

#endif
