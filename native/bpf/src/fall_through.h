/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Decides which sockets fall through: they keep the VIP as their destination, and the kernel's
 * ordinary path handles their packets. There are five cases.
 *
 * - The VIP has a retry time or is a published port, and the host has the nftables table, which balances every SYN anew.
 *   choose.h makes this decision.
 * - The socket is outside the host's network namespace, and the operator has restricted translation
 *   to that namespace. The host's nftables table serves the socket.
 * - The source port already reaches the selected backend through another VIP. Both flows would have
 *   the same 5-tuple, and only NAT can give one of them another source port. The nftables table
 *   serves the socket. If the host has no table yet, the daemon is asked to create it.
 * - A UDP socket connects to a VIP without backends, and the host has the table. No hook sees the
 *   datagrams of a connected socket, whereas the table counts those that it refuses.
 * - The VIP is a local address in the socket's network namespace, which then delivers the packets.
 *
 * Source: net/core/filter.c (bpf_bind), net/ipv4/af_inet.c (__inet_bind)
 */
#ifndef NAVSTAR_FALL_THROUGH_H
#define NAVSTAR_FALL_THROUGH_H

#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "choose.h"
#include "client.h"
#include "connection.h"
#include "layout.h"
#include "maps.h"

/*
 * The cookie of the host's network namespace, set at load time. It is 0 before Linux 5.14, where
 * user space cannot read it. The initial namespace then counts as the host's.
 */
const volatile __u64 host_namespace = 0;
/* 1 if only the sockets of the host's network namespace are translated. Set at load time. */
const volatile __u32 is_host_only = 0;

static __always_inline int is_in_host_namespace(struct bpf_sock_addr *context)
{
	if (client_by != BY_NAMESPACE)
		return 0;
	return bpf_get_netns_cookie(context) ==
	       (host_namespace ? host_namespace : bpf_get_netns_cookie(NULL));
}

static __always_inline int is_namespace_excluded(struct bpf_sock_addr *context)
{
	return is_host_only && !is_in_host_namespace(context);
}

/*
 * True if the table is to refuse the datagrams of a connected UDP socket. The discard port is exempt,
 * because a daemon detects hidden programs by its redirection (src/l4lb/dataplane/select.ts).
 */
static __always_inline int is_refused_by_table(const struct vip_key *vip)
{
	enum { DISCARD_PORT = 9 };

	return vip->port_be != bpf_htons(DISCARD_PORT) && read_table_state() == TABLE_SERVING;
}

/* Records a 5-tuple collision, so that the daemon creates or keeps the nftables table. */
static __always_inline enum table_state request_table(void)
{
	__u32 index = LAST_COLLISION_NS;
	__u64 *last_ns = bpf_map_lookup_elem(&fall_through, &index);
	enum table_state state = read_table_state();

	if (last_ns)
		*last_ns = bpf_ktime_get_ns();
	if (state == TABLE_ON_REQUEST)
		wake_user_space();
	return state;
}

/*
 * True if a connecting socket must fall through, because another open socket with the same source
 * port reaches the backend through a different VIP. Ports that the kernel picks cannot collide.
 *
 * Without the table, a UDP socket is translated regardless, so that its datagrams arrive. A TCP
 * connection would fail if it were translated. It falls through, and the new table serves its
 * retransmitted SYN.
 */
static __always_inline int has_port_collision(struct bpf_sock_addr *context, __u64 cookie,
					      const struct member_key *chosen)
{
	const volatile struct bpf_sock *socket = context->sk;
	struct bound_port_key key = { .backend = chosen->backend, .protocol = chosen->vip.protocol };

	key.source_port = socket ? (__u16)socket->src_port : 0;
	if (!key.source_port)
		return 0;
	key.client = client_identity(context);

	const __u64 *holder = bpf_map_lookup_elem(&bound_ports, &key);
	const struct connection *open =
		holder && *holder != cookie ? bpf_map_lookup_elem(&connections, holder) : NULL;

	if (!open || !is_same_endpoint(&open->member.backend, &chosen->backend)) {
		bpf_map_update_elem(&bound_ports, &key, &cookie, BPF_ANY);
		return 0;
	}

	struct endpoint held = vip_endpoint(&open->member.vip);
	struct endpoint wanted = vip_endpoint(&chosen->vip);

	if (is_same_endpoint(&held, &wanted))
		return 0;

	enum table_state state = request_table();

	return state == TABLE_SERVING || (state == TABLE_ON_REQUEST && key.protocol == IPPROTO_TCP);
}

/*
 * True if a datagram must fall through, because its unconnected socket already reaches the backend
 * directly or through a different VIP. The source of a reply would be ambiguous. Without the table,
 * the datagram is translated regardless, and replies show the VIP that was addressed last.
 */
static __always_inline int has_flow_collision(__u64 cookie, const struct endpoint *backend,
					      const struct endpoint *vip)
{
	struct origin_key key = { .cookie = cookie, .backend = *backend };
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	return known && !is_same_endpoint(known, vip) && request_table() == TABLE_SERVING;
}

