//! Encodes IPVS operations as generic netlink requests.

use std::net::IpAddr;

use super::codes::{VERSION, command, destination, flag, service, top};
use super::decode::family_of;
use super::service::{IpvsDestination, IpvsOperation, VirtualService, VirtualServiceKey};
use crate::connection::Endpoint;
use crate::netlink::generic;
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkRequest};

/// Builds the request for an operation. `family` is the generic netlink id of IPVS.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] for a scheduler's name of more than 65535 bytes.
pub(super) fn operation(
    family: u16,
    operation: &IpvsOperation,
) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    let command = match operation {
        IpvsOperation::NewService { service } => {
            put_service(&mut body, service);
            command::NEW_SERVICE
        }
        IpvsOperation::SetService { service } => {
            put_service(&mut body, service);
            command::SET_SERVICE
        }
        IpvsOperation::DeleteService { key } => {
            put_service_key(&mut body, key);
            command::DELETE_SERVICE
        }
        IpvsOperation::NewDestination { key, destination } => {
            put_service_key(&mut body, key);
            put_destination(&mut body, destination);
            command::NEW_DESTINATION
        }
        IpvsOperation::SetDestination { key, destination } => {
            put_service_key(&mut body, key);
            put_destination(&mut body, destination);
            command::SET_DESTINATION
        }
        IpvsOperation::DeleteDestination { key, endpoint } => {
            put_service_key(&mut body, key);
            body.nest(top::DESTINATION, |nested| put_endpoint(nested, *endpoint));
            command::DELETE_DESTINATION
        }
    };
    request(family, command, body)
}

/// Builds a request with this IPVS command and attributes.
pub(super) fn request(
    family: u16,
    command: u8,
    body: AttributeListBuilder,
) -> Result<NetlinkRequest, NetlinkError> {
    generic::build_genl_request(family, (command, VERSION), body)
}

pub(super) fn put_service(body: &mut AttributeListBuilder, value: &VirtualService) {
    let mut flags = u32::from(value.scheduler_flags) << flag::SCHEDULER_SHIFT;
    flags |= if value.is_persistent {
        flag::PERSISTENT
    } else {
        0
    };
    flags |= if value.is_one_packet {
        flag::ONE_PACKET
    } else {
        0
    };
    let prefix = value.persistence_prefix.into();
    body.nest(top::SERVICE, |nested| {
        put_key(nested, &value.key);
        // `struct ip_vs_flags` holds the flags, then a mask of the flags to change.
        let flags = [flags.to_ne_bytes(), [0xff; 4]].concat();
        nested
            .put_text(service::SCHEDULER, &value.scheduler)
            .put(service::FLAGS, &flags)
            .put_u32(service::TIMEOUT, value.persistence_seconds);
        match value.key.address {
            IpAddr::V4(_) => nested.put_u32_be(service::NETMASK, mask(prefix)),
            IpAddr::V6(_) => nested.put_u32(service::NETMASK, prefix),
        };
    });
}

/// Adds only the attributes that identify a service.
pub(super) fn put_service_key(body: &mut AttributeListBuilder, key: &VirtualServiceKey) {
    body.nest(top::SERVICE, |nested| put_key(nested, key));
}

fn put_key(nested: &mut AttributeListBuilder, key: &VirtualServiceKey) {
    nested
        .put_u16(service::FAMILY, family_of(key.address))
        .put_u16(service::PROTOCOL, key.protocol.number().into())
        .put(service::ADDRESS, &address_bytes(key.address))
        .put_u16_be(service::PORT, key.port);
}

pub(super) fn put_destination(body: &mut AttributeListBuilder, value: &IpvsDestination) {
    body.nest(top::DESTINATION, |nested| {
        put_endpoint(nested, value.endpoint());
        nested
            .put_u32(destination::FORWARDING, value.forwarding as u32)
            .put_u32(destination::WEIGHT, value.weight)
            .put_u32(destination::UPPER_THRESHOLD, value.upper_threshold)
            .put_u32(destination::LOWER_THRESHOLD, value.lower_threshold);
    });
}

fn put_endpoint(nested: &mut AttributeListBuilder, Endpoint { address, port }: Endpoint) {
    nested
        .put_u16(destination::FAMILY, family_of(address))
        .put(destination::ADDRESS, &address_bytes(address))
        .put_u16_be(destination::PORT, port);
}

/// Encodes an IP address as the kernel's 16-byte `union nf_inet_addr`.
fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V6(address) => address.octets(),
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            [a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
        }
    }
}

fn mask(prefix: u32) -> u32 {
    u32::MAX.checked_shl(32 - prefix.min(32)).unwrap_or(0)
}
