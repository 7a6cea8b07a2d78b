//! Dumps the rtnetlink tables. Each dump is consistent, because an interrupted one is repeated.

use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::{RouteMessage, RouteProtocol};
use netlink_packet_route::rule::RuleMessage;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::codec::{decode, encode};
use super::{Address, Link, Neighbour, PolicyRoutingRule, Route};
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
/// dumps all families instead.
fn for_each_family<T>(
    families: &[AddressFamily],
    mut read: impl FnMut(AddressFamily) -> Result<Vec<T>, NetlinkError>,
) -> Result<Vec<T>, NetlinkError> {
    let mut all = Vec::new();
    for family in families {
        all.append(&mut read(*family)?);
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
