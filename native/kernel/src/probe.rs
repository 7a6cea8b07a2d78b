//! Network probes for `navstar connect`: a TCP handshake, a UDP exchange, an ICMP echo of a given
//! size, and a route lookup. Each probe blocks the calling thread and uses that thread's network
//! namespace, so it takes the same path as a client in that namespace.

#![expect(
    clippy::disallowed_methods,
    reason = "a probe blocks on real sockets, and measures their real time"
)]

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use nix::sys::socket::sockopt::IpMtu;
use nix::sys::socket::{getsockopt, setsockopt};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};

use crate::errno::Errno;
use crate::sys::sockopt::{IpMtuDiscover, Ipv6Mtu, Ipv6MtuDiscover, TcpInfoPrefix};

const MAX_DATAGRAM_BYTES: usize = 65_535;
const TCP_HEADER_BYTES: u32 = 20;
/// The timestamp option with its padding, which every segment carries if it was negotiated.
const TCP_TIMESTAMP_BYTES: u32 = 12;
const ICMP_HEADER_BYTES: usize = 8;

/// What a probe sends.
#[derive(Debug, Clone, Deserialize)]
#[serde(
    tag = "kind",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
pub enum ProbeKind {
    /// Selects a route and a source address, and sends nothing.
    Route,
    /// Opens a TCP connection and closes it without sending data.
    Tcp {
        /// How long to keep the connection open. If the server ends it in that time without
        /// sending data, the probe fails with `ECONNRESET`.
        #[serde(default)]
        hold_ms: u32,
    },
    /// Sends one datagram and waits for one in return.
    Udp {
        /// The datagram's content, which may be empty.
        payload: Vec<u8>,
    },
    /// Sends an ICMP echo request that may not be fragmented. It needs `CAP_NET_RAW`.
    Ping {
        /// The size of the IP packet, including its header.
        packet_bytes: u16,
    },
}

/// One probe and its destination.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Probe {
    /// What to send.
    #[serde(flatten)]
    pub kind: ProbeKind,
    /// The destination address.
    pub address: IpAddr,
    /// The destination port, which a ping ignores.
    pub port: u16,
    /// How long to wait for the answer.
    pub timeout_ms: u32,
}

/// The outcome of a probe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProbeResult {
    /// The name of the errno, which is `ETIMEDOUT` if nothing answered. Absent on success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<&'static str>,
    /// The time from the creation of the socket to the outcome, or to the end of a TCP handshake.
    pub duration_us: u64,
    /// The source address that a route lookup selected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<IpAddr>,
    /// The size of the IP packets in which a TCP connection would send bulk data, or a route's MTU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packet_bytes: Option<u32>,
    /// The answer to a UDP probe.
    pub reply: Vec<u8>,
}

/// Runs a probe. A failure is part of the result, because it is what the caller wants to learn.
#[must_use]
pub fn run(probe: &Probe) -> ProbeResult {
    let start = Instant::now();
    let timeout = Duration::from_millis(probe.timeout_ms.max(1).into());
    let target = SocketAddr::new(probe.address, probe.port);
    let outcome = match &probe.kind {
        ProbeKind::Route => select_route(target),
        ProbeKind::Tcp { hold_ms } => shake_hands(target, timeout, *hold_ms),
        ProbeKind::Udp { payload } => exchange_datagrams(target, payload, timeout),
        ProbeKind::Ping { packet_bytes } => ping(probe.address, *packet_bytes, timeout),
    };
    let mut result = outcome.unwrap_or_else(|error| ProbeResult {
        error: Some(name_of(&error)),
        ..ProbeResult::default()
    });
    if result.duration_us == 0 {
        result.duration_us = microseconds_since(start);
    }
    result
}

fn microseconds_since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX)
}

fn name_of(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        // An expired receive timeout is EAGAIN, and the timeout of a handshake has no errno.
        None | Some(libc::EAGAIN) => "ETIMEDOUT",
        Some(number) => Errno(number).name(),
    }
}

fn ip_header_bytes(address: IpAddr) -> u16 {
    if address.is_ipv4() { 20 } else { 40 }
}

fn connect_udp(target: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(target), Type::DGRAM, None)?;
    socket.connect(&target.into())?;
    Ok(socket)
}

fn select_route(target: SocketAddr) -> io::Result<ProbeResult> {
    let socket = connect_udp(target)?;
    let local = socket.local_addr()?;
    let path_mtu = match target {
        SocketAddr::V4(_) => getsockopt(&socket, IpMtu),
        SocketAddr::V6(_) => getsockopt(&socket, Ipv6Mtu),
    };
    Ok(ProbeResult {
        packet_bytes: path_mtu.ok().map(i32::cast_unsigned),
        source: local.as_socket().map(|address| address.ip()),
        ..ProbeResult::default()
    })
}

