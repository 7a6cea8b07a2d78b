/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The load balancing algorithms. Each picks a slot, which is an entry of the VIP's backend
 * selection table.
 *
 * A backend occupies slots in proportion to its weight. The table also contains a range of slots
 * that lists each backend exactly once; the code calls these slots `heads`. User space places that
 * range at the start of the table or, for Maglev, after the lookup table.
 */
#ifndef NAVSTAR_PICK_H
#define NAVSTAR_PICK_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "client.h"
#include "layout.h"
#include "maps.h"
#include "measure.h"

enum pick {
	PICKED,
	/*
	 * The selection must be retried, because user space concurrently removed the selected
	 * backend or its entry in the backend selection table.
	 */
	OUTDATED,
};

/*
 * The maximum number of backends that the least-connections algorithm compares. If a VIP has more
 * backends, the algorithm compares a random sample of this size.
 */
enum { MAX_COMPARED_BACKENDS = 8 };

/*
 * Reads one entry of a VIP's backend selection table and copies its backend into `candidate`.
 * Returns NULL if the entry is missing, or if the backend was removed or has a different address
 * family than the VIP.
 */
static __always_inline const struct member *read_slot(const struct slot_key *key,
						      struct member_key *candidate)
{
	const struct endpoint *slot = bpf_map_lookup_elem(&slots, key);

	if (!slot)
		return NULL;
	candidate->backend = *slot;
	if (!is_same_family(candidate->vip.address_be, candidate->backend.address_be))
		return NULL;
	return bpf_map_lookup_elem(&members, candidate);
}

/*
 * Returns a VIP's round-robin counter and increments it. Kernels before 5.12 have no atomic
 * fetch-and-add in BPF, so two simultaneous connections may get the same value.
 */
static __always_inline __u32 advance_cursor(const struct vip_key *vip)
{
	__u64 *cursor = bpf_map_lookup_elem(&cursors, vip);

	if (!cursor) {
		__u64 first = 0;

		bpf_map_update_elem(&cursors, vip, &first, BPF_NOEXIST);
		/*
		 * Check that the VIP still exists. If the daemon has just deleted it, nothing would
		 * ever delete the round-robin counter that was created above.
		 */
		if (!bpf_map_lookup_elem(&vips, vip)) {
			bpf_map_delete_elem(&cursors, vip);
			return 0;
		}
		cursor = bpf_map_lookup_elem(&cursors, vip);
		if (!cursor)
			return 0;
	}

	__u32 position = (__u32) * (volatile __u64 *)cursor;

	add(cursor, 1);
	return position;
}

static __always_inline enum pick pick_one(const struct slot_key *key, struct member_key *candidate)
{
	return read_slot(key, candidate) ? PICKED : OUTDATED;
}

/* Picks the backend with the fewest open connections relative to its weight. */
static __always_inline enum pick pick_least_connections(const struct vip *vip,
							struct member_key *candidate)
{
	struct slot_key key = { .vip = candidate->vip };
	__u32 start = bpf_get_prandom_u32();
	int compares_all = vip->heads <= MAX_COMPARED_BACKENDS;
	__u32 compared = compares_all ? vip->heads : MAX_COMPARED_BACKENDS;
	__u32 begin = compares_all ? vip->first_head : 0;
	__u32 span = compares_all ? vip->heads : vip->slots;
	__u64 least = 0;
	__u32 least_weight = 0;
	struct endpoint best = {};

	for (__u32 index = 0; index < MAX_COMPARED_BACKENDS; index++) {
		if (index >= compared)
			break;
		__u32 random = bpf_get_prandom_u32();

		/*
		 * Keep the modulo outside the conditional expression. With one modulo per branch,
		 * clang emits a backward jump that the BPF verifier of Linux 6.1 rejects as an
		 * infinite loop ("back-edge").
		 */
		key.slot = begin + (compares_all ? start + index : random) % span;

		const struct member *member = read_slot(&key, candidate);

		if (!member)
			return OUTDATED;

		/*
		 * Apply the backend's weight only if this loop compares all backends. Otherwise the loop compares
		 * a random sample, in which a backend with a higher weight already appears more often.
		 */
		__u32 weight = compares_all && member->weight ? member->weight : 1;
		const struct measure *measure = bpf_map_lookup_elem(&measures, candidate);
		__u64 connections = (measure ? measure->active : 0) + 1;

		if (!least_weight || connections * least_weight < least * weight) {
			least = connections;
			least_weight = weight;
			best = candidate->backend;
		}
	}
	if (!least_weight)
		return OUTDATED;
	candidate->backend = best;
	return PICKED;
}

/*
 * Power of two choices: samples two backends of the VIP at random and picks the one with the lower
 * estimated latency.
 */
static __always_inline enum pick pick_p2c_ewma(const struct vip *vip, struct member_key *candidate)
{
	struct slot_key key = { .vip = candidate->vip,
				.slot = bpf_get_prandom_u32() % vip->slots };
	__u64 now_ns = bpf_ktime_get_ns();

	if (!read_slot(&key, candidate))
		return OUTDATED;
	if (vip->slots == 1)
		return PICKED;

	struct endpoint first = candidate->backend;
	__u64 first_score = backend_score(bpf_map_lookup_elem(&measures, candidate), now_ns);

	key.slot = (key.slot + 1 + bpf_get_prandom_u32() % (vip->slots - 1)) % vip->slots;
	if (!read_slot(&key, candidate))
		return OUTDATED;
	if (backend_score(bpf_map_lookup_elem(&measures, candidate), now_ns) > first_score)
		candidate->backend = first;
	return PICKED;
}

/* Picks a backend for the VIP in `candidate->vip` and stores it in `candidate->backend`. */
static __always_inline enum pick pick_backend(struct bpf_sock_addr *client, const struct vip *vip,
					      struct member_key *candidate)
{
	struct slot_key key = { .vip = candidate->vip };

	switch (vip->algorithm) {
	case LEAST_CONNECTIONS:
		return pick_least_connections(vip, candidate);
	case P2C_EWMA:
		return pick_p2c_ewma(vip, candidate);
	case ROUND_ROBIN:
		key.slot = advance_cursor(&candidate->vip) % vip->slots;
		break;
	case MAGLEV:
		key.slot = hash_source(client) % vip->slots;
		break;
	default:
		key.slot = bpf_get_prandom_u32() % vip->slots;
	}
	return pick_one(&key, candidate);
}

#endif
