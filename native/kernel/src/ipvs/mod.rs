//! IPVS over generic netlink: TCP and UDP virtual services, their destinations, and the TCP idle
//! timeout.
//!
//! The caller decides which services should exist. There is no flush operation, because other
//! software may own some services. Dumps skip fwmark services and other protocols. On the wire,
//! numbers are in host byte order except for ports and netmasks. Addresses take 16 bytes, of which
//! IPv4 uses the first four.
//!
//! **Source:** `include/uapi/linux/ip_vs.h`, `net/netfilter/ipvs/ip_vs_ctl.c`

pub mod client;
mod codes;
mod decode;
mod encode;
mod explain;
pub mod service;

pub use client::IpvsClient;
pub use service::{
    DestinationStatistics, ForwardingMethod, IpvsDestination, IpvsOperation, ObservedDestination,
    VirtualService, VirtualServiceKey,
};

#[cfg(test)]
mod tests;
