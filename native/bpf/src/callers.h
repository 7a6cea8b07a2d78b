/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Counts connection attempts and failures per client and VIP (ADR 37). A connecting socket has no
 * source address yet, so the client is identified by its cgroup and its network namespace.
 *
 * Rows are never evicted. Each cgroup may hold CALLER_ROWS_PER_CGROUP of them, and a connection that
 * finds no room is not counted here. The daemon deletes idle rows and returns them to the quota
 * (src/l4lb/dataplane/ebpf/callers.ts).
 */
#ifndef NAVSTAR_CALLERS_H
#define NAVSTAR_CALLERS_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_helpers.h>

#include "client.h"
#include "layout.h"
#include "maps.h"
#include "measure.h"

enum { CALLER_ROWS = 16384, CALLER_ROWS_PER_CGROUP = 1024, HANDSHAKE_SLOTS = 4096 };

/* 1 if the kernel lets these programs call bpf_get_current_cgroup_id. Set at load time. */
const volatile __u32 has_cgroup_id = 0;

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, CALLER_ROWS);
	__type(key, struct caller_key);
	__type(value, struct caller);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} callers SEC(".maps");

/* Maps a cgroup id to the number of its rows in `callers`. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, CALLER_ROWS);
	__type(key, __u64);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} caller_quotas SEC(".maps");

/*
 * The clients of unfinished TCP handshakes, indexed by socket cookie. A handshake fails in interrupt
 * context, where the current cgroup is unrelated. An array is much cheaper per connection than a
 * hash map. If a handshake's slot is taken, its failure is not attributed.
 */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, HANDSHAKE_SLOTS);
	__type(key, __u32);
	__type(value, struct handshake);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} handshakes SEC(".maps");

/* Returns NULL if the cgroup has used its quota or the map is full. */
static __always_inline struct caller *create_caller(const struct caller_key *key)
{
	struct caller blank = {};

	bpf_map_update_elem(&caller_quotas, &key->client.cgroup, &blank.attempts, BPF_NOEXIST);

	__u64 *rows = bpf_map_lookup_elem(&caller_quotas, &key->client.cgroup);

	if (!rows || *rows >= CALLER_ROWS_PER_CGROUP)
		return NULL;
	if (!bpf_map_update_elem(&callers, key, &blank, BPF_NOEXIST))
		add(rows, 1);
	return bpf_map_lookup_elem(&callers, key);
}

static __always_inline struct handshake *handshake_slot(__u64 cookie)
{
	__u32 index = cookie % HANDSHAKE_SLOTS;

	return bpf_map_lookup_elem(&handshakes, &index);
}

/* Counts a TCP connection, a new UDP flow or a refused datagram of the current process. */
static __always_inline void count_caller(struct bpf_sock_addr *context, __u64 cookie,
					 const struct vip_key *vip, int is_refused)
{
	struct caller_key key = { .vip = *vip };

	if (has_cgroup_id)
		key.client.cgroup = bpf_get_current_cgroup_id();
	if (client_by == BY_NAMESPACE)
		key.client.namespace = bpf_get_netns_cookie(context);

	struct caller *caller = bpf_map_lookup_elem(&callers, &key);

	if (!caller)
		caller = create_caller(&key);
	if (!caller)
		return;
	add(&caller->attempts, 1);
	if (is_refused)
		add(&caller->failures, 1);
	if (is_refused || vip->protocol != IPPROTO_TCP)
		return;

	struct handshake *slot = handshake_slot(cookie);

	/* A connect() that failed before its SYN has left its slot behind. */
	if (slot && (!slot->cookie || !bpf_map_lookup_elem(&connections, &slot->cookie))) {
		slot->cookie = cookie;
		slot->client = key.client;
	}
}

/* Frees the slot of a finished handshake, and charges a failure to its client. */
static __always_inline void end_handshake(__u64 cookie, const struct vip_key *vip, int has_failed)
{
	struct handshake *slot = handshake_slot(cookie);

	if (!slot || slot->cookie != cookie)
		return;
	if (has_failed) {
		struct caller_key key = { .client = slot->client, .vip = *vip };
		struct caller *caller = bpf_map_lookup_elem(&callers, &key);

		if (caller)
			add(&caller->failures, 1);
	}
	slot->cookie = 0;
}

#endif
