//! Dumps the rtnetlink tables. Each dump is consistent, because an interrupted one is repeated.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol,
};
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::codec::{decode, encode, family_of};
use super::{Address, Link, Mac, Neighbour, PolicyRoutingRule, Route, RoutePath};
use crate::netlink::{NetlinkError, NetlinkSocket};

const IP_FAMILIES: [AddressFamily; 2] = [AddressFamily::Inet, AddressFamily::Inet6];

/// Lists all links.
///
/// # Errors
/// Returns [`NetlinkError`] if the dump fails or contains an object that cannot be decoded.
pub fn list_links(socket: &mut NetlinkSocket) -> Result<Vec<Link>, NetlinkError> {
    let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
    dump(socket, "link", &request, |message| match message {
        RouteNetlinkMessage::NewLink(link) => Some(Link::decode(&link)),
        _ => None,
    })
}

/// Returns the MAC address of the far end of a veth pair. Returns `None` if the link no longer
/// exists, or if its far end is not in another network namespace.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn read_veth_peer_mac(
    socket: &mut NetlinkSocket,
    index: u32,
) -> Result<Option<Mac>, NetlinkError> {
    let mut request = LinkMessage::default();
    request.header.index = index;
    let Some(RouteNetlinkMessage::NewLink(near)) =
        get(socket, "link", &RouteNetlinkMessage::GetLink(request))?
    else {
        return Ok(None);
    };
    let mut request = LinkMessage::default();
    for attribute in near.attributes {
        match attribute {
            LinkAttribute::Link(peer) => request.header.index = peer,
            LinkAttribute::LinkNetNsId(id) => request.attributes.push(LinkAttribute::IfNetnsId(id)),
            _ => {}
        }
    }
    if request.attributes.is_empty() {
        return Ok(None);
    }
    Ok(
        match get(socket, "link", &RouteNetlinkMessage::GetLink(request))? {
            Some(RouteNetlinkMessage::NewLink(far)) => Link::decode(&far).mac,
            _ => None,
        },
    )
}

/// Returns the indexes of the links that the IPv4 and IPv6 default routes use. It looks up
/// documentation addresses (RFC 5737, RFC 3849), because a dump of all routes is slow in a large
/// cluster.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn list_default_route_links(socket: &mut NetlinkSocket) -> Result<Vec<u32>, NetlinkError> {
    let ipv4 = RouteAddress::Inet(Ipv4Addr::new(192, 0, 2, 1));
    let ipv6 = RouteAddress::Inet6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    let mut links = Vec::new();
    for (family, bits, address) in [
        (AddressFamily::Inet, 32, ipv4),
        (AddressFamily::Inet6, 128, ipv6),
    ] {
        let mut request = RouteMessage::default();
        request.header.address_family = family;
        request.header.destination_prefix_length = bits;
        request
            .attributes
            .push(RouteAttribute::Destination(address));
        if let Some(RouteNetlinkMessage::NewRoute(route)) =
            get(socket, "route", &RouteNetlinkMessage::GetRoute(request))?
        {
            links.extend(
                route
                    .attributes
                    .iter()
                    .find_map(|attribute| match attribute {
                        RouteAttribute::Oif(index) => Some(*index),
                        _ => None,
                    }),
            );
        }
    }
    Ok(links)
}

