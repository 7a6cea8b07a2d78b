//! Connection tracking over netlink: finds entries by what they translate, and deletes them.
//!
//! Mechanism only: the caller says which flows are meant, and no other entry is touched. Addresses,
//! ports and all numbers are in network order on the wire.
//!
//! **Source:** `include/uapi/linux/netfilter/nfnetlink_conntrack.h`,
//! `net/netfilter/nf_conntrack_netlink.c`

/// Reads and deletes.
pub mod client;
/// Attributes to entries, and back.
pub mod codec;
/// Entries and what they are found by.
pub mod entry;
/// Makes entries.
pub mod tracking;
mod tuple;

pub use client::{delete, delete_unanswered, entries, unanswered};
pub use entry::{Entry, Flow, Tuple};
pub use tracking::track;

#[cfg(test)]
mod tests;
