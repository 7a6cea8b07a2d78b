/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Virtual IPs at the socket: the destination is exchanged when a socket connects or sends, and
 * shown as the VIP again where the socket asks. No packet is ever touched, so there is no SNAT, no
 * conntrack entry and no cost after connect. What becomes of a TCP connection is counted.
 *
 * A connected socket of UDP sends to one address until it is connected anew: user space does that when
 * its backend leaves, and when a VIP gets the first one.
 *
 * Only the kernel's uapi headers are used, no kernel BTF and no relocation against it: one object
 * loads from 5.10 to 6.18.
 *
 * Source: include/uapi/linux/bpf.h (struct bpf_sock_addr), net/ipv4/udp.c (udp_sendmsg)
 */
#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "apart.h"
#include "choose.h"
#include "connection.h"
#include "layout.h"
#include "maps.h"
#include "origin.h"
#include "measure.h"

/*
 * 1 where the kernel has bpf_set_retval for these programs (6.1). The constant is frozen before
 * the programs are verified, so where it is 0 the verifier drops the call unseen.
 */
const volatile __u32 has_set_retval = 0;

enum { REJECT = 0, PROCEED = 1 };

static __always_inline int is_balanced(const struct bpf_sock_addr *context)
{
	return context->protocol == IPPROTO_TCP || context->protocol == IPPROTO_UDP;
}

static __always_inline struct vip_key vip_of(const struct bpf_sock_addr *context,
					     const struct endpoint *destination)
{
	struct vip_key vip = {
		.address_be = { destination->address_be[0], destination->address_be[1],
				destination->address_be[2], destination->address_be[3] },
		.port_be = destination->port_be,
		.protocol = (__u8)context->protocol,
	};

	return vip;
}

/* Exchanges `destination` for a backend. */
static __always_inline enum verdict connect_to_backend(struct bpf_sock_addr *context,
						       struct endpoint *destination)
{
	struct connection connection = { .member.vip = vip_of(context, destination) };
	struct member_key *chosen = &connection.member;
	const struct client client = { .socket = context };
	__u64 cookie = bpf_get_socket_cookie(context);
	int is_datagrams = chosen->vip.protocol == IPPROTO_UDP;
	int is_kept = 0;
	enum verdict verdict = choose(&client, NULL, chosen, &is_kept);

	/* The kernel chooses a port that is free towards the backend; the client itself may not. */
	if (verdict == TRANSLATE && !is_datagrams && source_port(context)) {
		__u64 owner = ((__u64)source_port(context) << 48) ^ identity_of(&client);

		tell_apart(context, owner, &chosen->backend, destination);
		remember_origin(owner, &chosen->backend, destination);
	}
	if (verdict == REFUSE && is_datagrams)
		chosen->backend = closed_port(destination);
	else if (verdict != TRANSLATE)
		return verdict;
	else
		count(TRANSLATED);
	remember_origin(cookie, &chosen->backend, destination);
	if (is_datagrams) {
		bpf_map_update_elem(&connections, &cookie, &connection, BPF_ANY);
		if (verdict == TRANSLATE)
			count_flow(chosen);
	}
	*destination = chosen->backend;
	return TRANSLATE;
}

/* The same for one datagram: a socket keeps its backend for a VIP. */
static __always_inline enum verdict send_to_backend(struct bpf_sock_addr *context,
						    struct endpoint *destination)
{
	struct member_key chosen = { .vip = vip_of(context, destination) };
	struct flow_key flow = {
		.cookie = bpf_get_socket_cookie(context),
		.vip = chosen.vip,
	};
	const struct client client = { .socket = context };
	int is_kept = 0;
	enum verdict verdict = choose(&client, &flow, &chosen, &is_kept);

	if (verdict == UNTOUCHED)
		note_direct(flow.cookie, destination);
	if (verdict != TRANSLATE)
		return verdict;
	if (!is_kept) {
		bpf_map_update_elem(&flows, &flow, &chosen.backend, BPF_ANY);
		count_flow(&chosen);
	}
	tell_apart(context, flow.cookie, &chosen.backend, destination);
	remember_origin(flow.cookie, &chosen.backend, destination);
	count(TRANSLATED);
	*destination = chosen.backend;
	return TRANSLATE;
}

