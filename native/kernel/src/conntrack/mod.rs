//! Connection tracking over netlink: finds entries by their NAT translation, deletes them, and
//! creates entries for untracked connections.
//!
//! The caller selects the flows, and all other entries are left untouched. On the wire, addresses,
//! ports and all numbers are in network byte order.
//!
//! **Source:** `include/uapi/linux/netfilter/nfnetlink_conntrack.h`,
//! `net/netfilter/nf_conntrack_netlink.c`

pub mod client;
pub mod codec;
pub mod entry;
pub mod tracking;
mod tuple;

pub use client::{
    delete_entries, delete_unreplied_entries, list_direct_connections, list_entries,
    list_unreplied_entries, untrack_connections,
};
pub use entry::{ConnectionTuple, ConntrackEntry, DnatFlowFilter};
pub use tracking::track_established_connections;

#[cfg(test)]
mod tests;
