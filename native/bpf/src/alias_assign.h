/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Avoids a 5-tuple collision when a client reaches one backend through several VIPs from the same
 * source port. The client's socket is given a substitute backend port, called a port alias (see
 * alias.h).
 */
#ifndef NAVSTAR_ALIAS_ASSIGN_H
#define NAVSTAR_ALIAS_ASSIGN_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "alias.h"
#include "client.h"
#include "layout.h"
#include "maps.h"

/* Returns the socket's source port in host byte order, or 0 if the socket is not bound yet. */
static __always_inline __u16 source_port(const struct bpf_sock_addr *context)
{
	const volatile struct bpf_sock *socket = context->sk;

	return socket ? (__u16)socket->src_port : 0;
}

/*
 * True if the backend listens in the client's own network namespace.
 *
 * Some connections use a placeholder destination port, which a tc program later replaces with the
 * backend's real port (see alias.h). Packets within one namespace pass no tc program, so they must
 * use the real port from the start.
 */
static __always_inline int is_local_backend(struct bpf_sock_addr *context,
					    const struct endpoint *backend)
{
	struct bpf_sock_tuple tuple = {};
	__u32 size = sizeof(tuple.ipv6);
	struct bpf_sock *server;

	if (is_mapped(backend->address_be)) {
		tuple.ipv4.daddr = backend->address_be[3];
		tuple.ipv4.dport = backend->port_be;
		size = sizeof(tuple.ipv4);
	} else {
		__builtin_memcpy(tuple.ipv6.daddr, backend->address_be, 16);
		tuple.ipv6.dport = backend->port_be;
	}
	if (context->protocol == IPPROTO_TCP)
		server = bpf_sk_lookup_tcp(context, &tuple, size, BPF_F_CURRENT_NETNS, 0);
	else
		server = bpf_sk_lookup_udp(context, &tuple, size, BPF_F_CURRENT_NETNS, 0);
	if (!server)
		return 0;
	bpf_sk_release(server);
	return 1;
}

/*
 * Prevents a 5-tuple collision. If the client already reaches this backend through a different VIP,
 * the backend's port is replaced with a placeholder port (see alias.h). `owner` identifies the
 * client. It is either a socket cookie, or a key derived from the client and its source port.
 */
static __always_inline void assign_alias_on_conflict(struct bpf_sock_addr *context, __u64 owner,
						     struct endpoint *backend,
						     const struct endpoint *vip)
{
	struct origin_key origin = { .cookie = owner, .backend = *backend };
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &origin);

	if (!known || is_same_endpoint(known, vip) || is_local_backend(context, backend))
		return;

	__u64 vip_hash = fold_address(vip->address_be) ^ ((__u64)vip->port_be << 32);
	__u32 real_port_be = backend->port_be;
	__u32 number = hash64(vip_hash ^ ((__u64)real_port_be << 48)) % ALIASES;
	struct alias_key key = {
		.address_be = { backend->address_be[0], backend->address_be[1],
				backend->address_be[2], backend->address_be[3] },
		.port_be = bpf_htons((__u16)(FIRST_ALIAS + number)),
		.source_port_be = bpf_htons(source_port(context)),
		.protocol = context->protocol,
	};

	if (!bpf_map_update_elem(&aliases, &key, &real_port_be, BPF_ANY))
		backend->port_be = key.port_be;
}

#endif
