//! Applies changes to routes, addresses, links, rules and neighbours.

use netlink_packet_route::RouteNetlinkMessage;
use serde::Deserialize;

use super::codec::encode;
use super::{Address, LinkChange, Neighbour, NewLink, PolicyRoutingRule, Route, link};
use crate::netlink::message::{CREATE, NETLINK_FLAG_EXCLUSIVE, NETLINK_FLAG_REPLACE};
use crate::netlink::{NetlinkError, NetlinkRequest, NetlinkSocket};

/// One rtnetlink change.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
#[allow(missing_docs, reason = "the variant's documentation covers its fields")]
pub enum RtnetlinkOperation {
    /// Adds a route. Fails with `EEXIST` if it exists.
    AddRoute { route: Route },
    /// Adds the route, or replaces the one with the same destination, table and metric.
    ReplaceRoute { route: Route },
    /// Deletes a route. Fails with `ESRCH` if it is missing.
    DeleteRoute { route: Route },
    /// Adds an address to a link. Fails with `EEXIST` if the link already has it.
    AddAddress { address: Address },
    /// Removes an address from a link. Fails with `EADDRNOTAVAIL` if the link does not have it.
    DeleteAddress { address: Address },
    /// Creates a link. Fails with `EEXIST` if its name is in use.
    AddLink(NewLink),
    /// Changes a link's settings. Fails with `ENODEV` if the link is missing.
    SetLink(LinkChange),
    /// Deletes a link. Fails with `ENODEV` if it is missing.
    DeleteLink { index: u32 },
    /// Adds a policy routing rule. Fails with `EEXIST` if it exists.
    AddRule { rule: PolicyRoutingRule },
    /// Deletes a policy routing rule. Fails with `ENOENT` if it is missing.
    DeleteRule { rule: PolicyRoutingRule },
    /// Adds a neighbour or FDB entry. It replaces a neighbour entry with the same IP address, or an
    /// FDB entry with the same MAC address.
    ReplaceNeighbour { neighbour: Neighbour },
    /// Deletes a neighbour or FDB entry. Fails with `ENOENT` if it is missing.
    DeleteNeighbour { neighbour: Neighbour },
}

const ADD: u16 = CREATE | NETLINK_FLAG_EXCLUSIVE;
const PUT: u16 = CREATE | NETLINK_FLAG_REPLACE;

/// Applies operations in order and returns one result each. A failure does not stop later ones.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::request_all`].
pub fn apply_rtnetlink_operations(
    socket: &mut NetlinkSocket,
    operations: &[RtnetlinkOperation],
) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
    socket.request_all(operations.iter().map(|operation| Ok(operation.request())))
}

impl RtnetlinkOperation {
    fn request(&self) -> NetlinkRequest {
        use RouteNetlinkMessage as Message;
        let (message, flags) = match self {
            Self::AddRoute { route } => (Message::NewRoute(route.message()), ADD),
            Self::ReplaceRoute { route } => (Message::NewRoute(route.message()), PUT),
            Self::DeleteRoute { route } => (Message::DelRoute(route.message()), 0),
            Self::AddAddress { address } => (Message::NewAddress(address.add_message()), ADD),
            Self::DeleteAddress { address } => (Message::DelAddress(address.message()), 0),
            Self::AddLink(link) => (Message::NewLink(link.message()), ADD),
            // Only RTM_NEWLINK changes the options of a link type.
            Self::SetLink(change)
                if change.group_forward_mask.is_some()
                    || change.is_hairpin.is_some()
                    || change.vxlan.is_some() =>
            {
                (Message::NewLink(change.message()), 0)
            }
            Self::SetLink(change) => (Message::SetLink(change.message()), 0),
            Self::DeleteLink { index } => (Message::DelLink(link::index_message(*index)), 0),
            Self::AddRule { rule } => (Message::NewRule(rule.message()), ADD),
            Self::DeleteRule { rule } => (Message::DelRule(rule.message()), 0),
            Self::ReplaceNeighbour { neighbour } => {
                (Message::NewNeighbour(neighbour.message()), PUT)
            }
            Self::DeleteNeighbour { neighbour } => (Message::DelNeighbour(neighbour.message()), 0),
        };
        encode(&message, flags)
    }
}
