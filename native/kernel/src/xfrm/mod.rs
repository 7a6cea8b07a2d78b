//! Configures `IPsec` over `NETLINK_XFRM`: security associations for ESP with AES-GCM in transport
//! mode, and the policies that require them for UDP packets to one port.
//!
//! The caller identifies its objects by request id and port. Third-party objects are neither
//! returned nor changed. `netlink-packet-xfrm` encodes and decodes the messages.
//!
//! **Source:** `include/uapi/linux/xfrm.h`, `net/xfrm/xfrm_user.c`, RFC 4303 (ESP), RFC 4106
//! (AES-GCM)

pub mod client;
mod codec;
pub mod policy;
pub mod state;

pub use client::{XfrmOperation, apply_xfrm_operations, list_policies, list_security_associations};
pub use policy::{PolicyDirection, SecurityPolicy};
pub use state::{ObservedSecurityAssociation, SecurityAssociation};

#[cfg(test)]
mod tests;
