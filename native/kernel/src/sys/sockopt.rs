//! Further socket options for the `getsockopt` and `setsockopt` of `nix`.
//!
//! **Source:** netlink(7), ip(7), ipv6(7), `include/uapi/asm-generic/socket.h`

use libc::{SOL_IP, SOL_IPV6, SOL_NETLINK, SOL_SOCKET, SOL_TCP};
use nix::{getsockopt_impl, setsockopt_impl, sockopt_impl};

/// Linux has this option since 5.14.
const SO_NETNS_COOKIE: i32 = 71;

sockopt_impl! { NetnsCookie, GetOnly, SOL_SOCKET, SO_NETNS_COOKIE, u64 }
sockopt_impl! { BindToIfindex, Both, SOL_SOCKET, libc::SO_BINDTOIFINDEX, i32 }

sockopt_impl! { NetlinkAddMembership, SetOnly, SOL_NETLINK, libc::NETLINK_ADD_MEMBERSHIP, u32 }
sockopt_impl! { NetlinkExtAck, SetOnly, SOL_NETLINK, libc::NETLINK_EXT_ACK, bool }
sockopt_impl! { NetlinkCapAck, SetOnly, SOL_NETLINK, libc::NETLINK_CAP_ACK, bool }
sockopt_impl! { NetlinkStrictCheck, SetOnly, SOL_NETLINK, libc::NETLINK_GET_STRICT_CHK, bool }

sockopt_impl! { IpMtuDiscover, SetOnly, SOL_IP, libc::IP_MTU_DISCOVER, i32 }
sockopt_impl! { Ipv6MtuDiscover, SetOnly, SOL_IPV6, libc::IPV6_MTU_DISCOVER, i32 }
sockopt_impl! { Ipv6Mtu, GetOnly, SOL_IPV6, libc::IPV6_MTU, i32 }

// `struct tcp_info` up to `tcpi_snd_mss`. The size of the whole structure depends on the kernel,
// and `nix` panics if it receives fewer bytes than it asked for.
sockopt_impl! { TcpInfoPrefix, GetOnly, SOL_TCP, libc::TCP_INFO, [u8; 20] }
