/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Load balancing by NAT, for traffic that the socket-level programs (l4lb.bpf.c) do not see. Such
 * traffic comes from virtual machines, from containers outside the cgroup to which those programs
 * are attached, and from other hosts that use this host as a router.
 *
 * Two tc programs run on each network interface. On ingress, `enter` rewrites the destination from
 * a VIP to a backend. On egress, `leave` rewrites the source of the replies back to the VIP.
 * Routing, the firewall and other NAT rules run in between, and see the real client and backend
 * addresses.
 *
 * Both translations take place on the interface that faces the client, so the backend can be
 * anywhere: on this host, on the client's bridge or on another host.
 *
 * Source: include/uapi/linux/pkt_cls.h, net/core/dev.c (sch_handle_ingress, sch_handle_egress)
 */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "alias.h"
#include "choose.h"
#include "error.h"
#include "hide.h"
#include "layout.h"
#include "maps.h"
#include "measure.h"
#include "packet.h"
#include "refuse.h"
#include "stranger.h"
#include "track.h"
#include "translate.h"
#include "turn.h"

static __always_inline int is_initial_syn(const struct packet *packet)
{
	return (packet->flags & (SYN | ACK)) == SYN;
}

/*
 * True if this host should load-balance the frame: it is addressed to this host's MAC, or it
 * arrives on the bridge port of a local container or VM. Frames for other hosts, which a switch
 * floods or which arrive in promiscuous mode, are left unchanged.
 */
static __always_inline int is_for_this_host(struct __sk_buff *skb, const struct link *link)
{
	__u8 mac[8] = {};
	__u8 own[8] = {};

	if (link->is_guest)
		return 1;
	bpf_skb_load_bytes(skb, 0, mac, sizeof(link->mac));
	__builtin_memcpy(own, link->mac, sizeof(link->mac));
	return __builtin_memcmp(mac, own, sizeof(mac)) == 0;
}

static __always_inline int is_same_address(const __u32 *one_be, const __u32 *other_be)
{
	return one_be[0] == other_be[0] && one_be[1] == other_be[1] && one_be[2] == other_be[2] &&
	       one_be[3] == other_be[3];
}

/*
 * True if a socket on this host sent the packet to a VIP, and the socket-level load balancer
 * (l4lb.bpf.c) has already replaced that VIP with a backend's address.
 */
static __always_inline int is_from_balanced_socket(struct __sk_buff *skb, const struct ends *ends)
{
	struct origin_key key = {
		.cookie = bpf_get_socket_cookie(skb),
		.backend = { .port_be = ends->destination_port_be },
	};

	__builtin_memcpy(key.backend.address_be, ends->destination_be, 16);
	return key.cookie && bpf_map_lookup_elem(&origins, &key);
}

/*
 * Handles the first packet of a connection that has no NAT entry yet. If its destination is a VIP,
 * this function selects a backend, adds NAT entries for both directions and rewrites the packet.
 * Returns the tc action.
 */
