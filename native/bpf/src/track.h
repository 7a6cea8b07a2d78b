/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Connection tracking for forwarded traffic. Each connection has one NAT entry per direction.
 *
 * NAT also rewrites the client's source port. The client may have direct connections to the same
 * backend, which are not tracked here, and a translated connection must not collide with them.
 * Direct connections use ephemeral ports, so an ephemeral source port is mapped to a port below
 * that range, and a lower port is mapped into the range.
 *
 * A given client port is normally mapped to the same port every time. If the client reuses a port,
 * the backend's socket in TIME_WAIT therefore sees increasing TCP timestamps.
 */
#ifndef NAVSTAR_TRACK_H
#define NAVSTAR_TRACK_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "layout.h"

/*
 * The connection tracking table: maps the 5-tuple of each direction of a forwarded connection to
 * its translated addresses and ports.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 131072);
	__type(key, struct way);
	__type(value, struct tracked);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} tracked SEC(".maps");

/*
 * A cheap filter in front of the connection tracking table. Each forwarded connection sets the flag
 * at the index (source port XOR destination port). A TCP packet whose flag is not set cannot belong
 * to a tracked connection, and skips the table lookup. Flags are never cleared, so the filter loses
 * its effect on a host that forwards many connections.
 */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 65536);
	__type(key, __u32);
	__type(value, __u8);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} tracked_ports SEC(".maps");

/* The ports of fragmented datagrams, saved from the first fragment for the later ones. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct fragment_key);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} fragments SEC(".maps");

/*
 * The network interfaces on which new connections to VIPs are load-balanced, keyed by interface
 * index.
 */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 16384);
	__type(key, __u32);
	__type(value, struct link);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} links SEC(".maps");

enum {
	/* The start of Linux's default ephemeral port range (ip_local_port_range). */
	FIRST_EPHEMERAL_PORT = 32768,
	FIRST_FREE_PORT = 1024,
	PORT_ATTEMPTS = 8,
};

/* A forwarded UDP flow expires after this idle time. */
#define FLOW_IDLE_NS (120 * 1000000000ULL)
/*
 * When the daemon switches its load balancer from nftables or IPVS to eBPF, existing connections
 * stay with nftables or IPVS. The eBPF programs ignore such a connection until it has been idle for
 * this long, after which the kernel's conntrack may have expired it.
 */
#define FOREIGN_IDLE_NS (30 * 1000000000ULL)
/*
 * A connection's last-seen time is updated at most this often, to avoid a write for every packet.
 */
#define LAST_SEEN_INTERVAL_NS 1000000000ULL

/*
 * Maps a client's source port to the source port that the backend sees. Normally this flips the top
 * bit, so 40000 becomes 7232 and vice versa. That moves the port out of or into the ephemeral
 * range.
 *
 * Ports 0 to 1023 and 32768 to 33791 are an exception: 1024 is subtracted from them, modulo 65536.
 */
static __always_inline __u16 map_source_port(__u16 port_be)
{
	__u16 port = bpf_ntohs(port_be);

	if (port % FIRST_EPHEMERAL_PORT < FIRST_FREE_PORT)
		return bpf_htons((__u16)(port - FIRST_FREE_PORT));
	return bpf_htons(port ^ FIRST_EPHEMERAL_PORT);
}

static __always_inline __u16 random_port(void)
{
	__u32 span = FIRST_EPHEMERAL_PORT - FIRST_FREE_PORT;

	return bpf_htons((__u16)(FIRST_FREE_PORT + bpf_get_prandom_u32() % span));
}

/* Swaps source and destination, which gives the addresses and ports of the reverse direction. */
static __always_inline void reverse_ends(struct ends *reversed, const struct ends *ends)
{
#pragma unroll
	for (int word = 0; word < 4; word++) {
		reversed->source_be[word] = ends->destination_be[word];
		reversed->destination_be[word] = ends->source_be[word];
	}
	reversed->source_port_be = ends->destination_port_be;
	reversed->destination_port_be = ends->source_port_be;
}

/*
 * True if one direction of a connection has ended: by FIN or RST for TCP, by idle timeout for UDP.
 */
