//! IPVS over generic netlink: virtual services of TCP and UDP, their destinations, and a timeout.
//!
//! Mechanism only: the caller decides which services there are. Flushing is not offered, as not
//! all services need be ours. What others match by a mark or send by another protocol is passed over.
//! Numbers are in host order but for ports and netmasks; addresses are 16 bytes of which IPv4 uses
//! the first four.
//!
//! **Source:** `include/uapi/linux/ip_vs.h`, `net/netfilter/ipvs/ip_vs_ctl.c`

/// The socket: reads and changes.
pub mod client;
mod codes;
mod decode;
mod encode;
mod refusal;
/// Services, their destinations, and changes of both.
pub mod service;

pub use client::Client;
pub use service::{
    Destination, Forwarding, ObservedDestination, Operation, Service, ServiceKey, Statistics,
};

#[cfg(test)]
mod tests;
