/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The overlay's fast path (ADR 29). It forwards the packets that `overlay_flow.h` selects between
 * veths and the tunnel, past the bridge, netfilter and routing. It leaves every other packet unchanged.
 *
 * The programs know no underlay routes and no firewall rules. A packet to or from a peer first passes
 * the VXLAN device, and the programs observe the result on the uplink. For a moment after that, they add
 * and remove the same headers themselves. Traffic that the host encrypts, fragments or drops is
 * therefore never sent directly, and a changed route takes effect even while the daemon is down.
 *
 * The programs write packets only through helpers. With a direct write, the kernel would prepare
 * every packet of the host for writing.
 */
#include <linux/if_packet.h>

#include "overlay_flow.h"

/* TCX_NEXT: the packet continues to the next program, the tc filters and the network stack. */
#define KERNEL_PATH (-1)
#define DROP 2

/* Source: `VXLAN_DEVICE` in `src/overlay/vxlan/devices.ts`, RFC 7348 section 5 */
#define VXLAN_PORT bpf_htons(64000)
#define VXLAN_VNI bpf_htonl(1024 << 8)
#define VXLAN_FLAGS bpf_htonl(1 << 27)

#define PATH_LIFETIME_JIFFIES 25
#define PATH_SLOTS 16384
#define ECN_CONGESTION 3
/* BPF_F_ADJ_ROOM_DECAP_L3_IPV6, which the kernel headers before Linux 6.3 lack. */
#define ADJUST_ROOM_TO_IPV6 (1 << 8)

struct ethernet {
	struct mac destination, source;
	__be16 type;
};

/* The part of a frame that routing changes. */
struct routed_frame {
	struct ethernet ethernet;
	struct ip_start ip;
};

/* The headers between the outer and the inner Ethernet header. */
struct tunnel {
	struct iphdr ip;
	struct udphdr udp;
	__be32 flags, vni;
};

#define OVERHEAD (sizeof(struct tunnel) + ETH_HLEN)

/* The way in which the kernel has recently exchanged VXLAN packets with one peer. */
struct path {
	__u64 send_expiry, receive_expiry;
	__be32 node_ip;
	__u32 ifindex;
	struct ethernet ethernet;
	__be16 fragment_flags;
	/* The largest inner packet that has left without fragmentation. */
	__u16 max_size;
	__u16 receive_tag;
	__u8 ttl, dscp_bits;
	/* Kernel versions differ in whether the range of source ports includes its last port. */
	bool uses_last_port, is_port_range_known;
};

/* The order matches `PACKET_COUNTERS` in `src/overlay/fast-path/entries.ts`. */
enum counter { LOCAL, SENT_DIRECTLY, SENT_BY_VTEP, RECEIVED_DIRECTLY, RECEIVED_BY_VTEP, COUNTERS };

PINNED_MAP(paths, BPF_MAP_TYPE_ARRAY, __u32, struct path, PATH_SLOTS, 0);
PINNED_MAP(counters, BPF_MAP_TYPE_PERCPU_ARRAY, __u32, __u64, COUNTERS, 0);

INLINE __u64 count(__u32 counter)
{
	__u64 *packets = bpf_map_lookup_elem(&counters, &counter);

	return packets ? ++*packets : 0;
}

INLINE struct settings *read_settings(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&settings, &zero);
}

/* Returns the slot for a peer's path, which may hold the path of another peer. */
INLINE struct path *find_path_slot(__be32 node_ip)
{
	__u32 slot = bpf_ntohl(node_ip) % PATH_SLOTS;

	return bpf_map_lookup_elem(&paths, &slot);
}

/* Returns NULL while another peer uses the slot. The traffic then passes the VXLAN device. */
INLINE struct path *claim_path(__be32 node_ip, __u64 now)
{
	struct path *path = find_path_slot(node_ip);

	if (path && now >= path->send_expiry && now >= path->receive_expiry)
		path->node_ip = node_ip;
	return path && path->node_ip == node_ip ? path : NULL;
}

/* Returns zero for a header with a correct checksum. */
INLINE __u16 ip_checksum(const struct iphdr *ip)
{
	__u32 sum = 0;

	for (__u32 word = 0; word < sizeof(*ip) / 2; word++)
		sum += ((const __u16 *)ip)[word];
	sum = (sum & 0xffff) + (sum >> 16);
	return ~(sum + (sum >> 16));
}

