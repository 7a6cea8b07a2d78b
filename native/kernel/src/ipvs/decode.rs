//! Decodes IPVS netlink messages into services, destinations and settings.

use std::net::IpAddr;

use super::codes::{INFO_ATTR_VERSION, IPV4, IPV6_ADDRESS_FAMILY, destination, flag, service, top};
use super::service::{
    DestinationStatistics, ForwardingMethod, IpvsDestination, ObservedDestination, VirtualService,
    VirtualServiceKey,
};
use crate::connection::TransportProtocol;
use crate::netlink::generic::HEADER_LENGTH;
use crate::netlink::{Attribute, NetlinkError, find_attribute, require_attribute};

const MALFORMED: NetlinkError = NetlinkError::Malformed {
    what: "IPVS message",
};

/// Decodes a service. Returns `None` for fwmark services and protocols other than TCP and UDP.
pub(super) fn service(payload: &[u8]) -> Result<Option<VirtualService>, NetlinkError> {
    let list = require_attribute(body(payload)?, top::SERVICE)?.payload;
    let Some(key) = key(list)? else {
        return Ok(None);
    };
    let flags = require_attribute(list, service::FLAGS)?.u32()?;
    let netmask = require_attribute(list, service::NETMASK)?;
    let persistence_prefix = match key.address {
        IpAddr::V4(_) => netmask.u32_be()?.leading_ones(),
        IpAddr::V6(_) => netmask.u32()?,
    };
    Ok(Some(VirtualService {
        key,
        scheduler: require_attribute(list, service::SCHEDULER)?
            .text()?
            .to_owned(),
        is_persistent: flags & flag::PERSISTENT != 0,
        is_one_packet: flags & flag::ONE_PACKET != 0,
        scheduler_flags: (flags >> flag::SCHEDULER_SHIFT & 7) as u8,
        persistence_seconds: require_attribute(list, service::TIMEOUT)?.u32()?,
        persistence_prefix: persistence_prefix.try_into().unwrap_or(u8::MAX),
    }))
}

fn key(list: &[u8]) -> Result<Option<VirtualServiceKey>, NetlinkError> {
    if find_attribute(list, service::MARK)?.is_some() {
        return Ok(None);
    }
    let number = require_attribute(list, service::PROTOCOL)?.u16()?;
    let Some(protocol) = u8::try_from(number)
        .ok()
        .and_then(TransportProtocol::from_number)
    else {
        return Ok(None);
    };
    let family = require_attribute(list, service::FAMILY)?.u16()?;
    Ok(Some(VirtualServiceKey {
        protocol,
        address: address(&require_attribute(list, service::ADDRESS)?, family)?,
        port: require_attribute(list, service::PORT)?.u16_be()?,
    }))
}

/// Decodes a destination. Kernels before 3.18 omit its family, which then equals the service's.
pub(super) fn destination(
    payload: &[u8],
    of: &VirtualServiceKey,
) -> Result<ObservedDestination, NetlinkError> {
    let list = require_attribute(body(payload)?, top::DESTINATION)?.payload;
    let number = |kind| require_attribute(list, kind)?.u32();
    let family = match find_attribute(list, destination::FAMILY)? {
        None => family_of(of.address),
        Some(attribute) => attribute.u16()?,
    };
    Ok(ObservedDestination {
        destination: IpvsDestination {
            address: address(&require_attribute(list, destination::ADDRESS)?, family)?,
            port: require_attribute(list, destination::PORT)?.u16_be()?,
            forwarding: forwarding(number(destination::FORWARDING)?),
            weight: number(destination::WEIGHT)?,
            upper_threshold: number(destination::UPPER_THRESHOLD)?,
            lower_threshold: number(destination::LOWER_THRESHOLD)?,
        },
        active_connections: number(destination::ACTIVE_CONNECTIONS)?,
        inactive_connections: number(destination::INACTIVE_CONNECTIONS)?,
        persistent_connections: number(destination::PERSISTENT_CONNECTIONS)?,
        statistics: statistics(list)?,
    })
}

/// Decodes the TCP idle timeout in seconds. Returns 0 if IPVS was built without TCP.
pub(super) fn tcp_timeout(payload: &[u8]) -> Result<u32, NetlinkError> {
    find_attribute(body(payload)?, top::TIMEOUT_TCP)?.map_or(Ok(0), |seconds| seconds.u32())
}

/// Decodes the IPVS version, e.g. `1.2.1`.
pub(super) fn version(payload: &[u8]) -> Result<String, NetlinkError> {
    let number = require_attribute(body(payload)?, INFO_ATTR_VERSION)?.u32()?;
    let [_, major, minor, patch] = number.to_be_bytes();
    Ok(format!("{major}.{minor}.{patch}"))
}

fn body(payload: &[u8]) -> Result<&[u8], NetlinkError> {
    payload.get(HEADER_LENGTH..).ok_or(MALFORMED)
}

/// Returns the address family of an IP address: `AF_INET` or `AF_INET6`.
pub(super) const fn family_of(address: IpAddr) -> u16 {
    match address {
        IpAddr::V4(_) => IPV4,
        IpAddr::V6(_) => IPV6_ADDRESS_FAMILY,
    }
}

fn address(attribute: &Attribute<'_>, family: u16) -> Result<IpAddr, NetlinkError> {
    let address = match family {
        IPV4 => attribute.payload.first_chunk::<4>().map(|it| (*it).into()),
        IPV6_ADDRESS_FAMILY => attribute.payload.first_chunk::<16>().map(|it| (*it).into()),
        _ => None,
    };
    address.ok_or(MALFORMED)
}

const fn forwarding(code: u32) -> ForwardingMethod {
    match code {
        0 => ForwardingMethod::Masquerade,
        1 => ForwardingMethod::Local,
        2 => ForwardingMethod::Tunnel,
        3 => ForwardingMethod::Direct,
        4 => ForwardingMethod::Bypass,
        _ => ForwardingMethod::Unknown,
    }
}

/// Decodes a destination's traffic counters. It uses the 64-bit counters if present, and otherwise
/// the older, partly 32-bit ones of kernels before 4.1.
fn statistics(list: &[u8]) -> Result<DestinationStatistics, NetlinkError> {
    let numbers = match find_attribute(list, destination::STATISTICS_64)? {
        None => find_attribute(list, destination::STATISTICS)?,
        wide => wide,
    };
    let number = |kind| match find_attribute(numbers.map_or(&[], |list| list.payload), kind)? {
        None => Ok(0),
        Some(attribute) if attribute.payload.len() < 8 => attribute.u32().map(u64::from),
        Some(attribute) => attribute.u64(),
    };
    // The counters are numbered as in the kernel's `IPVS_STATS_ATTR_…` attributes.
    Ok(DestinationStatistics {
        connections: number(1)?,
        incoming_packets: number(2)?,
        outgoing_packets: number(3)?,
        incoming_bytes: number(4)?,
        outgoing_bytes: number(5)?,
    })
}
