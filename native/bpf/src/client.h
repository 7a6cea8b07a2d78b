/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Identifies the client of a connection, for client affinity and Maglev hashing. A local socket has
 * no source address yet when it connects, so it is identified by its network namespace. A client is
 * then either one container or all processes of the host.
 */
#ifndef NAVSTAR_CLIENT_H
#define NAVSTAR_CLIENT_H

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

enum client_by {
	BY_NONE = 0,
	BY_NAMESPACE = 1,
	BY_CGROUP = 2,
};

/*
 * Selects how local clients are told apart: by network namespace, by cgroup or not at all. Each
 * method needs a different BPF helper, so the daemon sets this constant at load time to one that
 * the kernel supports. The verifier removes the unused helper calls as dead code.
 */
const volatile __u32 client_by = BY_NONE;

static __always_inline __u64 client_identity(struct bpf_sock_addr *context)
{
	if (client_by == BY_NAMESPACE)
		return bpf_get_netns_cookie(context);
	if (client_by == BY_CGROUP)
		return bpf_get_current_cgroup_id();
	return 0;
}

/* The finalizer of MurmurHash3: every input bit affects every output bit. */
static __always_inline __u32 hash64(__u64 number)
{
	number ^= number >> 33;
	number *= 0xff51afd7ed558ccdULL;
	number ^= number >> 33;
	number *= 0xc4ceb9fe1a85ec53ULL;
	number ^= number >> 33;
	return (__u32)number;
}

/*
 * Hashes the client's source address. For a socket that is not bound to an address, hashes the ID
 * of its network namespace or cgroup instead.
 */
static __always_inline __u32 hash_source(struct bpf_sock_addr *context)
{
	/*
	 * The pointer is volatile so that clang does not merge the field reads of the two branches
	 * below, which the BPF verifier would reject.
	 */
	const volatile struct bpf_sock *socket = context->sk;
	__u64 source = 0;

	if (socket && context->family == 2)
		source = socket->src_ip4;
	else if (socket)
		source = ((__u64)(socket->src_ip6[0] ^ socket->src_ip6[2]) << 32) |
			 (socket->src_ip6[1] ^ socket->src_ip6[3]);
	return hash64(source ? source : client_identity(context));
}

#endif
