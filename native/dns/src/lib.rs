//! The DNS server that runs on every node. It is authoritative for the cluster's zones, and a
//! caching forwarder for all other names.
//!
//! The daemon supplies the configuration over a control socket. This server is a separate process,
//! so DNS keeps working while the daemon is down.
//!
//! The modules form three layers. **Records** is the wire format, the local data, and the answers
//! that follow from that data alone; it opens no socket. **Forwarding** queries and caches the
//! upstreams, and its [`resolver`] combines their answers with the local ones. **Listeners** owns
//! the sockets of the clients and the daemon, passes queries to the resolver, and applies the
//! configuration in [`server`]. No module imports from a higher layer, and there are no import
//! cycles. `layers.rs` lists the modules of each layer and enforces both rules.
#![forbid(unsafe_code)]

mod address;
pub mod answer;
mod client_quota;
pub mod clock;
pub mod control;
pub mod entries;
pub mod failed_lookups;
pub mod forward;
#[cfg(test)]
mod fuzz;
pub mod journal;
#[cfg(test)]
mod layers;
pub mod listeners;
pub mod log;
pub mod message;
pub mod name;
pub mod query;
pub mod records;
mod resolved_bypass;
pub mod resolver;
pub mod rrset;
pub mod server;
pub mod shared_zones;
pub mod short_names;
pub mod socket_handoff;
pub mod tcp;
pub mod udp;
pub mod unknown_names;
pub mod views;
pub mod watchdog;
pub mod zone_store;
