/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The keys and values of the BPF maps, which user space encodes in src/l4lb/dataplane/ebpf. The
 * number in a field's comment is its byte offset. A "member" is one backend of one VIP.
 *
 * Every address is 16 bytes in network byte order, with IPv4 as ::ffff:a.b.c.d, so that one map
 * serves both families and v4-mapped sockets need no special case. Ports are big-endian. All
 * padding is explicit and must be zero, because the kernel compares hash keys byte by byte.
 */
#ifndef NAVSTAR_LAYOUT_H
#define NAVSTAR_LAYOUT_H

#include <linux/types.h>

struct vip_key {
	__u32 address_be[4]; /*  0 */
	__u16 port_be;	     /* 16 */
	__u8 protocol;	     /* 18: IPPROTO_TCP or IPPROTO_UDP */
	__u8 pad;	     /* 19 */
};
_Static_assert(sizeof(struct vip_key) == 20, "vips: key");

/* How the backend of a new connection is chosen. */
enum algorithm {
	RANDOM = 0,
	ROUND_ROBIN = 1,
	LEAST_CONNECTIONS = 2,
	P2C_EWMA = 3,
	MAGLEV = 4, /* `slots` is a power of two, and the slots form the lookup table. */
};

/*
 * A VIP's load balancing settings. A backend is chosen by picking one entry (slot) of the VIP's
 * backend selection table, which is stored in the `slots` map. A VIP whose table is empty refuses
 * connections immediately.
 */
struct vip {
	__u32 slots;		/*  0: number of slots to pick from */
	__u32 algorithm;	/*  4: enum algorithm */
	__u32 first_head;	/*  8: first of the slots that list each backend once */
	__u32 heads;		/* 12: number of those slots */
	__u32 affinity_seconds; /* 16: client affinity timeout; 0 disables affinity */
	__u32 is_for_table;	/* 20: 1 if the nftables table is to serve it */
};
_Static_assert(sizeof(struct vip) == 24, "vips: value");

struct slot_key {
	struct vip_key vip; /*  0 */
	__u32 slot;	    /* 20 */
};
_Static_assert(sizeof(struct slot_key) == 24, "slots: key");

struct endpoint {
	__u32 address_be[4]; /*  0 */
	__u16 port_be;	     /* 16 */
	__u16 pad;	     /* 18 */
};
_Static_assert(sizeof(struct endpoint) == 20, "slots, flows and origins: value");

struct member_key {
	struct vip_key vip;	 /*  0 */
	struct endpoint backend; /* 20 */
};
_Static_assert(sizeof(struct member_key) == 40, "members: key");

struct member {
	__u32 weight; /*  0: 0 while the backend is draining */
};
_Static_assert(sizeof(struct member) == 4, "members: value");

/* A destination to which the programs have refused connections. */
struct rejection_key {
	struct vip_key vip;   /*  0 */
	__u32 is_udp_connect; /* 20: 1 for connect() on a UDP socket, which sends nothing */
};
_Static_assert(sizeof(struct rejection_key) == 24, "rejections: key");

struct flow_key {
	__u64 cookie;	    /*  0: socket cookie */
	struct vip_key vip; /*  8 */
	__u32 pad;	    /* 28 */
};
_Static_assert(sizeof(struct flow_key) == 32, "flows: key");

struct origin_key {
	__u64 cookie;		 /*  0: socket cookie */
	struct endpoint backend; /*  8 */
	__u32 pad;		 /* 28 */
};
_Static_assert(sizeof(struct origin_key) == 32, "origins: key");

struct affinity_key {
	__u64 client;	    /*  0: network namespace cookie or cgroup id */
	struct vip_key vip; /*  8 */
	__u32 pad;	    /* 28 */
};
_Static_assert(sizeof(struct affinity_key) == 32, "affinities: key");

struct affinity {
	struct endpoint backend; /*  0 */
	__u32 pad;		 /* 20 */
	__u64 seen_ns;		 /* 24: time of the client's last use */
};
_Static_assert(sizeof(struct affinity) == 32, "affinities: value");

/*
 * The number of buckets in the connect time histogram. Bucket n counts times above 2^(n-1) and up
 * to 2^n microseconds; the last bucket also counts all longer times.
 */