/// Looks up the routes from a local address to these destinations, and returns the distinct paths.
/// Unreachable destinations are skipped. The lookup returns the configured route (`fibmatch`), so
/// an MTU that the kernel has learned from ICMP has no effect.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn look_up_paths(
    socket: &mut NetlinkSocket,
    destinations: &[IpAddr],
    source: Option<IpAddr>,
) -> Result<Vec<RoutePath>, NetlinkError> {
    let mut paths = Vec::new();
    for destination in destinations {
        let bits = if destination.is_ipv4() { 32 } else { 128 };
        let mut request = RouteMessage::default();
        request.header.address_family = family_of(*destination);
        request.header.destination_prefix_length = bits;
        request.header.flags = RouteFlags::FibMatch;
        request
            .attributes
            .push(RouteAttribute::Destination((*destination).into()));
        if let Some(source) = source.filter(|source| source.is_ipv4() == destination.is_ipv4()) {
            request.header.source_prefix_length = bits;
            request
                .attributes
                .push(RouteAttribute::Source(source.into()));
        }
        if let Some(RouteNetlinkMessage::NewRoute(route)) =
            get(socket, "route", &RouteNetlinkMessage::GetRoute(request))?
        {
            let path = RoutePath::decode(&route);
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
    }
    Ok(paths)
}

/// Requests a single object. Returns `None` if the kernel refuses, which it does with various
/// errors for a link, namespace or route that does not exist.
fn get(
    socket: &mut NetlinkSocket,
    object: &'static str,
    request: &RouteNetlinkMessage,
) -> Result<Option<RouteNetlinkMessage>, NetlinkError> {
    match socket.request(&encode(request, 0)) {
        Ok(responses) => responses
            .first()
            .map(|response| decode(object, response))
            .transpose(),
        Err(NetlinkError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists all IPv4 and IPv6 addresses.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn list_addresses(socket: &mut NetlinkSocket) -> Result<Vec<Address>, NetlinkError> {
    for_each_family(&IP_FAMILIES, |family| {
        let mut request = AddressMessage::default();
        request.header.family = family;
        let request = RouteNetlinkMessage::GetAddress(request);
        dump(socket, "address", &request, |message| match message {
            RouteNetlinkMessage::NewAddress(address) if address.header.family == family => {
                Address::decode(&address)
            }
            _ => None,
        })
    })
}

/// Lists the IPv4 and IPv6 routes of all tables, optionally filtered by protocol (`RTPROT_…`).
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn list_routes(
    socket: &mut NetlinkSocket,
    protocol: Option<u8>,
) -> Result<Vec<Route>, NetlinkError> {
    let is_selected = |route: &Route| protocol.is_none_or(|protocol| route.protocol == protocol);
    for_each_family(&IP_FAMILIES, |family| {
        let mut request = RouteMessage::default();
        request.header.address_family = family;
        // Since Linux 4.20 the kernel filters a route dump by the protocol in the request header.
        request.header.protocol = RouteProtocol::from(protocol.unwrap_or_default());
        let request = RouteNetlinkMessage::GetRoute(request);
        dump(socket, "route", &request, |message| match message {
            RouteNetlinkMessage::NewRoute(route) if route.header.address_family == family => {
                Route::decode(&route).filter(is_selected)
            }
            _ => None,
        })
    })
}

/// Lists all IPv4 and IPv6 policy routing rules.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn list_rules(socket: &mut NetlinkSocket) -> Result<Vec<PolicyRoutingRule>, NetlinkError> {
    for_each_family(&IP_FAMILIES, |family| {
        let mut request = RuleMessage::default();
        request.header.family = family;
        let request = RouteNetlinkMessage::GetRule(request);
        dump(socket, "rule", &request, |message| match message {
            RouteNetlinkMessage::NewRule(rule) if rule.header.family == family => {
                PolicyRoutingRule::decode(&rule)
            }
            _ => None,
        })
    })
}

/// Lists neighbour and FDB entries, optionally only those of these links.
///
/// # Errors
/// Returns the same errors as [`list_links`].
pub fn list_neighbours(
    socket: &mut NetlinkSocket,
    links: Option<&[u32]>,
) -> Result<Vec<Neighbour>, NetlinkError> {
    let is_selected =
        |entry: &NeighbourMessage| links.is_none_or(|all| all.contains(&entry.header.ifindex));
    let families = [
        AddressFamily::Inet,
        AddressFamily::Inet6,
        AddressFamily::Bridge,
    ];
    for_each_family(&families, |family| {
        let mut request = NeighbourMessage::default();
        request.header.family = family;
        let request = RouteNetlinkMessage::GetNeighbour(request);
        dump(socket, "neighbour", &request, |message| match message {
            RouteNetlinkMessage::NewNeighbour(entry)
                if entry.header.family == family && is_selected(&entry) =>
            {
                Neighbour::decode(&entry)
            }
            _ => None,
        })
    })
}

/// Runs one rtnetlink dump per address family and concatenates the results. The `read` callback
/// must discard objects of other families: if the kernel does not support the requested family, it
/// dumps all families instead. Only a dump of rules fails, as for IPv6 with `ipv6.disable=1`.
fn for_each_family<T>(
    families: &[AddressFamily],
    mut read: impl FnMut(AddressFamily) -> Result<Vec<T>, NetlinkError>,
) -> Result<Vec<T>, NetlinkError> {
    let mut all = Vec::new();
    for family in families {
        match read(*family) {
            Err(error) if error.errno().0 == libc::EAFNOSUPPORT => {}
            objects => all.append(&mut objects?),
        }
    }
    Ok(all)
}

pub(super) fn dump<T>(
    socket: &mut NetlinkSocket,
    object: &'static str,
    request: &RouteNetlinkMessage,
    select: impl Fn(RouteNetlinkMessage) -> Option<T>,
) -> Result<Vec<T>, NetlinkError> {
    let responses = socket.dump(&encode(request, 0))?;
    let decoded = responses
        .iter()
        .map(|response| decode(object, response).map(&select));
    decoded.filter_map(Result::transpose).collect()
}
