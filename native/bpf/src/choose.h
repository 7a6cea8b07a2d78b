/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Selects the backend for a connection to a VIP. An existing UDP flow takes precedence, then client
 * affinity, then the VIP's load balancing algorithm (pick.h).
 *
 * User space updates a VIP's maps in this order: it adds new backends to `members`, writes the
 * selection table to `slots`, writes the VIP to `vips`, and finally deletes surplus slots and
 * removed backends. A program that runs during an update may find a missing slot, or a backend that
 * is no longer in `members`. It then reads the VIP again and retries.
 */
#ifndef NAVSTAR_CHOOSE_H
#define NAVSTAR_CHOOSE_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "client.h"
#include "layout.h"
#include "maps.h"
#include "pick.h"

enum verdict {
	UNTOUCHED,
	TRANSLATE,
	REFUSE,
};

enum { ATTEMPTS = 3 };

#define NS_PER_SECOND 1000000000ULL

static __always_inline enum table_state read_table_state(void)
{
	__u32 index = TABLE_STATE;
	const __u64 *state = bpf_map_lookup_elem(&fall_through, &index);

	return state ? *state : TABLE_UNAVAILABLE;
}

static __always_inline int is_in_range(const struct vip_key *vip)
{
	for (__u32 index = 0; index < RANGE_COUNT; index++) {
		__u32 key = index;
		const struct range *range = bpf_map_lookup_elem(&ranges, &key);

		if (range && range->in_use &&
		    (vip->address_be[0] & range->mask_be[0]) == range->base_be[0] &&
		    (vip->address_be[1] & range->mask_be[1]) == range->base_be[1] &&
		    (vip->address_be[2] & range->mask_be[2]) == range->base_be[2] &&
		    (vip->address_be[3] & range->mask_be[3]) == range->base_be[3])
			return 1;
	}
	return 0;
}

static __always_inline enum verdict refuse_unknown(const struct vip_key *vip)
{
	if (!is_in_range(vip))
		return UNTOUCHED;
	count(REJECTED_NOT_A_VIP);
	return REFUSE;
}

/*
 * Keeps a UDP socket on the backend that received its previous datagrams, if that backend still
 * belongs to the VIP.
 */
static __always_inline int reuse_flow_backend(const struct flow_key *flow,
					      struct member_key *chosen)
{
	const struct endpoint *previous = bpf_map_lookup_elem(&flows, flow);

	if (!previous)
		return 0;
	chosen->backend = *previous;
	return bpf_map_lookup_elem(&members, chosen) != NULL;
}

/*
 * Implements client affinity (sticky sessions): selects the backend that this client used last
 * time. Returns 0 if the affinity has expired, or if that backend is removed or draining.
 */
static __always_inline int reuse_affinity_backend(const struct affinity_key *key,
						  const struct vip *vip, struct member_key *chosen)
{
	struct affinity *previous = bpf_map_lookup_elem(&affinities, key);
	__u64 now_ns = bpf_ktime_get_ns();

	if (!previous || now_ns - previous->seen_ns > vip->affinity_seconds * NS_PER_SECOND)
		return 0;
	chosen->backend = previous->backend;

	const struct member *member = bpf_map_lookup_elem(&members, chosen);

	if (!member || member->weight == 0)
		return 0;
	previous->seen_ns = now_ns;
	return 1;
}

static __always_inline void save_affinity(const struct affinity_key *key,
					  const struct member_key *chosen)
{
	struct affinity affinity = { .backend = chosen->backend, .seen_ns = bpf_ktime_get_ns() };

	bpf_map_update_elem(&affinities, key, &affinity, BPF_ANY);
}

/* The data that is passed between the functions that select a backend for one connection. */
struct choice {
	/*
	 * A copy of the VIP's load balancing settings from the `vips` map. A pointer would be
	 * unsafe, because the kernel may reuse the map element for another VIP while the program
	 * reads it.
	 */
	struct vip vip;
	struct affinity_key affinity;
	/*
	 * A VIP and backend pair. The caller fills in the VIP, and the selection fills in the
	 * backend.
	 */
	struct member_key *chosen;
};

static __always_inline int has_affinity(const struct vip *vip)
{
	return vip->affinity_seconds != 0 && client_by != BY_NONE;
}

/* Picks a backend by client affinity if there is one, otherwise by the VIP's algorithm. */
static __always_inline enum pick pick(struct bpf_sock_addr *client, struct choice *choice,
				      int *is_affinity_hit)
{
	if (has_affinity(&choice->vip)) {
		choice->affinity.client = client_identity(client);
		choice->affinity.vip = choice->chosen->vip;
		if (reuse_affinity_backend(&choice->affinity, &choice->vip, choice->chosen)) {
			*is_affinity_hit = 1;
			return PICKED;
		}
	}
	return pick_backend(client, &choice->vip, choice->chosen);
}

/*
 * Selects a backend for the VIP in `chosen->vip` and stores it in `chosen->backend`. For a datagram
 * from an unconnected UDP socket, `flow` identifies that socket; otherwise it is NULL.
 * `is_existing_flow` is set if the socket keeps the backend of its previous datagrams.
 */
static __always_inline enum verdict choose(struct bpf_sock_addr *client, const struct flow_key *flow,
					   struct member_key *chosen, int *is_existing_flow)
{
	struct choice choice = { .chosen = chosen };
	enum pick outcome = OUTDATED;
	int is_affinity_hit = 0;

	for (int attempt = 0; attempt < ATTEMPTS; attempt++) {
		const struct vip *entry = bpf_map_lookup_elem(&vips, &chosen->vip);

		if (!entry)
			return refuse_unknown(&chosen->vip);
		if (attempt == 0 && flow && reuse_flow_backend(flow, chosen)) {
			*is_existing_flow = 1;
			return TRANSLATE;
		}
		choice.vip = *entry;
		if (choice.vip.is_for_table && read_table_state() == TABLE_SERVING)
			return UNTOUCHED;
		if (choice.vip.slots == 0 || choice.vip.heads == 0)
			break;
		outcome = pick(client, &choice, &is_affinity_hit);
		if (outcome != OUTDATED)
			break;
		count(RETRIES);
	}
	if (outcome != PICKED) {
		count(REJECTED_NO_BACKEND);
		return REFUSE;
	}
	if (has_affinity(&choice.vip) && !is_affinity_hit)
		save_affinity(&choice.affinity, chosen);
	return TRANSLATE;
}

#endif
