//! Adapts the messages of the `netlink-packet-xfrm` crate to our [`NetlinkRequest`] and
//! [`NetlinkMessage`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_core::{NetlinkSerializable, ParseableParametrized};
use netlink_packet_xfrm::constants::{AF_INET, AF_INET6, XFRM_MSG_NEWPOLICY, XFRM_MSG_NEWSA};
use netlink_packet_xfrm::{Address, XFRM_USER_POLICY_INFO_LEN, XFRM_USER_SA_INFO_LEN, XfrmMessage};

use crate::netlink::{NetlinkError, NetlinkMessage, NetlinkRequest};

/// Serializes an XFRM message into a request.
pub(super) fn encode(message: &XfrmMessage, flags: u16) -> NetlinkRequest {
    let mut payload = vec![0; NetlinkSerializable::buffer_len(message)];
    message.serialize(&mut payload);
    NetlinkRequest {
        kind: message.message_type(),
        flags,
        payload,
    }
}

/// Parses an SA or a policy from a dump.
pub(super) fn decode(message: &NetlinkMessage) -> Result<XfrmMessage, NetlinkError> {
    // Check the length of the fixed header here, because `netlink-packet-xfrm` does not.
    let needed = match message.kind {
        XFRM_MSG_NEWSA => XFRM_USER_SA_INFO_LEN,
        XFRM_MSG_NEWPOLICY => XFRM_USER_POLICY_INFO_LEN,
        _ => return Err(MALFORMED),
    };
    if message.payload.len() < needed {
        return Err(MALFORMED);
    }
    XfrmMessage::parse_with_param(&message.payload, message.kind).map_err(|_| MALFORMED)
}

pub(super) const MALFORMED: NetlinkError = NetlinkError::Malformed {
    what: "IPsec object",
};

/// Decodes an `xfrm_address_t`, whose 16 bytes do not include the family.
pub(super) fn decode_address(address: &Address, family: u16) -> Option<IpAddr> {
    match family {
        AF_INET => {
            let [a, b, c, d, ..] = address.addr;
            Some(Ipv4Addr::new(a, b, c, d).into())
        }
        AF_INET6 => Some(Ipv6Addr::from(address.addr).into()),
        _ => None,
    }
}
