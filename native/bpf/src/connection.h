/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Tracks TCP connections to VIPs through the cgroup's sock_ops callbacks: SYN sent, established,
 * segment retransmitted and closed. Each event updates the backend's counters.
 *
 * Counting starts at the SYN rather than at connect(). If connect() fails in between, for example
 * without a route or a free port, no further callback would arrive.
 *
 * Source: include/uapi/linux/bpf.h (struct bpf_sock_ops), net/ipv4/tcp.c (tcp_set_state)
 */
#ifndef NAVSTAR_CONNECTION_H
#define NAVSTAR_CONNECTION_H

#include <linux/bpf.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "callers.h"
#include "layout.h"
#include "maps.h"
#include "measure.h"

enum { ADDRESS_FAMILY_IPV4 = 2, ADDRESS_FAMILY_IPV6 = 10 };

enum { CALLBACK_FLAGS = BPF_SOCK_OPS_STATE_CB_FLAG | BPF_SOCK_OPS_RETRANS_CB_FLAG };

static __always_inline struct endpoint remote_endpoint(const volatile struct bpf_sock_ops *context)
{
	/*
	 * The pointer is volatile, and both addresses are always read. The BPF verifier rejects code in
	 * which an IPv4 branch and an IPv6 branch share a computed pointer into the program's context.
	 */
	__u32 address4_be = context->remote_ip4;
	struct endpoint remote = {
		.address_be = { context->remote_ip6[0], context->remote_ip6[1],
				context->remote_ip6[2], context->remote_ip6[3] },
		/*
		 * `remote_port` has 32 bits. The port is in the upper 16 on little-endian hosts,
		 * and in the lower 16 on big-endian hosts.
		 */
		.port_be = bpf_htons((__u16)bpf_ntohl(context->remote_port)),
	};

	if (context->family == ADDRESS_FAMILY_IPV4) {
		remote.address_be[0] = 0;
		remote.address_be[1] = 0;
		remote.address_be[2] = MAPPED_BE;
		remote.address_be[3] = address4_be;
	}
	return remote;
}

/*
 * A ring buffer that wakes the daemon when a TCP connection to a VIP starts. Its size must be a
 * multiple of the page size on every architecture.
 */
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} wakeups SEC(".maps");

/*
 * Wakes the daemon when a connection starts. The daemon stops polling the backends' traffic
 * counters while there is no traffic, and resumes on this signal.
 */
static __always_inline void wake_user_space(void)
{
	__u64 record = 0;

	if (bpf_ringbuf_query(&wakeups, BPF_RB_AVAIL_DATA) == 0)
		bpf_ringbuf_output(&wakeups, &record, sizeof(record), BPF_RB_FORCE_WAKEUP);
}

/* Starts tracking a connection just before its SYN is sent. */
static __always_inline void on_connect(struct bpf_sock_ops *context)
{
	__u64 cookie = bpf_get_socket_cookie(context);
	struct connection *connection = bpf_map_lookup_elem(&connections, &cookie);

	if (!connection)
		return; /* The destination was not a VIP, or the map is full. */

	struct endpoint remote = remote_endpoint(context);

	/* An entry for another peer remains from an earlier connect() that failed before its SYN. */
	if (!is_same_endpoint(&connection->member.backend, &remote) ||
	    bpf_sock_ops_cb_flags_set(context, context->bpf_sock_ops_cb_flags | CALLBACK_FLAGS)) {
		bpf_map_delete_elem(&connections, &cookie);
		return;
	}
	connection->started_ns = bpf_ktime_get_ns();

	struct measure *measure = get_or_create_counters(&connection->member);

	if (!measure)
		return;
	add(&measure->connections, 1);
	connection->created_ns = measure->created_ns;
	if (measure->pending == 0) {
		/*
		 * This is the backend's only unfinished TCP handshake. Save its start time in `cost_at_ns`. That
		 * field is also the timestamp of the backend's latency estimate, which decays over time, so bring
		 * the estimate up to date first.
		 */
		measure->cost_ns = decayed_cost(measure, connection->started_ns);
		measure->cost_at_ns = connection->started_ns;
	}
	add(&measure->active, 1);
	add(&measure->pending, 1);
	wake_user_space();
}

