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
 * Handles a UDP socket that first reached a backend through a VIP and now sends to that backend
 * directly. Replies must then show the backend's address instead of the VIP, so the socket's map
 * entry is updated.
 *
 * If the socket later sends to the VIP again, that flow falls through to nftables, which keeps the
 * two flows apart (see fall_through.h).
 */
static __always_inline void record_direct_send(__u64 cookie, const struct endpoint *destination)
{
	struct origin_key key = { .cookie = cookie, .backend = *destination };
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	if (!known || is_same_endpoint(known, destination))
		return;
	/*
	 * Record the datagram as sent directly to a backend only if the socket is unconnected. A connected
	 * socket addressed a VIP, and connect() replaced that VIP with the backend. Connected sockets can
	 * reach this code because the kernel runs the sendmsg hook for them if the remote address is
	 * IPv4-mapped.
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
	 * TCP sockets are recorded only in `connections`. That map also never evicts an idle UDP
	 * socket, as the LRU map `origins` may.
	 */
	const struct connection *connection = bpf_map_lookup_elem(&connections, &key.cookie);

	if (!connection || !is_same_endpoint(&connection->member.backend, peer))
		return 0;
	*peer = vip_endpoint(&connection->member.vip);
	return 1;
}

#endif
