//! The data types for IPVS services, their destinations (real servers), and operations on both.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize, Serializer};

use crate::connection::{Endpoint, TransportProtocol};

/// Identifies a virtual service. For a persistent service, port 0 matches every port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct VirtualServiceKey {
    /// TCP or UDP.
    pub protocol: TransportProtocol,
    /// The virtual address.
    pub address: IpAddr,
    /// The virtual port.
    pub port: u16,
}

/// Formats as `tcp 11.0.0.1:80`.
impl fmt::Display for VirtualServiceKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            protocol,
            address,
            port,
        } = *self;
        write!(formatter, "{protocol} {}", Endpoint { address, port })
    }
}

/// The configuration of a virtual service.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VirtualService {
    /// The service's protocol, address and port.
    pub key: VirtualServiceKey,
    /// The scheduler's name of up to 15 bytes, e.g. `wlc`, or `none` for no scheduler.
    pub scheduler: String,
    /// Sends all connections of a client to the same destination.
    pub is_persistent: bool,
    /// Schedules every UDP packet separately.
    pub is_one_packet: bool,
    /// Scheduler-specific flags: bits 0 to 2 are `flag-1` to `flag-3` of `ipvsadm --sched-flags`.
    pub scheduler_flags: u8,
    /// The persistence timeout; 0 selects the kernel's default.
    pub persistence_seconds: u32,
    /// The prefix length by which IPVS persistence groups clients: all clients in one prefix go to
    /// the same real server. 0 to 32 for IPv4, 1 to 128 for IPv6.
    pub persistence_prefix: u8,
}

/// How packets reach the real server: `IP_VS_CONN_F_FWD_MASK`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ForwardingMethod {
    /// NAT: rewrites the destination of requests and the source of replies.
    Masquerade,
    /// Delivers packets to this host.
    Local,
    /// Encapsulates packets in another IP header.
    Tunnel,
    /// Direct routing: only the link-layer address changes.
    Direct,
    /// Forwards packets to their original destination without balancing.
    Bypass,
    /// A method that this module does not recognize.
    Unknown,
}

/// The configuration of a destination (real server).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IpvsDestination {
    /// The real server's address.
    pub address: IpAddr,
    /// The real server's port. Only masquerading translates ports.
    pub port: u16,
    /// The packet forwarding method.
    pub forwarding: ForwardingMethod,
    /// The relative share of new connections; 0 stops new connections.
    pub weight: u32,
    /// The connection count at which new connections stop; 0 means no limit.
    pub upper_threshold: u32,
    /// A real server that has reached its upper connection threshold gets new connections again
    /// once its connection count falls below this value. 0 means three quarters of the upper
    /// threshold.
    pub lower_threshold: u32,
}

impl IpvsDestination {
    /// Returns the address and port, which identify the destination within its service.
    #[must_use]
    pub const fn endpoint(&self) -> Endpoint {
        Endpoint {
            address: self.address,
            port: self.port,
        }
    }
}

/// Counters since the destination was created. The kernel updates them every two seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DestinationStatistics {
    /// The number of connections that IPVS has scheduled to the destination.
    pub connections: u64,
    /// Packets to the destination.
    pub incoming_packets: u64,
    /// The number of packets from the real server. IPVS sees them only in NAT mode.
    pub outgoing_packets: u64,
    /// Bytes to the destination.
    pub incoming_bytes: u64,
    /// Bytes from the destination.
    pub outgoing_bytes: u64,
}

/// A destination as read from the kernel, with its counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedDestination {
    /// The destination's configuration.
    pub destination: IpvsDestination,
    /// The number of established connections.
    pub active_connections: u32,
    /// The number of connections that are not established, e.g. opening or closing ones.
    pub inactive_connections: u32,
    /// The number of clients that persistence binds to this destination.
    pub persistent_connections: u32,
    /// Cumulative traffic counters.
    pub statistics: DestinationStatistics,
}

/// Serializes as a compact array for `src/kernel/ipvs.ts`, because a large number of destinations
/// may be read several times per second.
impl Serialize for ObservedDestination {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let config = &self.destination;
        let counters = &self.statistics;
        let row = (
            config.address,
            config.port,
            config.forwarding,
            config.weight,
            config.upper_threshold,
            config.lower_threshold,
            self.active_connections,
            self.inactive_connections,
            self.persistent_connections,
            counters.connections,
            counters.incoming_packets,
            counters.outgoing_packets,
            counters.incoming_bytes,
            counters.outgoing_bytes,
        );
        row.serialize(serializer)
    }
}

/// A change to an IPVS service or destination (real server).
///
/// Deleting many destinations slows down later additions. The kernel keeps each deleted
/// destination, including those of a deleted service, in a trash list for two minutes or while
/// connections use it. Every addition scans that list. After 10,000 deletions, the rate drops from
/// 140,000 to 2,000 additions per second (Linux 6.1, `ip_vs_trash_get_dest`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
#[allow(missing_docs, reason = "the variant's documentation covers its fields")]
pub enum IpvsOperation {
    /// Adds a service. Fails with `EEXIST` if it exists.
    NewService { service: VirtualService },
    /// Updates the scheduler, flags and persistence. Fails with `ESRCH` if the service is missing.
    SetService { service: VirtualService },
    /// Deletes a service and its destinations. Fails with `ESRCH` if it is missing.
    DeleteService { key: VirtualServiceKey },
    /// Adds a destination. Fails with `EEXIST` if it exists, or `ESRCH` if the service is missing.
    NewDestination {
        key: VirtualServiceKey,
        destination: IpvsDestination,
    },
    /// Updates the weight, forwarding method and thresholds. Fails with `ENOENT` if the destination
    /// is missing, or `ESRCH` if the service is.
    SetDestination {
        key: VirtualServiceKey,
        destination: IpvsDestination,
    },
    /// Deletes a destination but not its connections. Fails with `ENOENT` if the destination is
    /// missing, or `ESRCH` if the service is.
    DeleteDestination {
        key: VirtualServiceKey,
        endpoint: Endpoint,
    },
}
