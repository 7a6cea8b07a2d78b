/* SPDX-License-Identifier: Apache-2.0 */
/* Sends a frame back out of its ingress link, with the source and destination MACs swapped. */
#ifndef NAVSTAR_TURN_H
#define NAVSTAR_TURN_H

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

static __always_inline int send_back(struct __sk_buff *skb)
{
	__u8 macs[2 * ETH_ALEN];
	__u8 reversed[2 * ETH_ALEN];

	if (bpf_skb_load_bytes(skb, 0, macs, sizeof(macs)))
		return TC_ACT_SHOT;
	__builtin_memcpy(reversed, macs + ETH_ALEN, ETH_ALEN);
	__builtin_memcpy(reversed + ETH_ALEN, macs, ETH_ALEN);
	bpf_skb_store_bytes(skb, 0, reversed, sizeof(reversed), 0);
	return bpf_redirect(skb->ifindex, 0);
}

#endif
