//! Adapts the messages of the `netlink-packet-route` crate to our [`NetlinkRequest`] and
//! [`NetlinkMessage`].

use std::net::IpAddr;

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkSerializable};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::netlink::{NetlinkError, NetlinkMessage, NetlinkRequest};

/// Serializes an rtnetlink message into a request.
#[must_use]
pub fn encode(message: &RouteNetlinkMessage, flags: u16) -> NetlinkRequest {
    let mut payload = vec![0; NetlinkSerializable::buffer_len(message)];
    message.serialize(&mut payload);
    NetlinkRequest {
        kind: message.message_type(),
        flags,
        payload,
    }
}

/// Parses an rtnetlink message. `object` names its kind in the error.
pub(crate) fn decode(
    object: &'static str,
    message: &NetlinkMessage,
) -> Result<RouteNetlinkMessage, NetlinkError> {
    let mut header = NetlinkHeader::default();
    header.message_type = message.kind;
    RouteNetlinkMessage::deserialize(&header, &message.payload).map_err(|error| {
        NetlinkError::Unreadable {
            object,
            reason: error.to_string(),
        }
    })
}

pub(super) fn family_of(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
