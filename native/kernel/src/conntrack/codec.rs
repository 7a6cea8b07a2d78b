//! Builds ctnetlink requests and decodes conntrack entries. It performs no I/O.

use std::net::IpAddr;

use super::entry::{ConnectionTuple, ConntrackEntry, DnatFlowFilter};
use super::tuple::{self, MALFORMED, put_address, put_full_tuple, put_tuple, read_tuple};
use crate::connection::{Endpoint, TransportProtocol};
use crate::netlink::message::{CREATE, NETLINK_FLAG_EXCLUSIVE};
use crate::netlink::{
    AttributeListBuilder, NetlinkError, NetlinkRequest, find_attribute, require_attribute,
};

/// The conntrack subsystem (`NFNL_SUBSYS_CTNETLINK`), in the high byte of the message type.
const SUBSYSTEM: u16 = 1 << 8;
/// The message type that creates a conntrack entry (`IPCTNL_MSG_CT_NEW`).
const NEW: u16 = SUBSYSTEM;
/// The message type that reads conntrack entries (`IPCTNL_MSG_CT_GET`).
const GET: u16 = SUBSYSTEM | 1;
/// The message type that deletes a conntrack entry (`IPCTNL_MSG_CT_DELETE`).
const DELETE: u16 = SUBSYSTEM | 2;
/// Length of `struct nfgenmsg`, which precedes the attributes of a message.
const HEADER_LENGTH: usize = 4;
const FAMILY_ANY: u8 = 0;
const FAMILY_V4: u8 = 2;
const FAMILY_V6: u8 = 10;

/// The top-level netlink attributes of a conntrack entry (`CTA_…`).
mod top {
    pub const ORIGINAL: u16 = 1;
    pub const REPLY: u16 = 2;
    pub const STATUS: u16 = 3;
    pub const PROTOCOL_STATE: u16 = 4;
    pub const TIMEOUT: u16 = 7;
    pub const ID: u16 = 12;
    pub const ZONE: u16 = 18;
    pub const FILTER: u16 = 25;
    pub const STATUS_MASK: u16 = 26;
}

/// Status bits of a conntrack entry (`IPS_…`).
pub(super) const SEEN_REPLY: u32 = 1 << 1;
pub(super) const ASSURED: u32 = 1 << 2;
const CONFIRMED: u32 = 1 << 3;

/// Netlink attributes and values for the TCP state of a conntrack entry (`CTA_PROTOINFO_…`).
mod tcp {
    pub const TCP: u16 = 1;
    pub const STATE: u16 = 1;
    pub const FLAGS_ORIGINAL: u16 = 4;
    pub const FLAGS_REPLY: u16 = 5;
    /// The conntrack state of an established TCP connection (`TCP_CONNTRACK_ESTABLISHED`).
    pub const ESTABLISHED: u8 = 3;
    /// The conntrack states of a closed connection: `TCP_CONNTRACK_TIME_WAIT` and
    /// `TCP_CONNTRACK_CLOSE`.
    pub const CLOSED_STATES: [u8; 2] = [7, 8];
    /// `IP_CT_TCP_FLAG_BE_LIBERAL` disables TCP window checks. It is needed for connections whose
    /// handshake conntrack did not see.
    pub const LIBERAL: u8 = 1 << 3;
}

/// `CTA_FILTER_…` attributes, and the `CTA_FILTER_FLAG(…)` bits that select tuple fields to match.
mod filter {
    pub const ORIGINAL: u16 = 1;
    pub const REPLY: u16 = 2;
    pub const SOURCE_ADDRESS: u32 = 1 << 0;
    pub const DESTINATION_ADDRESS: u32 = 1 << 1;
    pub const NUMBER: u32 = 1 << 3;
    pub const SOURCE_PORT: u32 = 1 << 4;
    pub const DESTINATION_PORT: u32 = 1 << 5;
}

