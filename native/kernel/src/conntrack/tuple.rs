//! Encodes and decodes the netlink attributes of a conntrack tuple: addresses, protocol and ports.

use std::net::IpAddr;

use super::entry::ConnectionTuple;
use crate::connection::{Endpoint, TransportProtocol};
use crate::netlink::{
    Attribute, AttributeListBuilder, NetlinkError, find_attribute, require_attribute,
};

// The netlink attribute types within a conntrack tuple: `CTA_TUPLE_…`, `CTA_IP_…` and
// `CTA_PROTO_…`.
pub(super) const IP: u16 = 1;
pub(super) const PROTOCOL: u16 = 2;
pub(super) const V4_SOURCE: u16 = 1;
pub(super) const V4_DESTINATION: u16 = 2;
pub(super) const V6_SOURCE: u16 = 3;
pub(super) const V6_DESTINATION: u16 = 4;
pub(super) const NUMBER: u16 = 1;
pub(super) const SOURCE_PORT: u16 = 2;
pub(super) const DESTINATION_PORT: u16 = 3;

pub(super) const MALFORMED: NetlinkError = NetlinkError::Malformed {
    what: "conntrack entry",
};

pub(super) fn put_tuple(
    body: &mut AttributeListBuilder,
    kind: u16,
    fill: impl FnOnce(&mut AttributeListBuilder, &mut AttributeListBuilder),
) {
    let (mut ip, mut protocol) = (AttributeListBuilder::new(), AttributeListBuilder::new());
    fill(&mut ip, &mut protocol);
    body.nest(kind, |nested| {
        for (kind, part) in [(IP, ip), (PROTOCOL, protocol)] {
            if part.length() > 0 {
                nested.nest(kind, |list| list.append(&part));
            }
        }
    });
}

pub(super) fn put_full_tuple(
    body: &mut AttributeListBuilder,
    kind: u16,
    transport: TransportProtocol,
    ConnectionTuple {
        source,
        destination,
    }: &ConnectionTuple,
) {
    put_tuple(body, kind, |ip, protocol| {
        put_address(ip, (V4_SOURCE, V6_SOURCE), source.address);
        put_address(ip, (V4_DESTINATION, V6_DESTINATION), destination.address);
        protocol
            .put_u8(NUMBER, transport.number())
            .put_u16_be(SOURCE_PORT, source.port)
            .put_u16_be(DESTINATION_PORT, destination.port);
    });
}

pub(super) fn put_address(ip: &mut AttributeListBuilder, (v4, v6): (u16, u16), address: IpAddr) {
    match address {
        IpAddr::V4(address) => ip.put(v4, &address.octets()),
        IpAddr::V6(address) => ip.put(v6, &address.octets()),
    };
}

/// Decodes a conntrack tuple. Returns `None` for protocols other than TCP and UDP.
pub(super) fn read_tuple(
    attribute: &Attribute<'_>,
) -> Result<Option<(TransportProtocol, ConnectionTuple)>, NetlinkError> {
    let ip = require_attribute(attribute.payload, IP)?.payload;
    let protocol = require_attribute(attribute.payload, PROTOCOL)?.payload;
    let Some(transport) =
        TransportProtocol::from_number(require_attribute(protocol, NUMBER)?.u8()?)
    else {
        return Ok(None);
    };
    let tuple = ConnectionTuple {
        source: Endpoint {
            address: read_address(ip, V4_SOURCE, V6_SOURCE)?,
            port: require_attribute(protocol, SOURCE_PORT)?.u16_be()?,
        },
        destination: Endpoint {
            address: read_address(ip, V4_DESTINATION, V6_DESTINATION)?,
            port: require_attribute(protocol, DESTINATION_PORT)?.u16_be()?,
        },
    };
    Ok(Some((transport, tuple)))
}

fn read_address(list: &[u8], v4: u16, v6: u16) -> Result<IpAddr, NetlinkError> {
    if let Some(attribute) = find_attribute(list, v4)? {
        let octets: [u8; 4] = attribute.payload.try_into().map_err(|_| MALFORMED)?;
        return Ok(octets.into());
    }
    let octets: [u8; 16] = require_attribute(list, v6)?
        .payload
        .try_into()
        .map_err(|_| MALFORMED)?;
    Ok(octets.into())
}
