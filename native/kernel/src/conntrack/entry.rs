//! The data types for conntrack entries, and for the filters that select entries by destination.

use serde::{Deserialize, Serialize};

use crate::connection::{Endpoint, TransportProtocol};

/// The endpoints of one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct ConnectionTuple {
    /// The sender's address and port.
    pub source: Endpoint,
    /// The receiver's address and port.
    pub destination: Endpoint,
}

impl ConnectionTuple {
    /// Returns the tuple of the opposite direction, assuming no NAT.
    #[must_use]
    pub const fn reversed(self) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
        }
    }
}

/// One entry of the kernel's conntrack table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ConntrackEntry {
    /// TCP or UDP.
    pub protocol: TransportProtocol,
    /// The tuple of the first packet, before NAT.
    pub original: ConnectionTuple,
    /// The addresses and ports that conntrack expects on reply packets. With DNAT, the source is
    /// the translated destination, i.e. the backend.
    pub reply: ConnectionTuple,
    /// The entry's conntrack status bits (`IPS_…`).
    #[serde(skip)]
    pub status: u32,
    /// True for a closed TCP connection, whose entry remains to handle late packets.
    pub is_over: bool,
    /// The time until the entry expires if no further packet arrives.
    pub timeout_seconds: u32,
    /// The kernel's id of the entry, if reported.
    #[serde(skip)]
    pub id: Option<u32>,
    /// The conntrack zone; 0 is the default zone.
    #[serde(skip)]
    pub zone: u16,
}

/// Selects conntrack entries by their destination before and after DNAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DnatFlowFilter {
    /// TCP or UDP.
    pub protocol: TransportProtocol,
    /// The destination before DNAT, typically a VIP.
    pub original_destination: Endpoint,
    /// The destination after DNAT, typically a backend. `None` matches any.
    pub reply_source: Option<Endpoint>,
}

impl DnatFlowFilter {
    /// Builds a filter from a conntrack entry. The filter matches flows with the same protocol, the
    /// same destination before DNAT and the same destination after DNAT.
    #[must_use]
    pub const fn from_entry(entry: &ConntrackEntry) -> Self {
        Self {
            protocol: entry.protocol,
            original_destination: entry.original.destination,
            reply_source: Some(entry.reply.source),
        }
    }

    /// Returns a copy of this filter that matches any destination after DNAT.
    #[must_use]
    pub const fn with_any_backend(self) -> Self {
        Self {
            reply_source: None,
            ..self
        }
    }
}
