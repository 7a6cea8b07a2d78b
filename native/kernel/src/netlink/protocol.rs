//! The netlink protocols that navstar uses.

/// The protocol of a netlink socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetlinkProtocol {
    /// `NETLINK_ROUTE`: links, addresses, routes, rules and neighbours.
    Route,
    /// `NETLINK_NETFILTER`: nf_tables and conntrack.
    Netfilter,
    /// `NETLINK_GENERIC`: families that are looked up by name, such as IPVS.
    Generic,
    /// `NETLINK_SOCK_DIAG`: lists and destroys sockets.
    SockDiag,
}

impl NetlinkProtocol {
    pub(super) fn number(self) -> i32 {
        match self {
            Self::Route => libc::NETLINK_ROUTE,
            Self::Netfilter => libc::NETLINK_NETFILTER,
            Self::Generic => libc::NETLINK_GENERIC,
            Self::SockDiag => libc::NETLINK_SOCK_DIAG,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Route => "route",
            Self::Netfilter => "netfilter",
            Self::Generic => "generic",
            Self::SockDiag => "sock_diag",
        }
    }
}
