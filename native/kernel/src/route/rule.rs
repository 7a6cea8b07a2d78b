//! Policy routing rules, which select the routing table for a packet.
//!
//! **Source:** `include/uapi/linux/fib_rules.h`

use std::net::IpAddr;

use netlink_packet_route::route::{RouteHeader, RouteProtocol};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use netlink_packet_route::{AddressFamily, IpProtocol};
use serde::{Deserialize, Serialize};

use super::Prefix;

/// A policy routing rule with a table lookup as its action.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyRoutingRule {
    /// The IP version, 4 or 6.
    pub family: u8,
    /// Rules are evaluated in ascending order of priority.
    pub priority: u32,
    /// The table to look up.
    pub table: u32,
    /// Matches packets from this prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Prefix>,
    /// Matches packets to this prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<Prefix>,
    /// Matches packets with this firewall mark.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<u32>,
    /// The bits of the firewall mark that are compared. Absent if all are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark_mask: Option<u32>,
    /// Matches packets that arrive on the link with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input_link: Option<String>,
    /// Matches UDP packets to this port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub udp_port: Option<u16>,
    /// The rule's origin as `RTPROT_…`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<u8>,
}

impl PolicyRoutingRule {
    pub(crate) fn decode(message: &RuleMessage) -> Option<Self> {
        let header = &message.header;
        let family = match header.family {
            AddressFamily::Inet => 4,
            AddressFamily::Inet6 => 6,
            _ => return None,
        };
        let mut rule = Self {
            family,
            priority: 0,
            table: header.table.into(),
            source: None,
            destination: None,
            mark: None,
            mark_mask: None,
            input_link: None,
            udp_port: None,
            protocol: None,
        };
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Priority(priority) => rule.priority = *priority,
                RuleAttribute::Table(table) => rule.table = *table,
                RuleAttribute::Source(ip) => rule.source = Prefix::new(*ip, header.src_len),
                RuleAttribute::Destination(ip) => {
                    rule.destination = Prefix::new(*ip, header.dst_len);
                }
                RuleAttribute::FwMark(mark) => rule.mark = Some(*mark),
                RuleAttribute::FwMask(mask) if *mask != u32::MAX => rule.mark_mask = Some(*mask),
                RuleAttribute::Iifname(name) => rule.input_link = Some(name.clone()),
                RuleAttribute::DestinationPortRange(ports) => rule.udp_port = Some(ports.start),
                RuleAttribute::Protocol(protocol) => rule.protocol = Some((*protocol).into()),
                _ => {}
            }
        }
        Some(rule)
    }

    pub(super) fn message(&self) -> RuleMessage {
        let mut message = RuleMessage::default();
        let header = &mut message.header;
        header.family = match self.family {
            6 => AddressFamily::Inet6,
            _ => AddressFamily::Inet,
        };
        header.table = u8::try_from(self.table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        header.action = RuleAction::ToTable;
        header.src_len = self.source.map_or(0, |prefix| prefix.length);
        header.dst_len = self.destination.map_or(0, |prefix| prefix.length);
        let attributes = &mut message.attributes;
        attributes.push(RuleAttribute::Table(self.table));
        attributes.push(RuleAttribute::Priority(self.priority));
        attributes.extend(prefix_address(self.source).map(RuleAttribute::Source));
        attributes.extend(prefix_address(self.destination).map(RuleAttribute::Destination));
        attributes.extend(self.mark.map(RuleAttribute::FwMark));
        attributes.extend(self.mark_mask.map(RuleAttribute::FwMask));
        attributes.extend(self.input_link.clone().map(RuleAttribute::Iifname));
        if let Some(port) = self.udp_port {
            let (start, end) = (port, port);
            attributes.push(RuleAttribute::IpProtocol(IpProtocol::Udp));
            attributes.push(RuleAttribute::DestinationPortRange(RulePortRange {
                start,
                end,
            }));
        }
        attributes.extend(
            self.protocol
                .map(|value| RuleAttribute::Protocol(RouteProtocol::from(value))),
        );
        message
    }
}

/// Returns the prefix's address, or `None` for a `/0` prefix, whose address the kernel rejects.
fn prefix_address(prefix: Option<Prefix>) -> Option<IpAddr> {
    prefix
        .filter(|prefix| prefix.length > 0)
        .map(|prefix| prefix.address)
}