/// Builds a conntrack dump request that asks the kernel to filter by the fields that all `flows`
/// have in common. Returns `None` if `flows` is empty. The caller must filter the result again,
/// because the dump may contain more entries. Kernels before 5.8 return all entries of the address
/// family.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] for an oversized attribute, which cannot occur in practice.
pub fn build_dump_request(
    flows: &[&DnatFlowFilter],
) -> Result<Option<NetlinkRequest>, NetlinkError> {
    let Some(first) = flows.first() else {
        return Ok(None);
    };
    let address_for_family = first.original_destination.address;
    let destination = common_endpoint(flows, |flow| Some(flow.original_destination));
    let source = common_endpoint(flows, |flow| flow.reply_source);
    // IPv6 dumps are filtered by port only, to work around a kernel bug (at least 5.8 to 6.18):
    // `ctnetlink_filter_match_tuple` inverts `ipv6_addr_cmp`, so equal addresses do not match.
    let is_v4 = address_for_family.is_ipv4();
    let mut body = AttributeListBuilder::new();
    let (mut original, mut reply) = (filter::NUMBER, 0);
    put_tuple(&mut body, top::ORIGINAL, |ip, protocol| {
        protocol.put_u8(tuple::NUMBER, first.protocol.number());
        if let Some(Endpoint { address, port }) = destination {
            let kinds = (tuple::V4_DESTINATION, tuple::V6_DESTINATION);
            put_address(ip, kinds, address);
            protocol.put_u16_be(tuple::DESTINATION_PORT, port);
            original |= filter::DESTINATION_PORT;
            original |= if is_v4 {
                filter::DESTINATION_ADDRESS
            } else {
                0
            };
        }
    });
    if let Some(Endpoint { address, port }) = source {
        put_tuple(&mut body, top::REPLY, |ip, protocol| {
            put_address(ip, (tuple::V4_SOURCE, tuple::V6_SOURCE), address);
            protocol
                .put_u8(tuple::NUMBER, first.protocol.number())
                .put_u16_be(tuple::SOURCE_PORT, port);
        });
        reply = filter::NUMBER | filter::SOURCE_PORT;
        reply |= if is_v4 { filter::SOURCE_ADDRESS } else { 0 };
    }
    body.nest(top::FILTER, |nested| {
        nested
            .put_u32(filter::ORIGINAL, original)
            .put_u32(filter::REPLY, reply);
    });
    request(GET, address_for_family, body).map(Some)
}

/// Builds a dump request for entries that have seen no reply. Kernels before 5.15 ignore the
/// filter.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_unreplied_dump_request() -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    body.put_u32_be(top::STATUS, 0)
        .put_u32_be(top::STATUS_MASK, SEEN_REPLY);
    NetlinkRequest::new(GET, 0, &[FAMILY_ANY, 0, 0, 0], body)
}

/// Builds a dump request for the TCP entries that `source` has opened. With `is_exact` false, and for
/// IPv6 (see [`build_dump_request`]), it selects those of the whole address family.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_source_dump_request(
    source: IpAddr,
    is_exact: bool,
) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    put_tuple(&mut body, top::ORIGINAL, |ip, protocol| {
        put_address(ip, (tuple::V4_SOURCE, tuple::V6_SOURCE), source);
        protocol.put_u8(tuple::NUMBER, TransportProtocol::Tcp.number());
    });
    let original = if is_exact && source.is_ipv4() {
        filter::NUMBER | filter::SOURCE_ADDRESS
    } else {
        filter::NUMBER
    };
    body.nest(top::FILTER, |nested| {
        nested
            .put_u32(filter::ORIGINAL, original)
            .put_u32(filter::REPLY, 0);
    });
    request(GET, source, body)
}

/// Returns the address and port that all filters in `flows` have in common, or `None` if they
/// differ. `part` selects the field to compare, such as the destination before DNAT.
fn common_endpoint(
    flows: &[&DnatFlowFilter],
    part: impl Fn(&DnatFlowFilter) -> Option<Endpoint>,
) -> Option<Endpoint> {
    let first = part(flows.first()?)?;
    let is_shared = flows.iter().all(|flow| part(flow) == Some(first));
    is_shared.then_some(first)
}

/// Builds a request to delete a conntrack entry. It includes the entry's id, so that the kernel
/// does not delete a newer entry with the same tuple.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_delete_request(entry: &ConntrackEntry) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    put_full_tuple(&mut body, top::ORIGINAL, entry.protocol, &entry.original);
    if let Some(id) = entry.id {
        body.put_u32_be(top::ID, id);
    }
    if entry.zone != 0 {
        body.put_u16_be(top::ZONE, entry.zone);
    }
    request(DELETE, entry.original.destination.address, body)
}

