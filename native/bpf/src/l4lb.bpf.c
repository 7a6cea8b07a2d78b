/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Socket-level load balancing. These cgroup programs replace a VIP with a backend when a socket
 * connects or sends, and restore the VIP in recvmsg() and getpeername(). They never touch a packet,
 * so there is no SNAT, no conntrack entry and no cost after connect(). The sock_ops program counts
 * the outcome of each TCP connection. A socket that cannot be translated safely keeps the VIP as
 * its destination (fall_through.h).
 *
 * A connected UDP socket keeps sending to the address that was chosen in connect(). The daemon
 * therefore reconnects such a socket when its backend is removed, or when its VIP had no backends
 * and gains one.
 *
 * The programs use only the kernel's uapi headers, without kernel BTF or CO-RE relocations. The
 * same object loads on Linux 5.10 to 6.18.
 *
 * Source: include/uapi/linux/bpf.h (struct bpf_sock_addr), net/ipv4/udp.c (udp_sendmsg)
 */
#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/in.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "address.h"
#include "callers.h"
#include "choose.h"
#include "connection.h"
#include "fall_through.h"
#include "layout.h"
#include "maps.h"
#include "origin.h"
#include "measure.h"

/*
 * 1 if the kernel lets these programs call bpf_set_retval (Linux 6.1 and later). The daemon sets
 * this constant at load time. If it is 0, the BPF verifier removes the call as dead code.
 */
const volatile __u32 has_set_retval = 0;

/* 0 if the daemon leaves out the sock_ops program, because the kernel lacks it. Set at load time. */
const volatile __u32 has_sock_ops = 1;

enum { REJECT = 0, PROCEED = 1 };

static __always_inline int is_balanced(const struct bpf_sock_addr *context)
{
	return context->protocol == IPPROTO_TCP || context->protocol == IPPROTO_UDP;
}