/// Returns the payload size of a TCP connection's full segments in bytes, and whether the segments
/// carry timestamps.
///
/// **Source:** `include/uapi/linux/tcp.h` (`struct tcp_info`)
fn tcp_segment_size(socket: &Socket) -> io::Result<(u32, bool)> {
    const TCPI_OPT_TIMESTAMPS: u8 = 1;
    let [_, _, _, _, _, options, .., a, b, c, d] = getsockopt(socket, TcpInfoPrefix)?;
    let has_timestamps = options & TCPI_OPT_TIMESTAMPS != 0;
    Ok((u32::from_ne_bytes([a, b, c, d]), has_timestamps))
}

fn shake_hands(target: SocketAddr, timeout: Duration, hold_ms: u32) -> io::Result<ProbeResult> {
    let start = Instant::now();
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    socket.connect_timeout(&target.into(), timeout)?;
    let duration_us = microseconds_since(start);
    let (segment_bytes, has_timestamps) = tcp_segment_size(&socket)?;
    let headers = u32::from(ip_header_bytes(target.ip()))
        + TCP_HEADER_BYTES
        + if has_timestamps {
            TCP_TIMESTAMP_BYTES
        } else {
            0
        };
    let deadline = Instant::now() + Duration::from_millis(hold_ms.into());
    match receive(&socket, deadline) {
        Ok(data) if data.is_empty() => return Err(io::Error::from_raw_os_error(libc::ECONNRESET)),
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Err(error),
        _ => {}
    }
    Ok(ProbeResult {
        duration_us,
        packet_bytes: Some(segment_bytes.saturating_add(headers)),
        ..ProbeResult::default()
    })
}

fn receive(mut socket: &Socket, deadline: Instant) -> io::Result<Vec<u8>> {
    // A timeout below one microsecond would be rounded to zero, which means no timeout.
    let rest = deadline.saturating_duration_since(Instant::now());
    if rest < Duration::from_micros(1) {
        return Err(io::ErrorKind::TimedOut.into());
    }
    socket.set_read_timeout(Some(rest))?;
    let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
    match socket.read(&mut datagram) {
        Ok(length) => datagram.truncate(length),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            return receive(socket, deadline);
        }
        Err(error) => return Err(error),
    }
    Ok(datagram)
}

fn exchange_datagrams(
    target: SocketAddr,
    payload: &[u8],
    timeout: Duration,
) -> io::Result<ProbeResult> {
    let socket = connect_udp(target)?;
    socket.send(payload)?;
    Ok(ProbeResult {
        reply: receive(&socket, Instant::now() + timeout)?,
        ..ProbeResult::default()
    })
}

/// **Source:** RFC 792 and RFC 4443 §4
fn ping(address: IpAddr, packet_bytes: u16, timeout: Duration) -> io::Result<ProbeResult> {
    let target = SocketAddr::new(address, 0);
    let (protocol, request_type, reply_type) = if address.is_ipv4() {
        (Protocol::ICMPV4, 8, 0)
    } else {
        (Protocol::ICMPV6, 128, 129)
    };
    let socket = Socket::new(Domain::for_address(target), Type::RAW, Some(protocol))?;
    match address {
        IpAddr::V4(_) => setsockopt(&socket, IpMtuDiscover, &libc::IP_PMTUDISC_DO)?,
        IpAddr::V6(_) => setsockopt(&socket, Ipv6MtuDiscover, &libc::IPV6_PMTUDISC_DO)?,
    }
    socket.connect(&target.into())?;
    // The cookie makes the identifier and the sequence number unique among concurrent probes.
    let [.., a, b, c, d] = socket.cookie()?.to_be_bytes();
    let word = |high, low| u32::from(u16::from_be_bytes([high, low]));
    // The padding is zero and so does not change the checksum. The kernel computes that of ICMPv6.
    let sum = word(request_type, 0) + word(a, b) + word(c, d);
    let folded = (sum & 0xffff) + (sum >> 16);
    let [.., high, low] = (!(folded + (folded >> 16))).to_be_bytes();
    let mut request = vec![request_type, 0, high, low, a, b, c, d];
    let length = usize::from(packet_bytes.saturating_sub(ip_header_bytes(address)));
    request.resize(length.max(ICMP_HEADER_BYTES), 0);
    socket.send(&request)?;
    let deadline = Instant::now() + timeout;
    loop {
        // An IPv4 socket also receives the IP header, so the message is found from the end.
        let packet = receive(&socket, deadline)?;
        let start = packet.len().checked_sub(request.len());
        let header = start.and_then(|start| packet.get(start..)?.first_chunk::<8>());
        if header.is_some_and(|&[kind, _, _, _, id @ ..]| kind == reply_type && id == [a, b, c, d])
        {
            return Ok(ProbeResult::default());
        }
    }
}
