//! Routes: entries of the forwarding tables.
//!
//! **Source:** `include/uapi/linux/rtnetlink.h` (`struct rtmsg`, `enum rtattr_type_t`)

use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric,
    RouteProtocol, RouteScope, RouteType, RouteVia,
};
use serde::{Deserialize, Serialize};

use super::Prefix;
use super::codec::family_of;

/// A route in the kernel's FIB. The next hops of a multipath route are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    /// The destination prefix.
    pub destination: Prefix,
    /// Next hop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Index of the outgoing link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_index: Option<u32>,
    /// The preferred source address for locally generated packets (`src` in `ip route`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_source: Option<IpAddr>,
    /// Table, e.g. 254 for main, 255 for local.
    pub table: u32,
    /// The route's origin as `RTPROT_…`, e.g. 2 for the kernel or 4 for a static route.
    pub protocol: u8,
    /// The route's scope (`RT_SCOPE_…`): 0 for global, 253 for link, 254 for host.
    pub scope: u8,
    /// The route type (`RTN_…`), e.g. 1 for unicast, 2 for local, 6 for blackhole.
    #[serde(rename = "type")]
    pub kind: u8,
    /// Metric; the lowest wins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// Treats the gateway as directly reachable, even if it is outside the link's subnets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_onlink: bool,
}

impl Route {
    pub(crate) fn decode(message: &RouteMessage) -> Option<Self> {
        let header = &message.header;
        let is_v6 = match header.address_family {
            AddressFamily::Inet => false,
            AddressFamily::Inet6 => true,
            _ => return None,
        };
        let mut route = Self {
            destination: Prefix::everything(is_v6),
            gateway: None,
            link_index: None,
            preferred_source: None,
            table: header.table.into(),
            protocol: header.protocol.into(),
            scope: header.scope.into(),
            kind: header.kind.into(),
            priority: None,
            is_onlink: header.flags.contains(RouteFlags::Onlink),
        };
        for attribute in &message.attributes {
            route.read(attribute, header.destination_prefix_length);
        }
        Some(route)
    }

    fn read(&mut self, attribute: &RouteAttribute, prefix_length: u8) {
        match attribute {
            RouteAttribute::Destination(address) => {
                let prefix = to_ip(address).and_then(|ip| Prefix::new(ip, prefix_length));
                self.destination = prefix.unwrap_or(self.destination);
            }
            RouteAttribute::Gateway(address) => self.gateway = to_ip(address),
            RouteAttribute::Via(RouteVia::Inet(ip)) => self.gateway = Some((*ip).into()),
            RouteAttribute::Via(RouteVia::Inet6(ip)) => self.gateway = Some((*ip).into()),
            RouteAttribute::PrefSource(address) => self.preferred_source = to_ip(address),
            RouteAttribute::Oif(index) => self.link_index = Some(*index),
            RouteAttribute::Table(table) => self.table = *table,
            RouteAttribute::Priority(priority) => self.priority = Some(*priority),
            _ => {}
        }
    }

    pub(super) fn message(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        let header = &mut message.header;
        header.address_family = family_of(self.destination.address);
        header.destination_prefix_length = self.destination.length;
        header.table = u8::try_from(self.table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        header.protocol = RouteProtocol::from(self.protocol);
        header.scope = RouteScope::from(self.scope);
        header.kind = RouteType::from(self.kind);
        header.flags.set(RouteFlags::Onlink, self.is_onlink);
        let attributes = &mut message.attributes;
        attributes.push(RouteAttribute::Table(self.table));
        if self.destination.length > 0 {
            attributes.push(RouteAttribute::Destination(self.destination.address.into()));
        }
        attributes.extend(self.gateway.map(|ip| self.next_hop(ip)));
        attributes.extend(self.link_index.map(RouteAttribute::Oif));
        attributes.extend(
            self.preferred_source
                .map(|ip| RouteAttribute::PrefSource(ip.into())),
        );
        attributes.extend(self.priority.map(RouteAttribute::Priority));
        message
    }

    fn next_hop(&self, gateway: IpAddr) -> RouteAttribute {
        match gateway {
            IpAddr::V6(ip) if self.destination.address.is_ipv4() => {
                RouteAttribute::Via(RouteVia::Inet6(ip))
            }
            _ => RouteAttribute::Gateway(gateway.into()),
        }
    }
}

/// The properties of a route that limit the size of its packets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RoutePath {
    /// The outgoing links. A multipath route has several.
    pub link_indexes: Vec<u32>,
    /// The route's own MTU (`mtu` in `ip route`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
}

impl RoutePath {
    pub(super) fn decode(message: &RouteMessage) -> Self {
        let mut path = Self::default();
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Oif(index) => path.link_indexes.push(*index),
                RouteAttribute::MultiPath(hops) => path
                    .link_indexes
                    .extend(hops.iter().map(|hop| hop.interface_index)),
                RouteAttribute::Metrics(metrics) => {
                    path.mtu = metrics.iter().find_map(|metric| match metric {
                        RouteMetric::Mtu(mtu) => Some(*mtu),
                        _ => None,
                    });
                }
                _ => {}
            }
        }
        path
    }
}

fn to_ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}
