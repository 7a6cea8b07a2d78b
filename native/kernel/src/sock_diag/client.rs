//! Lists, reconnects and destroys sockets within the namespace of one netlink socket.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::cgroup::TerminatedSocketCounts;
use super::codec::{self, AddressFamily, ConnectedSocket};
use super::error::SockDiagError;
use super::owner::{find_owners, reconnect_other_process_socket};
use crate::connection::{Endpoint, TransportProtocol};
use crate::conntrack::ConnectionTuple;
use crate::netlink::{NetlinkError, NetlinkSocket};

/// Lists the connected IPv4 and IPv6 sockets of a protocol.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`].
pub fn list_sockets(
    netlink: &mut NetlinkSocket,
    transport: TransportProtocol,
) -> Result<Vec<ConnectedSocket>, SockDiagError> {
    list_in_states(netlink, transport, codec::connected(transport))
}

/// Lists the endpoints on which TCP sockets listen.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`].
pub fn list_listeners(netlink: &mut NetlinkSocket) -> Result<Vec<Endpoint>, SockDiagError> {
    let sockets = list_in_states(netlink, TransportProtocol::Tcp, codec::LISTENING)?;
    Ok(sockets.into_iter().map(|socket| socket.local).collect())
}

fn list_in_states(
    netlink: &mut NetlinkSocket,
    transport: TransportProtocol,
    states: u32,
) -> Result<Vec<ConnectedSocket>, SockDiagError> {
    let mut found = Vec::new();
    for family in [AddressFamily::V4, AddressFamily::V6] {
        let listed = netlink.dump(&codec::build_list_request(transport, family, states));
        let listed = listed.map_err(|source| failure("list sockets", source))?;
        found.extend(
            listed
                .iter()
                .filter_map(|message| codec::decode_socket(&message.payload)),
        );
    }
    Ok(found)
}

/// An open TCP connection.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OpenConnection {
    /// From the local socket to its peer.
    #[serde(flatten)]
    pub tuple: ConnectionTuple,
    /// The socket's cookie.
    pub cookie: u64,
    /// The time since the last segment from the peer.
    pub idle_ms: u32,
}

/// Lists the open TCP connections that have received nothing for at least `min_idle_ms`.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`].
pub fn list_open_connections(
    netlink: &mut NetlinkSocket,
    min_idle_ms: u32,
) -> Result<Vec<OpenConnection>, SockDiagError> {
    let sockets = list_sockets(netlink, TransportProtocol::Tcp)?;
    let open = sockets.into_iter().filter(ConnectedSocket::is_open);
    Ok(open
        .filter(|socket| socket.idle_ms >= min_idle_ms)
        .map(|socket| OpenConnection {
            tuple: ConnectionTuple {
                source: socket.local,
                destination: socket.peer,
            },
            cookie: socket.cookie,
            idle_ms: socket.idle_ms,
        })
        .collect())
}

/// Destroys the TCP sockets with these cookies, and returns their number. A socket whose peer has
/// closed it is skipped, because its program has no reason to wait.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`].
pub fn abort_connections(
    netlink: &mut NetlinkSocket,
    cookies: &BTreeSet<u64>,
) -> Result<u32, SockDiagError> {
    let mut count = 0;
    for socket in list_sockets(netlink, TransportProtocol::Tcp)? {
        if cookies.contains(&socket.cookie) && socket.expects_data() {
            count += u32::from(destroy(netlink, TransportProtocol::Tcp, &socket)?);
        }
    }
    Ok(count)
}

/// The sockets to destroy or reconnect. A key identifies a socket by its cookie and its current
/// peer. If the value is an endpoint, the socket is reconnected to it; if it is `None`, the socket
/// is destroyed.
#[derive(Debug, Clone, Default)]
pub struct SocketSelection(pub BTreeMap<(u64, Endpoint), Option<Endpoint>>);

/// A wildcard socket cookie. With it, sockets are selected by their remote endpoint alone.
pub const WILDCARD_SOCKET_COOKIE: u64 = 0;

impl SocketSelection {
    fn find(&self, socket: &ConnectedSocket) -> Option<(&(u64, Endpoint), Option<Endpoint>)> {
        let by = |cookie| self.0.get_key_value(&(cookie, socket.peer));
        by(socket.cookie)
            .or_else(|| by(WILDCARD_SOCKET_COOKIE))
            .map(|(key, new_peer)| (key, *new_peer))
    }
}