SEC("cgroup/connect4")
int connect4(struct bpf_sock_addr *context)
{
	if (!is_balanced(context))
		return PROCEED;

	struct endpoint destination = destination4(context);

	switch (connect_to_backend(context, &destination)) {
	case TRANSLATE:
		set_destination4(context, &destination);
		return PROCEED;
	case REFUSE:
		if (has_set_retval) {
			bpf_set_retval(-ECONNREFUSED);
			return REJECT;
		}
		destination = closed_port(&destination);
		set_destination4(context, &destination);
		return PROCEED;
	default:
		return PROCEED;
	}
}

SEC("cgroup/connect6")
int connect6(struct bpf_sock_addr *context)
{
	if (!is_balanced(context))
		return PROCEED;

	struct endpoint destination = destination6(context);

	switch (connect_to_backend(context, &destination)) {
	case TRANSLATE:
		set_destination6(context, &destination);
		return PROCEED;
	case REFUSE:
		if (has_set_retval) {
			bpf_set_retval(-ECONNREFUSED);
			return REJECT;
		}
		destination = closed_port(&destination);
		set_destination6(context, &destination);
		return PROCEED;
	default:
		return PROCEED;
	}
}

/*
 * A datagram cannot be sent to port 0 (EINVAL), and an unconnected socket is never told that a
 * port is closed. Where the kernel has no bpf_set_retval the sender gets EPERM instead.
 */
SEC("cgroup/sendmsg4")
int sendmsg4(struct bpf_sock_addr *context)
{
	if (!is_balanced(context))
		return PROCEED;

	struct endpoint destination = destination4(context);

	switch (send_to_backend(context, &destination)) {
	case TRANSLATE:
		set_destination4(context, &destination);
		return PROCEED;
	case REFUSE:
		if (has_set_retval)
			bpf_set_retval(-ECONNREFUSED);
		return REJECT;
	default:
		return PROCEED;
	}
}

/* Never sees a v4-mapped destination: the kernel calls sendmsg4 for those. */
SEC("cgroup/sendmsg6")
int sendmsg6(struct bpf_sock_addr *context)
{
	if (!is_balanced(context))
		return PROCEED;

	struct endpoint destination = destination6(context);

	switch (send_to_backend(context, &destination)) {
	case TRANSLATE:
		set_destination6(context, &destination);
		return PROCEED;
	case REFUSE:
		if (has_set_retval)
			bpf_set_retval(-ECONNREFUSED);
		return REJECT;
	default:
		return PROCEED;
	}
}

static __always_inline int show_origin4(struct bpf_sock_addr *context)
{
	struct endpoint shown = destination4(context);

	if (is_balanced(context) && is_origin_known(context, &shown))
		set_destination4(context, &shown);
	return PROCEED;
}

static __always_inline int show_origin6(struct bpf_sock_addr *context)
{
	struct endpoint shown = destination6(context);

	if (is_balanced(context) && is_origin_known(context, &shown))
		set_destination6(context, &shown);
	return PROCEED;
}

SEC("cgroup/recvmsg4")
int recvmsg4(struct bpf_sock_addr *context)
{
	return show_origin4(context);
}

SEC("cgroup/recvmsg6")
int recvmsg6(struct bpf_sock_addr *context)
{
	return show_origin6(context);
}

SEC("cgroup/getpeername4")
int getpeername4(struct bpf_sock_addr *context)
{
	return show_origin4(context);
}

SEC("cgroup/getpeername6")
int getpeername6(struct bpf_sock_addr *context)
{
	return show_origin6(context);
}

/* A connection of TCP goes on without its owner: sock_ops sees it end. */
SEC("cgroup/sock_release")
int sock_release(struct bpf_sock *socket)
{
	if (socket->protocol != IPPROTO_UDP)
		return PROCEED;

	__u64 cookie = bpf_get_socket_cookie(socket);
	const struct connection *connection = bpf_map_lookup_elem(&connections, &cookie);

	if (connection)
		forget_connection(cookie, connection);
	return PROCEED;
}

/* On the same group: counts what becomes of the connections. */
SEC("sockops")
int sock_ops(struct bpf_sock_ops *context)
{
	switch (context->op) {
	case BPF_SOCK_OPS_TCP_CONNECT_CB:
		begin_connection(context);
		break;
	case BPF_SOCK_OPS_STATE_CB:
		note_state(context);
		break;
	case BPF_SOCK_OPS_RETRANS_CB:
		note_retransmit(context);
		break;
	}
	return 1;
}

/* No helper used here asks for the GPL. */
char terms[] SEC("license") = "Apache-2.0";
