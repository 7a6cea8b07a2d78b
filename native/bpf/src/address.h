/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Compares IP addresses, and converts them between the kernel's socket address fields and the
 * 16-byte form that the BPF maps use for both IPv4 and IPv6.
 */
#ifndef NAVSTAR_ADDRESS_H
#define NAVSTAR_ADDRESS_H

#include <linux/bpf.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "layout.h"

/* The third 32-bit word of an IPv4-mapped IPv6 address (::ffff:a.b.c.d). */
#define MAPPED_BE bpf_htonl(0x0000ffff)

static __always_inline int is_mapped(const __u32 *address_be)
{
	return address_be[0] == 0 && address_be[1] == 0 && address_be[2] == MAPPED_BE;
}

/*
 * True if both addresses are IPv4 or both are IPv6. This uses a single comparison, because a branch
 * per word would multiply the paths that the verifier has to explore.
 */
static __always_inline int is_same_family(const __u32 *one_be, const __u32 *other_be)
{
	__u32 one = one_be[0] | one_be[1] | (one_be[2] ^ MAPPED_BE);
	__u32 other = other_be[0] | other_be[1] | (other_be[2] ^ MAPPED_BE);

	/*
	 * Check without a branch that `one` and `other` are both zero or both nonzero. For any n,
	 * the top bit of (n | -n) is 1 exactly if n is nonzero.
	 */
	return (((one | -one) ^ (other | -other)) >> 31) == 0;
}

static __always_inline int is_same_endpoint(const struct endpoint *one,
					    const struct endpoint *other)
{
	return one->port_be == other->port_be && one->address_be[0] == other->address_be[0] &&
	       one->address_be[1] == other->address_be[1] &&
	       one->address_be[2] == other->address_be[2] && one->address_be[3] == other->address_be[3];
}

static __always_inline struct endpoint vip_endpoint(const struct vip_key *vip)
{
	struct endpoint endpoint = {
		.address_be = { vip->address_be[0], vip->address_be[1], vip->address_be[2],
				vip->address_be[3] },
		.port_be = vip->port_be,
	};

	return endpoint;
}

/*
 * Returns a loopback endpoint on which nothing listens: 127.0.0.1:1 or [::1]:1. Connections to a
 * VIP without backends are redirected there, so that they are refused immediately. Port 0 is not
 * used, because a v4-mapped socket cannot send to it. The address family is that of `destination`,
 * because a v4-mapped socket may have no IPv6 connectivity.
 */
static __always_inline struct endpoint closed_port(const struct endpoint *destination)
{
	struct endpoint closed = { .port_be = bpf_htons(1) };

	if (is_mapped(destination->address_be)) {
		closed.address_be[2] = MAPPED_BE;
		closed.address_be[3] = bpf_htonl(0x7f000001);
	} else {
		closed.address_be[3] = bpf_htonl(1);
	}
	return closed;
}

static __always_inline struct endpoint destination4(const struct bpf_sock_addr *context)
{
	struct endpoint endpoint = {
		.address_be = { 0, 0, MAPPED_BE, context->user_ip4 },
		.port_be = (__u16)context->user_port,
	};

	return endpoint;
}

static __always_inline struct endpoint destination6(const struct bpf_sock_addr *context)
{
	struct endpoint endpoint = {
		.address_be = { context->user_ip6[0], context->user_ip6[1], context->user_ip6[2],
				context->user_ip6[3] },
		.port_be = (__u16)context->user_port,
	};

	return endpoint;
}

static __always_inline void set_destination4(struct bpf_sock_addr *context,
					     const struct endpoint *endpoint)
{
	context->user_ip4 = endpoint->address_be[3];
	context->user_port = endpoint->port_be;
}

static __always_inline void set_destination6(struct bpf_sock_addr *context,
					     const struct endpoint *endpoint)
{
	context->user_ip6[0] = endpoint->address_be[0];
	context->user_ip6[1] = endpoint->address_be[1];
	context->user_ip6[2] = endpoint->address_be[2];
	context->user_ip6[3] = endpoint->address_be[3];
	context->user_port = endpoint->port_be;
}

#endif