static __always_inline int handle_new_connection(struct __sk_buff *skb, const struct packet *packet)
{
	const struct ends *ends = &packet->way.ends;
	__u32 index = skb->ifindex;
	const struct link *link = bpf_map_lookup_elem(&links, &index);

	if (!link || !is_for_this_host(skb, link))
		return TC_ACT_UNSPEC;

	const struct client client = { .address = fold_address(ends->source_be) };
	struct member_key chosen = {
		.vip = {
			.address_be = { ends->destination_be[0], ends->destination_be[1],
					ends->destination_be[2], ends->destination_be[3] },
			.port_be = ends->destination_port_be,
			.protocol = packet->way.protocol,
		},
	};
	__u16 port_be = resolve_alias(&packet->way);
	int is_existing_flow = 0;

	if (port_be) {
		__builtin_memcpy(chosen.backend.address_be, ends->destination_be, 16);
		chosen.backend.port_be = port_be;
	} else {
		switch (choose(&client, NULL, &chosen, &is_existing_flow)) {
		case UNTOUCHED:
			if (is_from_balanced_socket(skb, ends))
				skb->mark |= FORWARDED;
			return TC_ACT_UNSPEC;
		case REFUSE:
			return refuse(skb, packet);
		case TRANSLATE:
			break;
		}
	}

	struct tracked request_entry = {
		.ends = *ends,
		.marks = (link->is_guest ? GUEST : 0) | (port_be ? ALIASED : 0),
		.seen_ns = bpf_ktime_get_ns(),
	};

	__builtin_memcpy(request_entry.ends.destination_be, chosen.backend.address_be, 16);
	request_entry.ends.destination_port_be = chosen.backend.port_be;
	if (is_same_address(request_entry.ends.source_be, request_entry.ends.destination_be)) {
		/*
		 * Hairpin: the selected backend is the client itself. Use the VIP as the source
		 * address, because the client would drop a packet that arrives from its own
		 * address.
		 */
		request_entry.marks |= HAIRPIN;
		__builtin_memcpy(request_entry.ends.source_be, ends->destination_be, 16);
	}
	if (!add_nat_entries(&packet->way, &request_entry))
		return TC_ACT_SHOT; /* No NAT entry could be added; the client will retry. */
	count(TRANSLATED);
	count_flow(&chosen);
	skb->mark |= FORWARDED;
	translate(skb, packet, &request_entry.ends);
	return request_entry.marks & HAIRPIN ? send_back(skb) : TC_ACT_UNSPEC;
}

/* True if the backend to which a connection is translated is still one of the VIP's backends. */
static __always_inline int is_backend_in_vip(const struct way *way,
					     const struct tracked *request_entry)
{
	struct member_key key = {
		.vip = { .port_be = way->ends.destination_port_be, .protocol = way->protocol },
		.backend = { .port_be = request_entry->ends.destination_port_be },
	};

	if (request_entry->marks & ALIASED)
		return 1; /* l4lb.bpf.c chose this backend, so the VIP is unknown here. */
	__builtin_memcpy(key.vip.address_be, way->ends.destination_be, 16);
	__builtin_memcpy(key.backend.address_be, request_entry->ends.destination_be, 16);
	return bpf_map_lookup_elem(&members, &key) != NULL;
}

/*
 * True if the NAT entry that matches this packet is stale, so that the packet must be treated as a
 * new connection. For UDP, the entry is stale after an idle timeout or the removal of its backend.
 * For TCP, the packet must be a SYN, and the earlier connection must have ended or lost its
 * backend.
 */
static __always_inline int is_entry_stale(const struct packet *packet,
					  const struct tracked *request_entry)
{
	if (request_entry->marks & FOREIGN)
		return bpf_ktime_get_ns() - request_entry->seen_ns > FOREIGN_IDLE_NS;
	if (packet->way.protocol == IPPROTO_UDP)
		return bpf_ktime_get_ns() - request_entry->seen_ns > FLOW_IDLE_NS ||
		       !is_backend_in_vip(&packet->way, request_entry);
	if (!is_initial_syn(packet))
		return 0;
	if (request_entry->marks & (ENDED | CUT) || !is_backend_in_vip(&packet->way, request_entry))
		return 1;

	struct way back = { .protocol = packet->way.protocol };

	reverse_ends(&back.ends, &request_entry->ends);

	const struct tracked *reply_entry = bpf_map_lookup_elem(&tracked, &back);

	return !reply_entry || reply_entry->marks & ENDED;
}

/*
 * Records a packet in its connection's NAT entry: the time, and whether it carries FIN or RST. At
 * most once per second, it also looks up the NAT entry of the reverse direction, because a lookup
 * protects an entry from LRU eviction.
 */
