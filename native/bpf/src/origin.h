/* SPDX-License-Identifier: Apache-2.0 */
/* Which VIP a socket means by the address of a backend. */
#ifndef NAVSTAR_ORIGIN_H
#define NAVSTAR_ORIGIN_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "layout.h"
#include "maps.h"

static __always_inline void remember_origin(__u64 cookie, const struct endpoint *backend,
					    const struct endpoint *vip)
{
	struct origin_key key = { .cookie = cookie, .backend = *backend };
	/* The lookup also tells the LRU that the entry is in use. */
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	if (!known || !is_same_endpoint(known, vip))
		bpf_map_update_elem(&origins, &key, vip, BPF_ANY);
}

/* A socket that meant a VIP by this address now means the address: the VIP gets an alias next time. */
static __always_inline void note_direct(__u64 cookie, const struct endpoint *destination)
{
	struct origin_key key = { .cookie = cookie, .backend = *destination };
	const struct endpoint *known = bpf_map_lookup_elem(&origins, &key);

	if (!known || is_same_endpoint(known, destination))
		return;
	/* The kernel also asks for each datagram of a socket that is connected to a v4-mapped address. */
	if (!bpf_map_lookup_elem(&connections, &cookie))
		bpf_map_update_elem(&origins, &key, destination, BPF_EXIST);
}

/* The VIP that this socket means by the address that the kernel is about to show. */
static __always_inline int is_origin_known(struct bpf_sock_addr *context, struct endpoint *shown)
{
	struct origin_key key = { .cookie = bpf_get_socket_cookie(context), .backend = *shown };
	const struct endpoint *vip = bpf_map_lookup_elem(&origins, &key);

	if (vip) {
		*shown = *vip;
		return 1;
	}

	/* Of a socket that was idle for long, only its connection is known still. */
	const struct connection *connection = bpf_map_lookup_elem(&connections, &key.cookie);

	if (!connection || !is_same_endpoint(&connection->member.backend, shown))
		return 0;
	*shown = vip_endpoint(&connection->member.vip);
	return 1;
}

#endif