/* Returns the outer headers of an unfragmented IPv4 packet to the VXLAN port, or NULL. */
INLINE struct tunnel *find_tunnel(struct __sk_buff *skb)
{
	struct ethernet *ethernet = (void *)(long)skb->data;
	struct tunnel *tunnel = (void *)(ethernet + 1);

	if ((void *)(tunnel + 1) > (void *)(long)skb->data_end || tunnel->udp.dest != VXLAN_PORT ||
	    ethernet->type != bpf_htons(ETH_P_IP) || tunnel->ip.protocol != IPPROTO_UDP ||
	    tunnel->ip.ihl != 5 || tunnel->ip.frag_off & bpf_htons(IPV4_FRAGMENT_BITS))
		return NULL;
	return tunnel;
}

/* Parses a frame whose headers a driver may have left outside the linear part of the buffer. */
INLINE bool pull_and_parse(struct __sk_buff *skb, struct packet *packet)
{
	__u32 wanted = ETH_HLEN + sizeof(struct ipv6hdr) + sizeof(struct tcphdr);
	void *data = (void *)(long)skb->data;

	/* A sender's own stack leaves only the payload outside, and pulling that would copy the buffer. */
	if (data + ETH_HLEN + sizeof(struct iphdr) + sizeof(struct udphdr) > (void *)(long)skb->data_end)
		bpf_skb_pull_data(skb, wanted < skb->len ? wanted : skb->len);
	return parse(skb, 0, packet);
}

/*
 * True if both hosts would route the packet instead of sending an ICMP error or fragments. A firewall
 * accepts the peer's ICMP error only if conntrack on this host has seen the packet.
 */
INLINE bool is_routable(const struct packet *packet, const struct settings *node)
{
	return is_same_mac(&packet->destination_mac, &node->gateway) &&
	       packet->size <= packet->to.mtu &&
	       (packet->to.ifindex ? packet->ttl > 1 : packet->ttl > 2 && packet->size <= node->tunnel_mtu);
}

/* Sets the next hop's addresses and decrements the TTL. Source: `ip_decrease_ttl` in `net/ip.h` */
INLINE void route(struct routed_frame *frame, const struct packet *packet,
		  const struct settings *node)
{
	enum { IPV6_HOP_LIMIT = 3, IPV4_TTL = 4, IPV4_CHECKSUM = 5 };

	frame->ethernet.destination = packet->to.mac;
	frame->ethernet.source = node->gateway;
	frame->ip = packet->ip_start;
	if (packet->key.ip_version == 4) {
		__u32 sum = frame->ip.words[IPV4_CHECKSUM] + bpf_htons(0x0100);

		frame->ethernet.type = bpf_htons(ETH_P_IP);
		frame->ip.words[IPV4_TTL] -= bpf_htons(0x0100);
		frame->ip.words[IPV4_CHECKSUM] = sum + (sum >= 0xffff);
	} else {
		frame->ethernet.type = bpf_htons(ETH_P_IPV6);
		frame->ip.words[IPV6_HOP_LIMIT] -= bpf_htons(1);
	}
}

INLINE long store_routed_frame(struct __sk_buff *skb, const struct packet *packet,
			       const struct settings *node)
{
	struct routed_frame frame;

	route(&frame, packet, node);
	/* IPv6 has no header checksum that offsets the change in a checksum computed by the NIC. */
	if (packet->key.ip_version == 6 &&
	    bpf_skb_store_bytes(skb, ETH_HLEN, &frame.ip, sizeof(frame.ip), BPF_F_RECOMPUTE_CSUM))
		return -1;
	return bpf_skb_store_bytes(skb, 0, &frame, sizeof(frame), 0);
}

INLINE int route_to_container(struct __sk_buff *skb, const struct packet *packet,
			      const struct settings *node, enum counter counter)
{
	if (store_routed_frame(skb, packet, node))
		return DROP;
	count(counter);
	return bpf_redirect_peer(packet->to.ifindex, 0);
}

/* Source: `udp_flow_src_port` in `include/net/udp.h` */
INLINE __be16 source_port(__u32 hash, const struct settings *node, bool uses_last_port)
{
	__u64 count = node->last_port - node->first_port + uses_last_port;

	return bpf_htons(node->first_port + ((hash ^ hash << 16) * count >> 32));
}