/*
 * True if the socket is connected to the IPv4 `destination` itself. The kernel runs the sendmsg
 * hook for a connected socket with an IPv4-mapped peer, and the decision of connect() must stand.
 */
static __always_inline int is_connected_to(const struct bpf_sock_addr *context,
					   const struct endpoint *destination)
{
	const volatile struct bpf_sock *socket = context->sk;

	return socket && socket->state == BPF_TCP_ESTABLISHED &&
	       socket->dst_ip4 == destination->address_be[3] &&
	       (__u16)socket->dst_port == destination->port_be;
}

/*
 * Infers from the sockets of the client's namespace whether a VIP is local there. A listener on the
 * wildcard address proves nothing. It counts if the client would otherwise be refused, or if the VIP
 * is outside the VIP ranges and the nftables table serves the client in case it is not local.
 *
 * The lookup uses the VIP as the source address too. It thereby finds a connected UDP socket to
 * which a local server sends its reply.
 */
static __always_inline int has_local_listener(struct bpf_sock_addr *context,
					      const struct vip_key *vip, enum verdict verdict)
{
	const volatile struct bpf_sock *socket = context->sk;
	__u16 source_port = socket ? (__u16)socket->src_port : 0;
	struct bpf_sock_tuple tuple = {};
	__u32 size = sizeof(tuple.ipv6);
	int is_ipv4 = is_mapped(vip->address_be);
	struct bpf_sock *listener;

	if (is_ipv4) {
		tuple.ipv4.saddr = vip->address_be[3];
		tuple.ipv4.sport = bpf_htons(source_port);
		tuple.ipv4.daddr = vip->address_be[3];
		tuple.ipv4.dport = vip->port_be;
		size = sizeof(tuple.ipv4);
	} else {
		__builtin_memcpy(tuple.ipv6.saddr, vip->address_be, 16);
		tuple.ipv6.sport = bpf_htons(source_port);
		__builtin_memcpy(tuple.ipv6.daddr, vip->address_be, 16);
		tuple.ipv6.dport = vip->port_be;
	}
	if (vip->protocol == IPPROTO_TCP)
		listener = bpf_sk_lookup_tcp(context, &tuple, size, BPF_F_CURRENT_NETNS, 0);
	else
		listener = bpf_sk_lookup_udp(context, &tuple, size, BPF_F_CURRENT_NETNS, 0);
	if (!listener)
		return 0;

	/* The kernel gives a socket on a specific IPv6 address a nonzero IPv4 address too. */
	int is_specific = listener->src_ip4 != 0;

	bpf_sk_release(listener);
	return is_specific || verdict == REFUSE ||
	       (read_table_state() == TABLE_SERVING && !is_in_range(vip));
}

/* Sets the socket's source address without reserving a port. Returns 0 or a negative errno. */
static __always_inline long bind_address(struct bpf_sock_addr *context, int family,
					 const __u32 *address_be)
{
	if (family == ADDRESS_FAMILY_IPV4) {
		struct sockaddr_in address = { .sin_family = family, .sin_addr = { address_be[3] } };

		return bpf_bind(context, (struct sockaddr *)&address, sizeof(address));
	}

	struct sockaddr_in6 address = { .sin6_family = family };

	__builtin_memcpy(&address.sin6_addr, address_be, 16);
	return bpf_bind(context, (struct sockaddr *)&address, sizeof(address));
}

/*
 * True if the VIP is a local address in a connecting socket's namespace. These programs cannot read
 * routes, but bpf_bind() fails with EADDRNOTAVAIL, and changes nothing, for an address that is not
 * local. That is the usual result.
 *
 * Any other result is checked against an address that is never local, because ip_nonlocal_bind
 * permits every address, and a bound IPv6 socket rejects every address. `family` is that of the
 * hook.
 */
static __always_inline int is_local_address(struct bpf_sock_addr *context, int family,
					    const struct vip_key *vip, enum verdict verdict)
{
	const volatile struct bpf_sock *socket = context->sk;
	__u32 source_be[4] = {};

	if (!socket)
		return 0;
	if (family == ADDRESS_FAMILY_IPV4) {
		source_be[3] = socket->src_ip4;
	} else {
		source_be[0] = socket->src_ip6[0];
		source_be[1] = socket->src_ip6[1];
		source_be[2] = socket->src_ip6[2];
		source_be[3] = socket->src_ip6[3];
	}
	if (bind_address(context, family, vip->address_be) == -EADDRNOTAVAIL)
		return 0;

	/* 192.0.0.8 is the IPv4 dummy address (RFC 7600), and 100::/64 is discarded (RFC 6666). */
	__u32 unassigned_be[4] = { 0, 0, MAPPED_BE, bpf_htonl(0xc0000008) };

	if (!is_mapped(vip->address_be)) {
		unassigned_be[0] = bpf_htonl(0x01000000);
		unassigned_be[2] = 0;
	}

	int is_conclusive = bind_address(context, family, unassigned_be) == -EADDRNOTAVAIL;

	bind_address(context, family, source_be);
	return is_conclusive || has_local_listener(context, vip, verdict);
}

#endif