enum { CONNECT_TIMES = 28 };

/*
 * The traffic counters of one backend. A BPF program creates them on the backend's first
 * connection, and user space deletes them when it removes the backend.
 */
struct measure {
	__u64 created_ns;		   /*  0: distinguishes recreated counters */
	__u64 connections;		   /*  8: total TCP connections or UDP flows */
	__u64 active;			   /* 16: open connections, including handshakes */
	__u64 failures;			   /* 24: connections that were never established */
	__u64 retransmits;		   /* 32: retransmitted segments */
	__u64 bytes_to_backend;		   /* 40: added when a connection closes */
	__u64 bytes_from_backend;	   /* 48 */
	__u64 cost_ns;			   /* 56: peak EWMA of the connect time at cost_at_ns */
	__u64 cost_at_ns;		   /* 64: time at which cost_ns was last updated */
	__u64 pending;			   /* 72: connections that are not yet established */
	__u64 connect_times[CONNECT_TIMES]; /* 80 */
};
_Static_assert(sizeof(struct measure) == 304, "measures: value");

/*
 * The VIP and backend of one connected socket, stored under the socket's cookie. The timestamps are
 * set only for TCP.
 */
struct connection {
	struct member_key member; /*  0 */
	__u64 started_ns;	  /* 40: time of the SYN; 0 until it is sent */
	__u64 created_ns;	  /* 48: creation time of the backend's counters */
};
_Static_assert(sizeof(struct connection) == 56, "connections: value");

/* A local client. A field is 0 if the kernel cannot provide it. */
struct client {
	__u64 cgroup;	 /*  0: cgroup id */
	__u64 namespace; /*  8: network namespace cookie */
};

struct caller_key {
	struct client client; /*  0 */
	struct vip_key vip;   /* 16 */
	__u32 pad;	      /* 36 */
};
_Static_assert(sizeof(struct caller_key) == 40, "callers: key");

struct caller {
	__u64 attempts; /*  0: TCP connections or UDP flows, including those that failed */
	__u64 failures; /*  8 */
};
_Static_assert(sizeof(struct caller) == 16, "callers: value");

struct handshake {
	__u64 cookie;	      /*  0: socket cookie; 0 if the slot is free */
	struct client client; /*  8 */
};
_Static_assert(sizeof(struct handshake) == 24, "handshakes: value");

/* A source port that a client has bound itself, and a backend to which it is connected. */
struct bound_port_key {
	__u64 client;		 /*  0: network namespace cookie or cgroup id */
	struct endpoint backend; /*  8 */
	__u16 source_port;	 /* 28: in host byte order */
	__u16 protocol;		 /* 30 */
};
_Static_assert(sizeof(struct bound_port_key) == 32, "bound_ports: key");

/* Indexes into the `fall_through` map, which holds one 64-bit number per index. */
enum fall_through_index {
	TABLE_STATE = 0,       /* The daemon writes an `enum table_state`. */
	LAST_COLLISION_NS = 1, /* The programs write the time of the last 5-tuple collision. */
	FALL_THROUGH_COUNT = 2,
};

/* Whether the host's nftables table serves the sockets that the programs do not translate. */
enum table_state {
	TABLE_UNAVAILABLE = 0,
	TABLE_ON_REQUEST = 1,
	TABLE_SERVING = 2,
};

/*
 * An address range that is reserved for VIPs. A connection to an address and port in this range is
 * refused unless it matches a VIP.
 */
struct range {
	__u32 base_be[4]; /*  0 */
	__u32 mask_be[4]; /* 16 */
	__u32 in_use;	  /* 32 */
	__u32 pad;	  /* 36 */
};
_Static_assert(sizeof(struct range) == 40, "ranges: value");

enum { RANGE_COUNT = 8 };

/* Indexes into the `stats` map, which holds one 64-bit counter per index and CPU. */
enum counter {
	TRANSLATED = 0,
	REJECTED_NO_BACKEND = 1,
	REJECTED_NOT_A_VIP = 2,
	RETRIES = 3,
	COUNTER_COUNT = 4,
};

#endif