/* True if the source port for this hash shows whether the kernel uses the last port of the range. */
INLINE bool reveals_port_range(__u32 hash, const struct settings *node)
{
	return source_port(hash, node, false) != source_port(hash, node, true);
}

/* Adds the headers that the VXLAN device would add, except for the optional UDP checksum. */
INLINE int encapsulate(struct __sk_buff *skb, const struct packet *packet,
		       const struct settings *node, const struct path *path, __u32 hash)
{
	struct {
		__u16 padding;
		struct ethernet outer;
		struct tunnel tunnel;
		struct routed_frame inner;
	} headers = {
		.outer = path->ethernet,
		.tunnel.ip = {
			.version = 4,
			.ihl = 5,
			.tos = path->dscp_bits | packet->ecn,
			.tot_len = bpf_htons(skb->len - ETH_HLEN),
			/* Each segment of a GSO packet takes one ID. */
			.id = bpf_htons(hash + 64 * count(SENT_DIRECTLY)),
			.frag_off = path->fragment_flags,
			.ttl = path->ttl,
			.protocol = IPPROTO_UDP,
			.saddr = node->node_ip,
			.daddr = packet->to.node_ip,
		},
		.tunnel.udp = {
			.source = source_port(hash, node, path->uses_last_port),
			.dest = VXLAN_PORT,
			.len = bpf_htons(skb->len - ETH_HLEN - sizeof(struct iphdr)),
		},
		.tunnel.flags = VXLAN_FLAGS,
		.tunnel.vni = VXLAN_VNI,
	};

	headers.tunnel.ip.check = ip_checksum(&headers.tunnel.ip);
	route(&headers.inner, packet, node);
	if (bpf_skb_store_bytes(skb, 0, &headers.outer, OVERHEAD + sizeof(headers.inner), 0))
		return DROP;
	return bpf_redirect(path->ifindex, 0);
}

INLINE int route_to_peer(struct __sk_buff *skb, const struct packet *packet,
			 const struct settings *node)
{
	const __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 |
			    BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH |
			    BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	struct path *path = find_path_slot(packet->to.node_ip);
	__u32 hash = skb->hash ?: bpf_get_hash_recalc(skb);

	if (path && node->node_ip && path->node_ip == packet->to.node_ip &&
	    bpf_jiffies64() < path->send_expiry &&
	    (path->is_port_range_known || !reveals_port_range(hash, node)) &&
	    packet->size <= path->max_size && packet->ecn != ECN_CONGESTION &&
	    skb->len - ETH_HLEN + OVERHEAD <= 0xffff &&
	    !bpf_skb_adjust_room(skb, OVERHEAD, BPF_ADJ_ROOM_MAC, flags))
		return encapsulate(skb, packet, node, path, hash);
	if (store_routed_frame(skb, packet, node))
		return DROP;
	skb->tc_index = TAG_SENT | (packet->size < TAG_VALUE ? packet->size : TAG_VALUE);
	count(SENT_BY_VTEP);
	/* For WireGuard, the kernel removes the Ethernet header. */
	return bpf_redirect(node->tunnel_ifindex, 0);
}

/* Runs on the ingress of a container's veth, on the host's side. */
SEC("classifier")
int from_container(struct __sk_buff *skb)
{
	struct settings *node = read_settings();
	struct packet packet = {};
	struct flow *flow;
	__u32 generation;
	bool is_bridged;

	skb->tc_index = 0;
	if (!node || !pull_and_parse(skb, &packet))
		return KERNEL_PATH;
	generation = node->generation;
	/* Port security: the source addresses must be those of this veth's container. */
	if (!find_flow(&packet, generation, &flow) || packet.from.ifindex != skb->ifindex ||
	    !is_same_mac(&packet.source_mac, &packet.from.mac))
		return KERNEL_PATH;
	is_bridged = packet.to.ifindex && packet.to.network == packet.from.network &&
		     is_same_mac(&packet.destination_mac, &packet.to.mac);
	if (!(is_bridged ? packet.size <= packet.to.mtu : is_routable(&packet, node)) ||
	    !track(skb, &packet, flow, generation))
		return KERNEL_PATH;
	if (!packet.to.ifindex)
		return route_to_peer(skb, &packet, node);
	/* The veth has classified the frame as addressed to another host. */
	bpf_skb_change_type(skb, PACKET_HOST);
	if (!is_bridged)
		return route_to_container(skb, &packet, node, LOCAL);
	count(LOCAL);
	return bpf_redirect_peer(packet.to.ifindex, 0);
}

