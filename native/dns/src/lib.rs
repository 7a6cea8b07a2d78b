//! The DNS server that runs on every node. It is authoritative for the cluster's zones, and a
//! caching forwarder for all other names.
//!
//! The daemon supplies the configuration over a control socket. This server is a separate process,
//! so DNS keeps working while the daemon is down.
#![forbid(unsafe_code)]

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
pub mod listeners;
pub mod log;
pub mod message;
pub mod name;
pub mod query;
pub mod records;
mod resolved_bypass;
pub mod rrset;
pub mod server;
pub mod shared_zones;
pub mod short_names;
pub mod socket_handoff;
pub mod tcp;
pub mod udp;
pub mod unknown_names;
pub mod upstream_lookup;
pub mod views;
pub mod watchdog;