static __always_inline int has_ended(const struct tracked *half, __u32 protocol)
{
	if (protocol == IPPROTO_UDP)
		return bpf_ktime_get_ns() - half->seen_ns > FLOW_IDLE_NS;
	return half->marks & ENDED;
}

/*
 * True if a new connection may take over the reply 5-tuple `back`. That is the case if the
 * connection that used it before has ended, or was evicted from the connection tracking table.
 */
static __always_inline int is_tuple_reusable(const struct way *back)
{
	const struct tracked *held = bpf_map_lookup_elem(&tracked, back);
	struct way other = { .protocol = back->protocol };

	if (!held)
		return 1;
	if (held->marks & SHOWS) {
		other.ends = held->ends;

		const struct tracked *reply_entry = bpf_map_lookup_elem(&tracked, &other);

		return !reply_entry ||
		       reply_entry->hidden_port_be != back->ends.destination_port_be;
	}
	if (!(held->marks & REPLY) || !has_ended(held, back->protocol))
		return 0;
	reverse_ends(&other.ends, &held->ends);

	const struct tracked *request_entry = bpf_map_lookup_elem(&tracked, &other);

	if (request_entry && !has_ended(request_entry, back->protocol))
		return 0;
	bpf_map_delete_elem(&tracked, &other);
	return 1;
}

static __always_inline __u8 *port_pair_flag(__u16 source_be, __u16 destination_be)
{
	__u32 index = source_be ^ destination_be;

	return bpf_map_lookup_elem(&tracked_ports, &index);
}

static __always_inline int are_ports_tracked(__u16 source_be, __u16 destination_be)
{
	const __u8 *mark = port_pair_flag(source_be, destination_be);

	return !mark || *mark;
}

/*
 * Flags a connection's pair of ports in the `tracked_ports` map. TCP packets are looked up in the
 * NAT table only if their ports are flagged. Call this before adding the NAT entry, because another
 * CPU may process the connection's next packet immediately.
 */
static __always_inline void flag_port_pair(const struct way *way)
{
	__u8 *mark = port_pair_flag(way->ends.source_port_be, way->ends.destination_port_be);

	if (mark)
		*mark = 1;
}

/*
 * Adds the NAT entry for a connection's reply direction. Returns 0 if a live connection already
 * uses that 5-tuple.
 */
static __always_inline int add_reply_entry(const struct way *back, const struct tracked *restored)
{
	flag_port_pair(back);
	if (!bpf_map_update_elem(&tracked, back, restored, BPF_NOEXIST))
		return 1;
	return is_tuple_reusable(back) && !bpf_map_update_elem(&tracked, back, restored, BPF_ANY);
}

/*
 * Adds the NAT entries for both directions of a new connection. `request_entry` is the entry for
 * the client-to-backend direction. This function gives it a source port that no other tracked
 * connection to the backend uses. Returns 0 if it finds no free port or cannot add an entry.
 */
static __always_inline int add_nat_entries(const struct way *way, struct tracked *request_entry)
{
	struct way back = { .protocol = way->protocol };
	struct tracked restored = {
		.marks = REPLY | (request_entry->marks & (HAIRPIN | GUEST)),
		.seen_ns = request_entry->seen_ns,
	};

	flag_port_pair(way);
	reverse_ends(&restored.ends, &way->ends);
	request_entry->ends.source_port_be = map_source_port(way->ends.source_port_be);
	for (int attempt = 0; attempt < PORT_ATTEMPTS; attempt++) {
		reverse_ends(&back.ends, &request_entry->ends);
		if (add_reply_entry(&back, &restored))
			return !bpf_map_update_elem(&tracked, way, request_entry, BPF_ANY);
		request_entry->ends.source_port_be = random_port();
	}
	return 0;
}

/* Deletes the NAT entries of both directions of a connection. */
static __always_inline void delete_nat_entries(const struct way *way,
					       const struct tracked *request_entry)
{
	struct way back = { .protocol = way->protocol };

	reverse_ends(&back.ends, &request_entry->ends);
	bpf_map_delete_elem(&tracked, &back);
	bpf_map_delete_elem(&tracked, way);
}

#endif