INLINE bool is_from_peer(const struct packet *packet, const struct settings *node)
{
	return !packet->from.ifindex && is_same_mac(&packet->source_mac, &packet->from.mac) &&
	       is_routable(packet, node);
}

/* Runs on the ingress of the VXLAN device, after the kernel has checked the tunnel's sender. */
SEC("classifier")
int from_vtep(struct __sk_buff *skb)
{
	struct settings *node = read_settings();
	struct packet packet = {};
	__u32 tag = skb->tc_index, generation;
	struct flow *flow;

	skb->tc_index = 0;
	if (!node || !pull_and_parse(skb, &packet))
		return KERNEL_PATH;
	generation = node->generation;
	if (!find_flow(&packet, generation, &flow) || !is_from_peer(&packet, node))
		return KERNEL_PATH;
	if ((tag & TAG_KIND) == TAG_RECEIVED) {
		struct path *path = claim_path(packet.from.node_ip, bpf_jiffies64());

		if (path) {
			path->receive_tag = tag;
			path->receive_expiry = bpf_jiffies64() + PATH_LIFETIME_JIFFIES;
		}
	}
	if (!track(skb, &packet, flow, generation))
		return KERNEL_PATH;
	return route_to_container(skb, &packet, node, RECEIVED_BY_VTEP);
}

/* Runs on the ingress of the WireGuard device, which has checked the source against the allowed IPs. */
SEC("classifier")
int from_wireguard(struct __sk_buff *skb)
{
	struct settings *node = read_settings();
	struct packet packet = {};
	struct flow *flow;
	__u32 generation;

	skb->tc_index = 0;
	if (!node || !parse_ip(skb, 0, skb->protocol, &packet))
		return KERNEL_PATH;
	generation = node->generation;
	packet.destination_mac = node->gateway;
	if (!find_flow(&packet, generation, &flow) || packet.from.ifindex ||
	    !is_routable(&packet, node) || !track(skb, &packet, flow, generation) ||
	    bpf_skb_change_head(skb, ETH_HLEN, 0))
		return KERNEL_PATH;
	return route_to_container(skb, &packet, node, RECEIVED_BY_VTEP);
}

/*
 * True if decapsulation only has to remove the headers. The kernel handles ECN marks, and verifies a
 * UDP checksum unless GRO or the NIC has done so.
 */
INLINE bool is_plain_vxlan(struct __sk_buff *skb, const struct tunnel *tunnel, __u8 inner_ecn)
{
	__u32 length = skb->len - ETH_HLEN;

	return skb->pkt_type == PACKET_HOST && tunnel->ip.version == 4 && !ip_checksum(&tunnel->ip) &&
	       bpf_ntohs(tunnel->ip.tot_len) == length && (tunnel->ip.tos & 3) == inner_ecn &&
	       bpf_ntohs(tunnel->udp.len) == length - sizeof(struct iphdr) &&
	       tunnel->flags == VXLAN_FLAGS && tunnel->vni == VXLAN_VNI &&
	       (!tunnel->udp.check || skb->gso_size || bpf_csum_level(skb, BPF_CSUM_LEVEL_QUERY) >= 0);
}

