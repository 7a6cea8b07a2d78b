//! Defines watch events and converts rtnetlink notifications to them. It performs no I/O.
//!
//! **Source:** `include/uapi/linux/rtnetlink.h`

use netlink_packet_route::link::{LinkAttribute, LinkEvent, LinkMessage};
use netlink_packet_route::route::RouteFlags;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::netlink::{NetlinkError, NetlinkMessage};
use crate::route::codec::decode;
use crate::route::{Address, Link, Neighbour, PolicyRoutingRule, Route};

/// `RTM_NEWNETCONF` and `RTM_DELNETCONF`. The subscriber rereads the settings that it needs.
const NETCONF_MESSAGES: [u16; 2] = [80, 81];
/// `RTM_NEWQDISC` to `RTM_GETACTION`.
const TRAFFIC_CONTROL_MESSAGES: std::ops::RangeInclusive<u16> = 36..=50;

/// The kind of object that changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KernelChangeKind {
    /// A link changed. The event's `subject` is the interface name.
    Link,
    /// A per-interface IP setting such as `forwarding` changed. The event's `subject` is empty.
    Netconf,
    /// An IP address changed. The event's `subject` is `address/length`.
    Address,
    /// A route changed. The event's `subject` is its destination, e.g. `11.0.0.0/8`.
    Route,
    /// A routing rule changed. The event's `subject` is its priority and table, e.g. `9999 42`.
    Rule,
    /// A neighbour or FDB entry changed. The event's `subject` is its interface index, IP address
    /// and MAC, e.g. `7 44.128.0.2 70:b3:d5:0f:ff:02`, with `-` for a missing field.
    Neighbour,
    /// An nf_tables table changed. The event's `subject` is its family and name, e.g. `ip filter`.
    /// The family `inet` is omitted.
    Nftables,
    /// The chains or rules of an nf_tables table changed, but its sets did not. The subscriber
    /// therefore need not reread the sets.
    Chains,
    /// Events were lost. The event's `subject` names a kind of object, e.g. `route`, and the
    /// subscriber must reread all objects of that kind.
    Overflow,
}

impl KernelChangeKind {
    /// Returns the name used in JavaScript, e.g. `route`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::Netconf => "netconf",
            Self::Address => "address",
            Self::Route => "route",
            Self::Rule => "rule",
            Self::Neighbour => "neighbour",
            Self::Nftables => "nftables",
            Self::Chains => "chains",
            Self::Overflow => "overflow",
        }
    }
}

/// A change that was made by another process or by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelChangeEvent {
    /// The kind of object that changed.
    pub kind: KernelChangeKind,
    /// Identifies the object, in the format described in [`KernelChangeKind`].
    pub subject: String,
    /// True if the object was deleted.
    pub is_removal: bool,
}

impl KernelChangeEvent {
    /// Creates an overflow event, which reports that changes to this kind of object were lost.
    #[must_use]
    pub fn overflow(kind: KernelChangeKind) -> Self {
        Self {
            kind: KernelChangeKind::Overflow,
            subject: kind.name().to_owned(),
            is_removal: false,
        }
    }
}

