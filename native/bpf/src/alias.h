/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A port alias is a placeholder for a backend's port that keeps two flows distinct. If a client
 * reaches one backend through two VIPs from the same source port, both flows would have the same
 * 5-tuple. For the second VIP, the client's socket therefore sends to a placeholder port on the
 * backend's address. The tc programs (forward.bpf.c) rewrite that port to the backend's real port,
 * and also change the source port.
 */
#ifndef NAVSTAR_ALIAS_H
#define NAVSTAR_ALIAS_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "layout.h"

/*
 * A port alias is a placeholder destination port that keeps two flows to one backend distinct.
 * Aliases use the ports 64512 to 65535, above Linux's default ephemeral range.
 */
enum { FIRST_ALIAS = 64512, ALIASES = 1024 };

/*
 * Maps a placeholder destination port (port alias) to the backend's real port, in network byte
 * order. Placeholders keep two flows from one client port to the same backend distinct.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, struct alias_key);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} aliases SEC(".maps");

/*
 * If the packet's destination port is a placeholder for a backend's real port (a port alias),
 * returns the real port. Otherwise returns 0.
 */
static __always_inline __u16 resolve_alias(const struct way *way)
{
	const struct ends *ends = &way->ends;
	struct alias_key key = {
		.address_be = { ends->destination_be[0], ends->destination_be[1],
				ends->destination_be[2], ends->destination_be[3] },
		.port_be = ends->destination_port_be,
		.source_port_be = ends->source_port_be,
		.protocol = way->protocol,
	};

	if (bpf_ntohs(key.port_be) < FIRST_ALIAS)
		return 0;

	const __u32 *port_be = bpf_map_lookup_elem(&aliases, &key);

	return port_be ? (__u16)*port_be : 0;
}

#endif