/* A function of its own, so that the host's other packets do not pay for its stack frame. */
static __noinline int decapsulate(struct __sk_buff *skb)
{
	struct tunnel *tunnel = find_tunnel(skb);
	struct settings *node = read_settings();
	__u16 tag = TAG_RECEIVED | (skb->ifindex & TAG_VALUE);
	struct packet packet = {};
	__u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO;
	struct flow *flow;
	struct path *path;
	__u32 generation;

	skb->tc_index = 0;
	if (!tunnel || !node || !node->node_ip || tunnel->ip.daddr != node->node_ip ||
	    !parse(skb, OVERHEAD, &packet) || !is_plain_vxlan(skb, tunnel, packet.ecn))
		return KERNEL_PATH;
	generation = node->generation;
	if (!find_flow(&packet, generation, &flow) || !is_from_peer(&packet, node) ||
	    tunnel->ip.saddr != packet.from.node_ip)
		return KERNEL_PATH;
	path = find_path_slot(packet.from.node_ip);
	if (!path || path->node_ip != packet.from.node_ip || bpf_jiffies64() >= path->receive_expiry) {
		skb->tc_index = tag;
		return KERNEL_PATH;
	}
	if (path->receive_tag != tag || !track(skb, &packet, flow, generation))
		return KERNEL_PATH;
	if (packet.key.ip_version == 6)
		flags |= ADJUST_ROOM_TO_IPV6;
	/*
	 * GRO has verified each segment that it merged, and the result has no valid checksum of its own.
	 * List GRO records that only as CHECKSUM_UNNECESSARY, which the helper clears by default.
	 */
	if (skb->gso_size)
		flags |= BPF_F_ADJ_ROOM_NO_CSUM_RESET;
	if (bpf_skb_adjust_room(skb, -(int)OVERHEAD, BPF_ADJ_ROOM_MAC, flags))
		return KERNEL_PATH;
	return route_to_container(skb, &packet, node, RECEIVED_DIRECTLY);
}

/* Runs on the ingress of an uplink. */
SEC("classifier")
int from_uplink(struct __sk_buff *skb)
{
	return find_tunnel(skb) ? decapsulate(skb) : KERNEL_PATH;
}

static __noinline int learn_path(struct __sk_buff *skb)
{
	struct tunnel *tunnel = find_tunnel(skb);
	struct settings *node = read_settings();
	__u64 now = bpf_jiffies64();
	__u32 size = skb->tc_index & TAG_VALUE;
	struct path *path;

	skb->tc_index = 0;
	/* After segmentation in software, the last segment is smaller than the tag says. */
	if (!tunnel || !node || tunnel->ip.saddr != node->node_ip || skb->vlan_present ||
	    skb->len - ETH_HLEN - OVERHEAD < size)
		return KERNEL_PATH;
	path = claim_path(tunnel->ip.daddr, now);
	if (!path)
		return KERNEL_PATH;
	if (reveals_port_range(skb->hash, node)) {
		path->uses_last_port = tunnel->udp.source == source_port(skb->hash, node, true);
		path->is_port_range_known = true;
	}
	if (now >= path->send_expiry) {
		path->ifindex = skb->ifindex;
		path->ethernet = ((struct ethernet *)tunnel)[-1];
		path->fragment_flags = tunnel->ip.frag_off;
		path->ttl = tunnel->ip.ttl;
		path->dscp_bits = tunnel->ip.tos & ~3;
		path->max_size = size;
		path->send_expiry = now + PATH_LIFETIME_JIFFIES;
	} else if (path->ifindex == skb->ifindex && size > path->max_size) {
		path->max_size = size;
	}
	return KERNEL_PATH;
}

/* Runs on the egress of an uplink. */
SEC("classifier")
int to_uplink(struct __sk_buff *skb)
{
	return (skb->tc_index & TAG_KIND) == TAG_SENT ? learn_path(skb) : KERNEL_PATH;
}

INLINE void confirm(struct __sk_buff *skb, struct packet *packet)
{
	if (packet->protocol == IPPROTO_UDP)
		confirm_udp_flow(skb, packet);
	else if (skb->tc_index)
		confirm_handshake(skb, packet);
}

/* Runs on the egress of the veths and of the VXLAN device, where the kernel path ends. */
SEC("classifier")
int after_kernel(struct __sk_buff *skb)
{
	struct packet packet = {};

	if ((skb->tc_index & TAG_KIND) != TAG_SENT && parse(skb, 0, &packet))
		confirm(skb, &packet);
	return KERNEL_PATH;
}

/* The same on the egress of the WireGuard device, whose packets have no Ethernet header. */
SEC("classifier")
int to_wireguard(struct __sk_buff *skb)
{
	struct packet packet = {};

	if ((skb->tc_index & TAG_KIND) != TAG_SENT && parse_ip(skb, 0, skb->protocol, &packet))
		confirm(skb, &packet);
	return KERNEL_PATH;
}

char terms[] SEC("license") = "Apache-2.0";