/*
 * Returns the traffic counters of a connection's backend. Returns NULL if the counters were deleted
 * or recreated after the connection started, because new counters never counted this connection.
 */
static __always_inline struct measure *connection_counters(const struct connection *connection)
{
	struct measure *measure = bpf_map_lookup_elem(&measures, &connection->member);

	return measure && measure->created_ns == connection->created_ns ? measure : NULL;
}

static __always_inline void on_established(const struct connection *connection)
{
	struct measure *measure = connection_counters(connection);
	__u64 now_ns = bpf_ktime_get_ns();
	__u64 duration_ns = now_ns - connection->started_ns;
	__u32 bucket = histogram_bucket(duration_ns);

	if (!measure)
		return;
	add(&measure->pending, -1);
	update_cost(measure, duration_ns, now_ns);
	if (bucket < CONNECT_TIMES)
		add(&measure->connect_times[bucket], 1);
}

/*
 * Adds a closed TCP connection's byte counts to its backend's counters. The counts derive from
 * sequence numbers, in which SYN and FIN take one byte each. The received count may be one too
 * high, because some TCP states do not show whether a FIN arrived.
 */
static __always_inline void count_bytes(struct measure *measure, struct bpf_sock_ops *context)
{
	__u32 old_state = context->args[0];
	__u64 sent = context->bytes_acked;
	__u64 received = context->bytes_received;
	__u64 control_flags = 1;

	if (old_state == BPF_TCP_FIN_WAIT2 || old_state == BPF_TCP_LAST_ACK || old_state == BPF_TCP_CLOSING)
		control_flags = 2;
	if (sent > control_flags)
		add(&measure->bytes_to_backend, sent - control_flags);
	control_flags = old_state == BPF_TCP_CLOSE_WAIT || old_state == BPF_TCP_LAST_ACK || old_state == BPF_TCP_CLOSING;
	if (received > control_flags)
		add(&measure->bytes_from_backend, received - control_flags);
}

static __always_inline void count_failure(struct measure *measure, __u64 started_ns)
{
	__u64 now_ns = bpf_ktime_get_ns();
	__u64 duration_ns = now_ns - started_ns;

	add(&measure->pending, -1);
	add(&measure->failures, 1);
	update_cost(measure, duration_ns > FAILURE_COST_NS ? duration_ns : FAILURE_COST_NS, now_ns);
}

static __always_inline void delete_connection(__u64 cookie, const struct connection *connection)
{
	struct origin_key origin = { .cookie = cookie, .backend = connection->member.backend };

	if (connection->member.vip.protocol == IPPROTO_UDP)
		bpf_map_delete_elem(&origins, &origin);
	bpf_map_delete_elem(&connections, &cookie);
}

static __always_inline void on_close(struct bpf_sock_ops *context, __u64 cookie,
				     const struct connection *connection)
{
	struct measure *measure = connection_counters(connection);

	if (measure) {
		add(&measure->active, -1);
		if (context->args[0] == BPF_TCP_SYN_SENT)
			count_failure(measure, connection->started_ns);
		else
			count_bytes(measure, context);
	}
	delete_connection(cookie, connection);
}

static __always_inline void on_state_change(struct bpf_sock_ops *context)
{
	__u32 state = context->args[1];

	if (state != BPF_TCP_ESTABLISHED && state != BPF_TCP_CLOSE)
		return;

	__u64 cookie = bpf_get_socket_cookie(context);
	const struct connection *connection = bpf_map_lookup_elem(&connections, &cookie);

	if (!connection)
		return;
	if (context->args[0] == BPF_TCP_SYN_SENT)
		end_handshake(cookie, &connection->member.vip, state == BPF_TCP_CLOSE);
	if (state == BPF_TCP_CLOSE)
		on_close(context, cookie, connection);
	else
		on_established(connection);
}

static __always_inline void on_retransmit(struct bpf_sock_ops *context)
{
	__u64 cookie = bpf_get_socket_cookie(context);
	const struct connection *connection = bpf_map_lookup_elem(&connections, &cookie);
	struct measure *measure = connection ? connection_counters(connection) : NULL;

	if (measure)
		add(&measure->retransmits, context->args[1]);
}

#endif
