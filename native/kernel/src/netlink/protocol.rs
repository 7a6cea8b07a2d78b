//! The netlink protocols that navstar uses.

use nix::sys::socket::SockProtocol;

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
    pub(super) fn number(self) -> SockProtocol {
        match self {
            Self::Route => SockProtocol::NetlinkRoute,
            Self::Netfilter => SockProtocol::NetlinkNetFilter,
            Self::Generic => SockProtocol::NetlinkGeneric,
            Self::SockDiag => SockProtocol::NetlinkSockDiag,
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