/// Builds a request for the TCP entry that has this tuple in either direction.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_lookup_request(direction: &ConnectionTuple) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    put_full_tuple(&mut body, top::ORIGINAL, TransportProtocol::Tcp, direction);
    request(GET, direction.destination.address, body)
}

/// Builds a request to delete the TCP entry that has this tuple.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_untrack_request(original: &ConnectionTuple) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    put_full_tuple(&mut body, top::ORIGINAL, TransportProtocol::Tcp, original);
    request(DELETE, original.destination.address, body)
}

/// Builds a request to create an entry for an established TCP connection without NAT.
///
/// # Errors
/// Returns the same errors as [`build_dump_request`].
pub fn build_create_request(
    original: &ConnectionTuple,
    timeout_seconds: u32,
) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    put_full_tuple(&mut body, top::ORIGINAL, TransportProtocol::Tcp, original);
    put_full_tuple(
        &mut body,
        top::REPLY,
        TransportProtocol::Tcp,
        &original.reversed(),
    );
    body.put_u32_be(top::STATUS, SEEN_REPLY | ASSURED | CONFIRMED)
        .put_u32_be(top::TIMEOUT, timeout_seconds);
    body.nest(top::PROTOCOL_STATE, |state| {
        state.nest(tcp::TCP, |attributes| {
            attributes
                .put_u8(tcp::STATE, tcp::ESTABLISHED)
                .put(tcp::FLAGS_ORIGINAL, &[tcp::LIBERAL, tcp::LIBERAL])
                .put(tcp::FLAGS_REPLY, &[tcp::LIBERAL, tcp::LIBERAL]);
        });
    });
    let mut request = request(NEW, original.destination.address, body)?;
    request.flags |= CREATE | NETLINK_FLAG_EXCLUSIVE;
    Ok(request)
}

/// Decodes an entry of a dump. Returns `None` for protocols other than TCP and UDP.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`].
pub fn decode_entry(payload: &[u8]) -> Result<Option<ConntrackEntry>, NetlinkError> {
    let list = payload.get(HEADER_LENGTH..).ok_or(MALFORMED)?;
    let number = |kind| match find_attribute(list, kind)? {
        None => Ok(0),
        Some(attribute) => attribute.u32_be(),
    };
    let original = read_tuple(&require_attribute(list, top::ORIGINAL)?)?;
    let reply = read_tuple(&require_attribute(list, top::REPLY)?)?;
    let (Some((protocol, original)), Some((_, reply))) = (original, reply) else {
        return Ok(None);
    };
    Ok(Some(ConntrackEntry {
        protocol,
        original,
        reply,
        status: number(top::STATUS)?,
        is_over: is_over(list)?,
        timeout_seconds: number(top::TIMEOUT)?,
        id: find_attribute(list, top::ID)?
            .map(|id| id.u32_be())
            .transpose()?,
        zone: read_zone(list)?,
    }))
}

/// A zone that applies only to the original direction is an attribute of that tuple.
fn read_zone(list: &[u8]) -> Result<u16, NetlinkError> {
    /// `CTA_TUPLE_ZONE`
    const TUPLE_ZONE: u16 = 3;
    let original = require_attribute(list, top::ORIGINAL)?;
    find_attribute(list, top::ZONE)?
        .or(find_attribute(original.payload, TUPLE_ZONE)?)
        .map_or(Ok(0), |zone| zone.u16_be())
}

fn is_over(list: &[u8]) -> Result<bool, NetlinkError> {
    let Some(protocol) = find_attribute(list, top::PROTOCOL_STATE)? else {
        return Ok(false);
    };
    let Some(state) = find_attribute(protocol.payload, tcp::TCP)? else {
        return Ok(false);
    };
    let number = find_attribute(state.payload, tcp::STATE)?;
    let number = number.map(|attribute| attribute.u8()).transpose()?;
    Ok(number.is_some_and(|number| tcp::CLOSED_STATES.contains(&number)))
}

fn request(
    kind: u16,
    address_for_family: IpAddr,
    body: AttributeListBuilder,
) -> Result<NetlinkRequest, NetlinkError> {
    let family = if address_for_family.is_ipv4() {
        FAMILY_V4
    } else {
        FAMILY_V6
    };
    NetlinkRequest::new(kind, 0, &[family, 0, 0, 0], body)
}
