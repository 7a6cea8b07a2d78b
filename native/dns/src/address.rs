//! Socket addresses, as both the forwarder and the listeners need them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use nix::sys::socket::AddressFamily;

/// Returns true if the IP address is assigned to this host. The DNS listeners bind with
/// `IP_FREEBIND`, which succeeds for any address, so a separate test bind is needed.
pub fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

/// Returns `0.0.0.0:0` or `[::]:0`, matching the address family of `to`. A socket that sends to
/// `to` binds to this address.
#[must_use]
pub fn wildcard_bind_address_for(to: SocketAddr) -> SocketAddr {
    match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

pub fn family_of(address: SocketAddr) -> AddressFamily {
    if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    }
}
