//! IP addresses of links, and their rtnetlink messages.
//!
//! **Source:** `include/uapi/linux/if_addr.h`

use std::net::IpAddr;

use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo,
};
use serde::{Deserialize, Serialize};

use super::codec::family_of;

/// An IP address assigned to a link.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Address {
    /// The link's index.
    pub link_index: u32,
    /// The local address.
    pub address: IpAddr,
    /// The prefix length of the on-link subnet.
    pub prefix_length: u8,
    /// The address scope (`RT_SCOPE_…`): 0 for global, 253 for link, 254 for host.
    pub scope: u8,
    /// True if the kernel avoids this IPv6 address as a source (RFC 6724, section 5).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deprecated: bool,
}

impl Address {
    pub(crate) fn decode(message: &AddressMessage) -> Option<Self> {
        let mut local = None;
        let mut address = None;
        for attribute in &message.attributes {
            match attribute {
                AddressAttribute::Local(ip) => local = Some(*ip),
                AddressAttribute::Address(ip) => address = Some(*ip),
                _ => {}
            }
        }
        Some(Self {
            link_index: message.header.index,
            // On point-to-point links `IFA_ADDRESS` is the peer's address.
            address: local.or(address)?,
            prefix_length: message.header.prefix_len,
            scope: message.header.scope.into(),
            is_deprecated: message
                .header
                .flags
                .contains(AddressHeaderFlags::Deprecated),
        })
    }

    pub(super) fn message(&self) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.family = family_of(self.address);
        message.header.prefix_len = self.prefix_length;
        message.header.index = self.link_index;
        message.header.scope = AddressScope::from(self.scope);
        message
            .attributes
            .push(AddressAttribute::Local(self.address));
        message
            .attributes
            .push(AddressAttribute::Address(self.address));
        message
    }

    /// Builds the rtnetlink message that adds this address. Duplicate address detection is
    /// disabled, so that processes can bind to the address immediately. navstar's address allocator
    /// already guarantees that it is unique.
    pub(super) fn add_message(&self) -> AddressMessage {
        let mut message = self.message();
        if self.address.is_ipv6() {
            message.header.flags = AddressHeaderFlags::Nodad;
            message
                .attributes
                .push(AddressAttribute::Flags(AddressFlags::Nodad));
        }
        if self.is_deprecated {
            let mut lifetimes = CacheInfo::default();
            lifetimes.ifa_valid = u32::MAX;
            message
                .attributes
                .push(AddressAttribute::CacheInfo(lifetimes));
        }
        message
    }
}