static __always_inline struct vip_key make_vip_key(const struct bpf_sock_addr *context,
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

/* Counts a refusal for the daemon's health report. Connections that find a backend never get here. */
static __always_inline void count_rejection(const struct vip_key *vip, int is_udp_connect)
{
	struct rejection_key key = { .vip = *vip, .is_udp_connect = is_udp_connect };
	__u64 *total = bpf_map_lookup_elem(&rejections, &key);
	__u64 first = 1;

	if (total)
		add(total, 1);
	else
		bpf_map_update_elem(&rejections, &key, &first, BPF_NOEXIST);
	wake_user_space();
}

/*
 * Leaves a connecting socket untranslated. A UDP socket is recorded with the VIP as its backend.
 * The daemon would otherwise reconnect it, like a socket that connected before its VIP existed.
 */
static __always_inline enum verdict connect_untranslated(__u64 cookie,
							 struct connection *connection)
{
	struct member_key *member = &connection->member;

	if (member->vip.protocol == IPPROTO_UDP && bpf_map_lookup_elem(&vips, &member->vip)) {
		member->backend = vip_endpoint(&member->vip);
		bpf_map_update_elem(&connections, &cookie, connection, BPF_ANY);
	}
	return UNTOUCHED;
}

/*
 * Handles connect(): replaces `destination` with a backend if it is a VIP. `family` is the address
 * family of the hook.
 */
static __always_inline enum verdict connect_to_backend(struct bpf_sock_addr *context, int family,
						       struct endpoint *destination)
{
	struct connection connection = { .member.vip = make_vip_key(context, destination) };
	struct member_key *chosen = &connection.member;
	__u64 cookie = bpf_get_socket_cookie(context);
	int is_udp = chosen->vip.protocol == IPPROTO_UDP;
	int is_existing_flow = 0;

	if (is_namespace_excluded(context))
		return connect_untranslated(cookie, &connection);

	enum verdict verdict = choose(context, NULL, chosen, &is_existing_flow);

	if (verdict == UNTOUCHED)
		return UNTOUCHED;
	/*
	 * The host's own addresses are never VIPs. Its namespace is not checked, because a retired
	 * IPVS dataplane still has local routes for the VIPs there.
	 */
	if (!is_in_host_namespace(context) &&
	    is_local_address(context, family, &chosen->vip, verdict))
		return connect_untranslated(cookie, &connection);
	if (verdict == TRANSLATE && has_port_collision(context, cookie, chosen))
		return connect_untranslated(cookie, &connection);
	if (verdict == REFUSE && is_udp && is_refused_by_table(&chosen->vip))
		return connect_untranslated(cookie, &connection);
	count_caller(context, cookie, &chosen->vip, verdict == REFUSE);
	if (verdict == REFUSE)
		count_rejection(&chosen->vip, is_udp);
	if (verdict == REFUSE && is_udp)
		chosen->backend = closed_port(destination);
	else if (verdict != TRANSLATE)
		return verdict;
	else
		count(TRANSLATED);

	/* Without the sock_ops program, nothing would delete the entry of a TCP connection. */
	int is_recorded = (is_udp || has_sock_ops) &&
			  !bpf_map_update_elem(&connections, &cookie, &connection, BPF_ANY);

	/* A TCP socket has only one peer, which its entry in `connections` already shows. */
	if (is_udp || !is_recorded)
		save_origin(cookie, &chosen->backend, destination);
	if (is_udp && verdict == TRANSLATE)
		count_flow(chosen);
	*destination = chosen->backend;
	return TRANSLATE;
}

/*
 * Handles a datagram from an unconnected UDP socket. All of the socket's datagrams to one VIP go to
 * the same backend.
 */
static __always_inline enum verdict send_to_backend(struct bpf_sock_addr *context,
						    struct endpoint *destination)
{
	struct member_key chosen = { .vip = make_vip_key(context, destination) };
	struct flow_key flow = {
		.cookie = bpf_get_socket_cookie(context),
		.vip = chosen.vip,
	};
	int is_existing_flow = 0;
	enum verdict verdict = choose(context, &flow, &chosen, &is_existing_flow);

	if (verdict == UNTOUCHED) {
		record_direct_send(flow.cookie, destination);
		return UNTOUCHED;
	}
	if (is_mapped(destination->address_be) && is_connected_to(context, destination))
		return UNTOUCHED;
	if (!is_existing_flow && !is_in_host_namespace(context) &&
	    has_local_listener(context, &chosen.vip, verdict))
		return UNTOUCHED;
	if (!is_existing_flow)
		count_caller(context, flow.cookie, &chosen.vip, verdict == REFUSE);
	if (verdict == REFUSE) {
		count_rejection(&chosen.vip, 0);
		return REFUSE;
	}
	/* A flow that falls through is stored too, so that its next datagram collides again. */
	if (!is_existing_flow)
		bpf_map_update_elem(&flows, &flow, &chosen.backend, BPF_ANY);
	if (has_flow_collision(flow.cookie, &chosen.backend, destination))
		return UNTOUCHED;
	if (!is_existing_flow)
		count_flow(&chosen);
	save_origin(flow.cookie, &chosen.backend, destination);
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

	switch (connect_to_backend(context, ADDRESS_FAMILY_IPV4, &destination)) {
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

	switch (connect_to_backend(context, ADDRESS_FAMILY_IPV6, &destination)) {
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
 * Refuses a datagram by failing the system call, with ECONNREFUSED or, on kernels without
 * bpf_set_retval, with EPERM. Redirecting it to a closed port would not work, because an
 * unconnected UDP socket does not receive the resulting ICMP error.
 */
SEC("cgroup/sendmsg4")
int sendmsg4(struct bpf_sock_addr *context)
{
	if (!is_balanced(context) || is_namespace_excluded(context))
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

/*
 * This hook handles only native IPv6 destinations. The kernel calls sendmsg4 for IPv4-mapped ones.
 */
SEC("cgroup/sendmsg6")
int sendmsg6(struct bpf_sock_addr *context)
{
	if (!is_balanced(context) || is_namespace_excluded(context))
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

static __always_inline int restore_vip4(struct bpf_sock_addr *context)
{
	struct endpoint peer = destination4(context);

	if (is_balanced(context) && reverse_translate(context, &peer))
		set_destination4(context, &peer);
	return PROCEED;
}

static __always_inline int restore_vip6(struct bpf_sock_addr *context)
{
	struct endpoint peer = destination6(context);

	if (is_balanced(context) && reverse_translate(context, &peer))
		set_destination6(context, &peer);
	return PROCEED;
}

SEC("cgroup/recvmsg4")
int recvmsg4(struct bpf_sock_addr *context)
{
	return restore_vip4(context);
}

SEC("cgroup/recvmsg6")
int recvmsg6(struct bpf_sock_addr *context)
{
	return restore_vip6(context);
}

SEC("cgroup/getpeername4")
int getpeername4(struct bpf_sock_addr *context)
{
	return restore_vip4(context);
}

SEC("cgroup/getpeername6")
int getpeername6(struct bpf_sock_addr *context)
{
	return restore_vip6(context);
}

/*
 * Deletes the map entries of a UDP socket when it is closed, and those of a TCP socket that has not
 * sent its SYN. A TCP connection can outlive its socket, so the sock_ops program deletes its entry.
 */
SEC("cgroup/sock_release")
int sock_release(struct bpf_sock *socket)
{
	int is_unconnected_tcp = socket->protocol == IPPROTO_TCP &&
				 (socket->state == BPF_TCP_CLOSE || socket->state == BPF_TCP_SYN_SENT);

	if (socket->protocol != IPPROTO_UDP && !is_unconnected_tcp)
		return PROCEED;

	__u64 cookie = bpf_get_socket_cookie(socket);
	const struct connection *connection = bpf_map_lookup_elem(&connections, &cookie);

	if (connection && !connection->started_ns)
		delete_connection(cookie, connection);
	return PROCEED;
}

/*
 * Counts established, failed and closed TCP connections and their retransmissions for each backend.
 */
SEC("sockops")
int sock_ops(struct bpf_sock_ops *context)
{
	switch (context->op) {
	case BPF_SOCK_OPS_TCP_CONNECT_CB:
		on_connect(context);
		break;
	case BPF_SOCK_OPS_STATE_CB:
		on_state_change(context);
		break;
	case BPF_SOCK_OPS_RETRANS_CB:
		on_retransmit(context);
		break;
	}
	return 1;
}

/* The kernel checks this license string. None of the BPF helpers used here is GPL-only. */
char terms[] SEC("license") = "Apache-2.0";
