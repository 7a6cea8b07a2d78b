/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Reverse translation for sockets. When a socket is redirected from a VIP to a backend, the VIP is
 * recorded, so that recvmsg() and getpeername() can report it instead of the backend.
 */
#ifndef NAVSTAR_ORIGIN_H
#define NAVSTAR_ORIGIN_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "layout.h"
#include "maps.h"

static __always_inline void save_origin(__u64 cookie, const struct endpoint *backend,
					const struct endpoint *vip)
{
	struct origin_key key = { .cookie = cookie, .backend = *backend };
	/* Looking up an entry in an LRU map also protects it from eviction. */
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	if (!known || !is_same_endpoint(known, vip))
		bpf_map_update_elem(&origins, &key, vip, BPF_ANY);
}

/*
 * Handles a UDP socket that sends directly to a backend that it previously reached through a VIP.
 * The socket's reverse translation is changed, so that replies show the backend's own address. If
 * the socket sends to the VIP again, that flow gets a placeholder port (see alias.h) to keep the
 * two flows distinct.
 */
static __always_inline void record_direct_send(__u64 cookie, const struct endpoint *destination)
{
	struct origin_key key = { .cookie = cookie, .backend = *destination };
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	if (!known || is_same_endpoint(known, destination))
		return;
	/*
	 * Skip connected sockets: their destination is a backend only because connect() translated
	 * it. The kernel calls the sendmsg hook even for a connected socket if its peer is an
	 * IPv4-mapped address.
	 */
	if (!bpf_map_lookup_elem(&connections, &cookie))
		bpf_map_update_elem(&origins, &key, destination, BPF_EXIST);
}

/*
 * Replaces the backend address in `peer` with the VIP that the socket originally addressed. Returns
 * 0 if the socket did not reach `peer` through a VIP.
 */
static __always_inline int reverse_translate(struct bpf_sock_addr *context, struct endpoint *peer)
{
	struct origin_key key = { .cookie = bpf_get_socket_cookie(context), .backend = *peer };
	const struct endpoint *vip = bpf_map_lookup_elem(&origins, &key);

	if (vip) {
		*peer = *vip;
		return 1;
	}

	/*
	 * The `origins` map, which stores the VIP that a socket addressed, is an LRU map and may
	 * have evicted a long-idle socket. Fall back to the `connections` map, which never evicts.
	 */
	const struct connection *connection = bpf_map_lookup_elem(&connections, &key.cookie);

	if (!connection || !is_same_endpoint(&connection->member.backend, peer))
		return 0;
	*peer = vip_endpoint(&connection->member.vip);
	return 1;
}

#endif
