/* SPDX-License-Identifier: Apache-2.0 */
/*
 * SNAT (masquerading) for connections to VIPs that leave this host through the interface on which
 * they arrived. Without SNAT the backend would reply directly to the client, and the reply's source
 * would not be rewritten to the VIP. The client's address is therefore replaced with this host's.
 * SNAT is applied on egress and reversed on ingress, so routing and the firewall still see the
 * client's address.
 */
#ifndef NAVSTAR_HIDE_H
#define NAVSTAR_HIDE_H

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#include "alias.h"
#include "layout.h"
#include "packet.h"
#include "track.h"
#include "translate.h"

/*
 * Allocates a source port for SNAT, and adds the NAT entry that restores the client's address in
 * replies. Returns the port, or 0 if every port tried is in use.
 */
static __always_inline __u16 allocate_snat_port(const struct packet *packet, struct ends *hidden)
{
	struct way back = { .protocol = packet->way.protocol };
	struct tracked reverse_snat = { .marks = SHOWS, .seen_ns = bpf_ktime_get_ns() };

	reverse_ends(&reverse_snat.ends, &packet->way.ends);
	for (int attempt = 0; attempt < PORT_ATTEMPTS; attempt++) {
		reverse_ends(&back.ends, hidden);
		if (add_reply_entry(&back, &reverse_snat))
			return hidden->source_port_be;
		hidden->source_port_be = random_port();
	}
	return 0;
}

/*
 * Replaces the client's source address with this host's (SNAT), if the packet is on its way to a
 * VIP's backend and leaves through the interface on which it arrived.
 */
static __always_inline void masquerade(struct __sk_buff *skb, const struct packet *packet)
{
	__u32 index = skb->ifindex;
	const struct link *link = bpf_map_lookup_elem(&links, &index);
	struct way back = { .protocol = packet->way.protocol };
	struct ends hidden = packet->way.ends;

	if (!link || link->is_guest || link->upper != skb->ingress_ifindex)
		return;
	reverse_ends(&back.ends, &packet->way.ends);

	struct tracked *reply_entry = bpf_map_lookup_elem(&tracked, &back);
	const __u32 *own = packet->is_ipv4 ? link->address4_be : link->address6_be;

	if (!reply_entry || (reply_entry->marks & (REPLY | HAIRPIN | GUEST)) != REPLY ||
	    (own[0] | own[3]) == 0)
		return;
	__builtin_memcpy(hidden.source_be, own, 16);
	if (reply_entry->hidden_port_be)
		hidden.source_port_be = reply_entry->hidden_port_be;
	else
		reply_entry->hidden_port_be = allocate_snat_port(packet, &hidden);
	translate(skb, packet, &hidden);
}

/*
 * Restores the backend's real port in a locally generated packet that has a placeholder destination
 * port (see alias.h). The packet also gets a random source port. If that source port is in use, the
 * packet is dropped and the sender has to retransmit.
 */
static __always_inline int replace_alias(struct __sk_buff *skb, const struct packet *packet)
{
	struct way back = { .protocol = packet->way.protocol };
	struct tracked reverse_snat = { .marks = SHOWS, .seen_ns = bpf_ktime_get_ns() };
	struct tracked request_entry = {
		.ends = packet->way.ends,
		.marks = REPLY | ALIASED, /* REPLY makes the egress program apply this entry. */
		.seen_ns = reverse_snat.seen_ns,
	};
	__u16 port_be = resolve_alias(&packet->way);

	if (!port_be || !packet->has_transport)
		return TC_ACT_UNSPEC;
	request_entry.ends.destination_port_be = port_be;
	request_entry.ends.source_port_be = random_port();
	reverse_ends(&reverse_snat.ends, &packet->way.ends);
	reverse_ends(&back.ends, &request_entry.ends);
	if (!add_reply_entry(&back, &reverse_snat))
		return TC_ACT_SHOT;
	flag_port_pair(&packet->way);
	bpf_map_update_elem(&tracked, &packet->way, &request_entry, BPF_ANY);
	translate(skb, packet, &request_entry.ends);
	return TC_ACT_UNSPEC;
}

#endif
