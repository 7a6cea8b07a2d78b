//! Encodes `struct inet_diag_req_v2` and decodes `struct inet_diag_msg`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::connection::{Endpoint, TransportProtocol};
use crate::netlink::{NetlinkRequest, parse_attributes};

/// The netlink message type that lists sockets (`SOCK_DIAG_BY_FAMILY`).
pub const LIST_SOCKETS_MESSAGE_TYPE: u16 = 20;
/// The netlink message type that destroys a socket (`SOCK_DESTROY`).
pub const SOCK_DESTROY_MESSAGE_TYPE: u16 = 21;

const REQUEST_LENGTH: usize = 56;
/// The offsets of `struct inet_diag_sockid` in a request and in a response.
const REQUEST_ID: usize = 8;
const RESPONSE_ID: usize = 4;
const ID_LENGTH: usize = 48;
const RESPONSE_INODE: usize = 68;
const RESPONSE_LENGTH: usize = 72;
/// The attribute `INET_DIAG_INFO`, which has `struct tcp_info`, and the bit that requests it.
const INFO: u16 = 2;
const REQUEST_INFO: u8 = 1 << (INFO - 1);
/// The offsets of `tcpi_last_data_recv` and `tcpi_last_ack_recv`.
const LAST_RECEIVED: [usize; 2] = [52, 56];

/// A bit mask of the TCP states (`include/net/tcp_states.h`) in which a socket is connecting,
/// connected or closing.
const CONNECTED_TCP: u32 = 1 << 1 | 1 << 2 | 1 << 4 | 1 << 5 | 1 << 8 | 1 << 9 | 1 << 11;
/// The state mask for connected UDP sockets, which the kernel reports as `TCP_ESTABLISHED`.
const CONNECTED_UDP: u32 = 1 << 1;

/// The state mask for `TCP_LISTEN`.
pub const LISTENING: u32 = 1 << 10;

/// Returns the state mask for a protocol's connected sockets.
#[must_use]
pub const fn connected(transport: TransportProtocol) -> u32 {
    match transport {
        TransportProtocol::Tcp => CONNECTED_TCP,
        TransportProtocol::Udp => CONNECTED_UDP,
    }
}

/// A socket's address family. An `AF_INET6` socket may carry IPv4 with v4-mapped addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressFamily {
    /// IPv4 (`AF_INET`).
    V4 = 2,
    /// IPv6 (`AF_INET6`).
    V6 = 10,
}

/// A socket as reported by `sock_diag`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectedSocket {
    /// The raw `struct inet_diag_sockid`: endpoints, interface and cookie.
    pub id: [u8; ID_LENGTH],
    /// `AF_INET` or `AF_INET6`.
    pub family: u8,
    /// The socket cookie, which is unique since boot.
    pub cookie: u64,
    /// The inode number that appears in the owner's `/proc/<pid>/fd`.
    pub inode: u32,
    /// The TCP state, as in `include/net/tcp_states.h`.
    pub state: u8,
    /// The local endpoint. V4-mapped addresses are converted to IPv4.
    pub local: Endpoint,
    /// The remote endpoint. V4-mapped addresses are converted to IPv4.
    pub peer: Endpoint,
    /// The time since a TCP socket received its last segment, in milliseconds. Otherwise 0.
    pub idle_ms: u32,
}

impl ConnectedSocket {
    /// True in the TCP states `ESTABLISHED`, `FIN_WAIT1`, `FIN_WAIT2` and `CLOSE_WAIT`, in which at
    /// least one side may still send.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.state, 1 | 4 | 5 | 8)
    }

    /// True for an open connection whose peer has not sent its FIN.
    #[must_use]
    pub const fn expects_data(&self) -> bool {
        matches!(self.state, 1 | 4 | 5)
    }
}

/// Builds a dump request for the sockets whose state is in the mask `states`.
#[must_use]
pub fn build_list_request(
    transport: TransportProtocol,
    family: AddressFamily,
    states: u32,
) -> NetlinkRequest {
    let mut payload = vec![family as u8, transport.number(), REQUEST_INFO, 0];
    payload.extend(states.to_ne_bytes());
    payload.resize(REQUEST_LENGTH, 0);
    NetlinkRequest {
        kind: LIST_SOCKETS_MESSAGE_TYPE,
        flags: 0,
        payload,
    }
}

/// Builds a request that destroys exactly this socket.
#[must_use]
pub fn build_destroy_request(
    transport: TransportProtocol,
    socket: &ConnectedSocket,
) -> NetlinkRequest {
    let mut payload = vec![socket.family, transport.number(), 0, 0];
    payload.extend(u32::MAX.to_ne_bytes());
    debug_assert_eq!(payload.len(), REQUEST_ID);
    payload.extend(socket.id);
    NetlinkRequest {
        kind: SOCK_DESTROY_MESSAGE_TYPE,
        flags: 0,
        payload,
    }
}

/// Decodes a socket. Returns `None` for a truncated message or an unknown family.
#[must_use]
pub fn decode_socket(payload: &[u8]) -> Option<ConnectedSocket> {
    let family = *payload.first()?;
    let id: [u8; ID_LENGTH] = payload
        .get(RESPONSE_ID..RESPONSE_ID + ID_LENGTH)?
        .try_into()
        .ok()?;
    let inode = payload.get(RESPONSE_INODE..RESPONSE_INODE + 4)?;
    let [low, high] = [id.get(40..44)?, id.get(44..48)?].map(|half| {
        let half: [u8; 4] = half.try_into().unwrap_or_default();
        u64::from(u32::from_ne_bytes(half))
    });
    Some(ConnectedSocket {
        id,
        family,
        cookie: low | high << 32,
        inode: u32::from_ne_bytes(inode.try_into().ok()?),
        state: *payload.get(1)?,
        local: decode_endpoint(family, id.get(4..20)?, id.get(0..2)?)?,
        peer: decode_endpoint(family, id.get(20..36)?, id.get(2..4)?)?,
        idle_ms: decode_idle_ms(payload).unwrap_or(0),
    })
}

fn decode_idle_ms(payload: &[u8]) -> Option<u32> {
    let mut attributes = parse_attributes(payload.get(RESPONSE_LENGTH..)?).map_while(Result::ok);
    let info = attributes.find(|attribute| attribute.kind == INFO)?.payload;
    let [data, ack] = LAST_RECEIVED.map(|offset| info.get(offset..)?.first_chunk().copied());
    Some(u32::from_ne_bytes(data?).min(u32::from_ne_bytes(ack?)))
}

fn decode_endpoint(family: u8, address: &[u8], port: &[u8]) -> Option<Endpoint> {
    let octets: [u8; 16] = address.try_into().ok()?;
    let [first, second, third, fourth, ..] = octets;
    let address = match family {
        2 => IpAddr::V4(Ipv4Addr::new(first, second, third, fourth)),
        10 => Ipv6Addr::from(octets).to_canonical(),
        _ => return None,
    };
    let port = u16::from_be_bytes(port.try_into().ok()?);
    Some(Endpoint { address, port })
}