/// Reconnects or destroys the sockets listed in `targets`. A socket is reconnected if its target
/// specifies a new peer and one of `processes` owns it. Otherwise it is destroyed. Each handled
/// target is removed from `targets`.
///
/// A wildcard target ([`WILDCARD_SOCKET_COOKIE`]) matches all sockets with a given peer. It can
/// only reconnect sockets, never destroy them, and it stays in `targets`. A socket is exempt from it
/// if its own target specifies the peer to which it is already connected.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`]. Some targets may already
/// have been handled.
pub fn terminate_sockets(
    netlink: &mut NetlinkSocket,
    transport: TransportProtocol,
    targets: &mut SocketSelection,
    processes: &[i32],
) -> Result<TerminatedSocketCounts, SockDiagError> {
    let mut found = list_sockets(netlink, transport)?;
    found.retain(|socket| {
        targets.find(socket).is_some_and(|(key, new_peer)| {
            key.0 == WILDCARD_SOCKET_COOKIE || new_peer != Some(socket.peer)
        })
    });
    let wanted = found.iter().filter(|socket| {
        let target = targets.find(socket);
        target.is_some_and(|(_, new_peer)| new_peer.is_some())
    });
    let owners = find_owners(&wanted.map(|socket| socket.inode).collect(), processes);
    let mut counts = TerminatedSocketCounts::default();
    for socket in found {
        let Some((&key, new_peer)) = targets.find(&socket) else {
            continue;
        };
        let owner = owners.get(&socket.inode);
        if new_peer
            .zip(owner)
            .is_some_and(|(to, owner)| reconnect_other_process_socket(&socket, *owner, to))
        {
            counts.reconnected += 1;
        } else if key.0 == WILDCARD_SOCKET_COOKIE {
            continue;
        } else if destroy(netlink, transport, &socket)? {
            counts.destroyed += 1;
        }
        if key.0 != WILDCARD_SOCKET_COOKIE {
            targets.0.remove(&key);
        }
    }
    Ok(counts)
}

/// Destroys a socket with `SOCK_DESTROY`. Returns false if it was already closed.
fn destroy(
    netlink: &mut NetlinkSocket,
    transport: TransportProtocol,
    socket: &ConnectedSocket,
) -> Result<bool, SockDiagError> {
    match netlink.request(&codec::build_destroy_request(transport, socket)) {
        Ok(_) => Ok(true),
        Err(NetlinkError::Refused { errno, .. }) if errno.0 == libc::ENOENT => Ok(false),
        Err(source) => Err(failure("destroy sockets", source)),
    }
}

/// Checks that the kernel can list and destroy sockets, by trying to destroy a nonexistent one.
///
/// # Errors
/// Returns [`SockDiagError::NotSupported`] or [`SockDiagError::Netlink`].
pub fn check_socket_destroy_support(
    netlink: &mut NetlinkSocket,
    transport: TransportProtocol,
) -> Result<(), SockDiagError> {
    let nowhere = Endpoint {
        address: std::net::Ipv4Addr::UNSPECIFIED.into(),
        port: 0,
    };
    let nonexistent = ConnectedSocket {
        id: [0; 48],
        family: AddressFamily::V4 as u8,
        cookie: 0,
        inode: 0,
        state: 0,
        local: nowhere,
        peer: nowhere,
        idle_ms: 0,
    };
    list_sockets(netlink, transport)?;
    match netlink.request(&codec::build_destroy_request(transport, &nonexistent)) {
        Ok(_) => Ok(()),
        Err(NetlinkError::Refused { errno, .. }) if errno.0 == libc::ENOENT => Ok(()),
        Err(source) => Err(failure("destroy sockets", source)),
    }
}

/// Converts a netlink error. `ENOENT` (missing diag module) and `EOPNOTSUPP` mean that the kernel
/// does not support the operation.
fn failure(operation: &'static str, source: NetlinkError) -> SockDiagError {
    match source.errno().0 {
        libc::EOPNOTSUPP | libc::ENOENT | libc::EPROTONOSUPPORT => {
            SockDiagError::NotSupported { operation, source }
        }
        _ => SockDiagError::Netlink { operation, source },
    }
}
