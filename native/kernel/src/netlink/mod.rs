//! The netlink transport that all subsystems share. Message framing and attributes are pure code;
//! [`NetlinkSocket`] performs the I/O.

pub mod attribute;
mod batch;
pub mod error;
pub mod generic;
mod lookup;
pub mod message;
mod multicast;
mod protocol;
pub mod socket;

pub use attribute::{Attribute, AttributeListBuilder, parse_attributes};
pub use error::NetlinkError;
pub use lookup::{find_attribute, require_attribute};
pub use message::{NetlinkMessage, NetlinkRequest};
pub use protocol::NetlinkProtocol;
pub use socket::{BatchMessageAck, NetlinkSocket};

#[cfg(test)]
mod tests;
