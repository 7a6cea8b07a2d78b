/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Per-backend traffic counters, and the latency estimate ("cost") for the peak EWMA algorithm.
 *
 * A backend's first connection creates its counters in the `measures` map. The daemon may remove
 * the backend at the same time: it deletes it first from the `members` map, which lists all
 * backends, and then from `measures`. To avoid a leak, a program checks `members` again after
 * creating counters, and deletes them if the backend is gone.
 */
#ifndef NAVSTAR_MEASURE_H
#define NAVSTAR_MEASURE_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "layout.h"
#include "maps.h"

/* Without new samples, a backend's latency estimate halves every 2^30 ns, about one second. */
enum { COST_HALF_LIFE_BITS = 30 };
/*
 * A constant 1 ms that is added to every backend's latency estimate, because differences below 1 ms
 * are mostly noise. Among backends with such similar latency, the load balancer then prefers the
 * one with fewer open connections.
 */
#define BASE_COST_NS 1000000ULL
/*
 * A failed connection counts as a connect time of at least 1 s, so that a backend that refuses
 * connections quickly does not appear to have low latency.
 */
#define FAILURE_COST_NS 1000000000ULL

static __always_inline void add(__u64 *number, __u64 amount)
{
	__sync_fetch_and_add(number, amount);
}

static __always_inline struct measure *create_counters(const struct member_key *member)
{
	__u32 index = 0;
	struct measure *blank = bpf_map_lookup_elem(&blanks, &index);

	if (!blank)
		return NULL;
	blank->created_ns = bpf_ktime_get_ns();
	bpf_map_update_elem(&measures, member, blank, BPF_NOEXIST);
	if (!bpf_map_lookup_elem(&members, member)) {
		bpf_map_delete_elem(&measures, member);
		return NULL;
	}
	return bpf_map_lookup_elem(&measures, member);
}

/*
 * Returns a backend's counters, creating them if needed. Returns NULL if the backend was removed or
 * the map is full.
 */
static __always_inline struct measure *get_or_create_counters(const struct member_key *member)
{
	struct measure *measure = bpf_map_lookup_elem(&measures, member);

	return measure ? measure : create_counters(member);
}

/*
 * Returns a backend's latency estimate after exponential decay up to `now_ns`. The decay is
 * interpolated linearly within each half-life.
 */
static __always_inline __u64 decayed_cost(const struct measure *measure, __u64 now_ns)
{
	__u64 age_ns = now_ns - measure->cost_at_ns;
	__u64 cost_ns = measure->cost_ns;

	if (now_ns < measure->cost_at_ns)
		return cost_ns; /* Another CPU has just updated the latency estimate. */
	if (age_ns >> COST_HALF_LIFE_BITS >= 32)
		return 0;
	cost_ns >>= age_ns >> COST_HALF_LIFE_BITS;

	/*
	 * The latency estimate halves once per half-life, and the shift above has applied the whole
	 * half-lives. Now apply the remaining fraction of a half-life, `part`. It is kept to 10 bits (0 to
	 * 1023), so that the multiplication below cannot overflow.
	 */
	__u64 part = (age_ns >> (COST_HALF_LIFE_BITS - 10)) & 1023;

	return cost_ns - ((cost_ns * part) >> 11);
}

/*
 * Adds a connect time sample to a backend's peak EWMA latency. A sample above the current value
 * replaces it; a lower sample reduces it by a quarter of the difference.
 */
static __always_inline void update_cost(struct measure *measure, __u64 sample_ns, __u64 now_ns)
{
	__u64 cost_ns = decayed_cost(measure, now_ns);

	if (sample_ns < cost_ns)
		sample_ns = cost_ns - ((cost_ns - sample_ns) >> 2);
	measure->cost_ns = sample_ns;
	measure->cost_at_ns = now_ns;
}

/* Estimates the latency of the next connection to a backend. Lower is better. */
static __always_inline __u64 backend_score(const struct measure *measure, __u64 now_ns)
{
	if (!measure)
		return BASE_COST_NS; /* The backend has had no connection yet. */
	return (BASE_COST_NS + decayed_cost(measure, now_ns)) * (measure->active + 1);
}

/* Returns the histogram bucket: the smallest n with a duration of at most 2^n microseconds. */
static __always_inline __u32 histogram_bucket(__u64 duration_ns)
{
	__u64 above = (duration_ns + 999) / 1000;
	__u32 bucket = 0;

	if (above == 0)
		return 0;
	above -= 1;
#pragma unroll
	for (int bit = 4; bit >= 0; bit--) {
		__u32 width = 1U << bit;

		if (above >> width) {
			above >>= width;
			bucket += width;
		}
	}
	if (above)
		bucket += 1;
	return bucket < CONNECT_TIMES ? bucket : CONNECT_TIMES - 1;
}

/*
 * Counts a new UDP flow in its backend's total number of connections. The number of open
 * connections is not incremented, because no event reports the end of a flow.
 */
static __always_inline void count_flow(const struct member_key *member)
{
	struct measure *measure = get_or_create_counters(member);

	if (measure)
		add(&measure->connections, 1);
}

#endif