/// Converts an rtnetlink notification to an event. Returns `None` for irrelevant notifications.
///
/// # Errors
/// If the notification cannot be decoded. The caller must then assume an unknown change.
pub fn decode_rtnetlink_event(
    message: &NetlinkMessage,
) -> Result<Option<KernelChangeEvent>, NetlinkError> {
    use RouteNetlinkMessage as Rtnetlink;
    let undecoded_kind = match message.kind {
        kind if NETCONF_MESSAGES.contains(&kind) => Some(KernelChangeKind::Netconf),
        kind if TRAFFIC_CONTROL_MESSAGES.contains(&kind) => Some(KernelChangeKind::Link),
        _ => None,
    };
    if let Some(kind) = undecoded_kind {
        return Ok(Some(KernelChangeEvent {
            kind,
            subject: String::new(),
            is_removal: false,
        }));
    }
    let (kind, subject, is_removal) = match decode("notification", message)? {
        // An AF_BRIDGE deletion means that a port left its bridge; the link itself still exists.
        Rtnetlink::DelLink(link) if link.header.interface_family == AddressFamily::Bridge => (
            KernelChangeKind::Link,
            Some(Link::decode(&link).name),
            false,
        ),
        Rtnetlink::NewLink(link) if is_bridge_feature_change(&link) => return Ok(None),
        Rtnetlink::NewLink(link) => (
            KernelChangeKind::Link,
            Some(Link::decode(&link).name),
            false,
        ),
        Rtnetlink::DelLink(link) => (KernelChangeKind::Link, Some(Link::decode(&link).name), true),
        Rtnetlink::NewAddress(address) => (
            KernelChangeKind::Address,
            address_subject(Address::decode(&address)),
            false,
        ),
        Rtnetlink::DelAddress(address) => (
            KernelChangeKind::Address,
            address_subject(Address::decode(&address)),
            true,
        ),
        Rtnetlink::NewRoute(route) | Rtnetlink::DelRoute(route)
            if route.header.flags.contains(RouteFlags::Cloned) =>
        {
            return Ok(None);
        }
        Rtnetlink::NewRoute(route) => (
            KernelChangeKind::Route,
            route_subject(Route::decode(&route)),
            false,
        ),
        Rtnetlink::DelRoute(route) => (
            KernelChangeKind::Route,
            route_subject(Route::decode(&route)),
            true,
        ),
        Rtnetlink::NewRule(rule) => (
            KernelChangeKind::Rule,
            rule_subject(PolicyRoutingRule::decode(&rule)),
            false,
        ),
        Rtnetlink::DelRule(rule) => (
            KernelChangeKind::Rule,
            rule_subject(PolicyRoutingRule::decode(&rule)),
            true,
        ),
        Rtnetlink::NewNeighbour(entry) => (
            KernelChangeKind::Neighbour,
            neighbour_subject(Neighbour::decode(&entry)),
            false,
        ),
        Rtnetlink::DelNeighbour(entry) => (
            KernelChangeKind::Neighbour,
            neighbour_subject(Neighbour::decode(&entry)),
            true,
        ),
        _ => return Ok(None),
    };
    Ok(subject.map(|subject| KernelChangeEvent {
        kind,
        subject,
        is_removal,
    }))
}

/// A bridge announces its offload features whenever a port joins or leaves, even if they are the same.
fn is_bridge_feature_change(link: &LinkMessage) -> bool {
    let features = LinkAttribute::Event(LinkEvent::Features);
    link.attributes.contains(&features) && Link::decode(link).kind.as_deref() == Some("bridge")
}

fn address_subject(address: Option<Address>) -> Option<String> {
    address.map(|address| format!("{}/{}", address.address, address.prefix_length))
}

fn route_subject(route: Option<Route>) -> Option<String> {
    route.map(|route| route.destination.to_string())
}

fn rule_subject(rule: Option<PolicyRoutingRule>) -> Option<String> {
    rule.map(|rule| format!("{} {}", rule.priority, rule.table))
}

fn neighbour_subject(entry: Option<Neighbour>) -> Option<String> {
    let text = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    entry.map(|entry| {
        let address = text(entry.address.map(|ip| ip.to_string()));
        let mac = text(entry.mac.map(|mac| mac.to_string()));
        format!("{} {address} {mac}", entry.link_index)
    })
}

/// Appends an event, or updates an earlier event for the same object so that the last change wins.
pub fn coalesce(events: &mut Vec<KernelChangeEvent>, event: KernelChangeEvent) {
    let same = |earlier: &&mut KernelChangeEvent| {
        earlier.kind == event.kind && earlier.subject == event.subject
    };
    match events.iter_mut().find(same) {
        Some(earlier) => earlier.is_removal = event.is_removal,
        None => events.push(event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nftables(subject: &str, is_removal: bool) -> KernelChangeEvent {
        KernelChangeEvent {
            kind: KernelChangeKind::Nftables,
            subject: subject.to_owned(),
            is_removal,
        }
    }

    #[test]
    fn merges_events_so_that_the_last_change_wins() {
        let mut events = Vec::new();
        for is_removal in [false, true, false] {
            coalesce(&mut events, nftables("ours", is_removal));
        }
        coalesce(&mut events, nftables("theirs", true));
        assert_eq!(events, [nftables("ours", false), nftables("theirs", true)]);
    }

    #[test]
    fn rejects_a_malformed_notification() {
        let broken = NetlinkMessage {
            kind: 24,
            flags: 0,
            sequence: 0,
            port: 0,
            payload: vec![1],
        };
        assert!(decode_rtnetlink_event(&broken).is_err());
    }
}