static __always_inline void refresh_nat_entry(const struct packet *packet, struct tracked *known)
{
	__u64 now_ns = bpf_ktime_get_ns();

	if (packet->flags & (FIN | RST))
		known->marks |= ENDED;
	if (now_ns - known->seen_ns < LAST_SEEN_INTERVAL_NS)
		return;
	known->seen_ns = now_ns;

	struct way back = { .protocol = packet->way.protocol };

	reverse_ends(&back.ends, &known->ends);
	bpf_map_lookup_elem(&tracked, &back);
}

/*
 * The tc ingress program. It rewrites the destination of client packets from a VIP to a backend,
 * and restores the client's address in replies to connections with SNAT.
 */
SEC("classifier")
int enter(struct __sk_buff *skb)
{
	if (can_skip_nat(skb, 0))
		return TC_ACT_UNSPEC;

	const struct packet *packet = read_packet(skb);

	if (!packet)
		return TC_ACT_UNSPEC;
	if (is_icmp(packet)) {
		translate_error(skb, packet, 0);
		return TC_ACT_UNSPEC;
	}

	struct tracked *known = bpf_map_lookup_elem(&tracked, &packet->way);

	if (known && (known->marks & (REPLY | HAIRPIN)) == REPLY) {
		skb->mark |= FORWARDED;
		return TC_ACT_UNSPEC; /* Replies are translated on egress, in `leave`. */
	}
	if (known && !(known->marks & (REPLY | SHOWS)) && is_entry_stale(packet, known)) {
		delete_nat_entries(&packet->way, known);
		known = NULL;
	}
	if (!known) {
		if (!packet->has_transport ||
		    (packet->way.protocol == IPPROTO_TCP && !is_initial_syn(packet)))
			return TC_ACT_UNSPEC;
		return handle_new_connection(skb, packet);
	}
	if (known->marks & CUT && !(packet->flags & RST))
		return refuse(skb, packet);
	refresh_nat_entry(packet, known);
	if (known->marks & FOREIGN)
		return TC_ACT_UNSPEC;

	/*
	 * Work on a copy of the NAT entry. The map is an LRU map, so the kernel may evict the entry
	 * and reuse its memory for another connection while this program runs.
	 */
	struct tracked entry_copy = *known;

	skb->mark |= FORWARDED;
	translate(skb, packet, &entry_copy.ends);
	return entry_copy.marks & HAIRPIN ? send_back(skb) : TC_ACT_UNSPEC;
}

/*
 * The tc egress program. It rewrites the source of replies from the backend to the VIP, and applies
 * SNAT to client packets that leave through the interface on which they arrived.
 */
SEC("classifier")
int leave(struct __sk_buff *skb)
{
	/*
	 * Skip locally generated TCP packets that need no NAT, without parsing them fully. A new
	 * local connection needs NAT only if its destination port is a placeholder for a backend's
	 * real port (see alias.h). Placeholder ports start at FIRST_ALIAS.
	 */
	if (skb->ingress_ifindex == 0 && can_skip_nat(skb, FIRST_ALIAS))
		return TC_ACT_UNSPEC;

	const struct packet *packet = read_packet(skb);

	if (!packet)
		return TC_ACT_UNSPEC;
	if (is_icmp(packet)) {
		translate_error(skb, packet, REPLY);
		return TC_ACT_UNSPEC;
	}

	struct tracked *known = bpf_map_lookup_elem(&tracked, &packet->way);

	if (!known && skb->ingress_ifindex != 0)
		masquerade(skb, packet);
	else if (!known)
		return replace_alias(skb, packet);
	if (!known || (known->marks & (REPLY | HAIRPIN)) != REPLY)
		return TC_ACT_UNSPEC;
	refresh_nat_entry(packet, known);

	struct tracked entry_copy = *known;

	translate(skb, packet, &entry_copy.ends);
	return TC_ACT_UNSPEC;
}

/* The kernel checks this license string. None of the BPF helpers used here is GPL-only. */
char terms[] SEC("license") = "Apache-2.0";
