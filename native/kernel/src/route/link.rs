//! Network devices and their rtnetlink messages.
//!
//! **Source:** `include/uapi/linux/if_link.h`

use std::net::IpAddr;

use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind, InfoVxlan,
    LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use serde::{Deserialize, Serialize};

use super::Mac;

/// A link as read from the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Link {
    /// The interface index within the namespace.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The link type, e.g. `veth`, `bridge` or `vxlan`. `None` for physical and loopback devices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// True if the link is administratively up.
    pub is_up: bool,
    /// True for the loopback device.
    pub is_loopback: bool,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The MAC address, or `None` for a link without an Ethernet address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<Mac>,
    /// The index of the bridge that this link is a port of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_index: Option<u32>,
    /// The free-text `ifalias`, e.g. `navstar`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// The VXLAN parameters, if the link is a VXLAN device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vxlan: Option<Vxlan>,
    /// A bridge's `group_fwd_mask`, if it is not 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_forward_mask: Option<u16>,
    /// Whether the link is a bridge port in hairpin mode.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_hairpin: bool,
}

/// The parameters of a VXLAN device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Vxlan {
    /// The VXLAN network identifier.
    pub vni: u32,
    /// UDP destination port.
    pub port: u16,
    /// Tunnel source address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local: Option<IpAddr>,
    /// Whether the device learns FDB entries from received packets.
    pub is_learning: bool,
}

/// The parameters for creating a link.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewLink {
    /// The interface name, at most 15 bytes.
    pub name: String,
    /// The link type, e.g. `bridge` or `vxlan`.
    pub link_kind: String,
    /// The MTU in bytes; `None` selects the kernel's default.
    pub mtu: Option<u32>,
    /// The MAC address; `None` lets the kernel pick a random one.
    pub mac: Option<Mac>,
    /// The parameters for kind `vxlan`.
    pub vxlan: Option<Vxlan>,
}

/// A change to an existing link. Attributes that are `None` stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkChange {
    /// The index of the link to change.
    pub index: u32,
    /// The new administrative state.
    pub is_up: Option<bool>,
    /// The new MTU in bytes.
    pub mtu: Option<u32>,
    /// The new MAC address.
    pub mac: Option<Mac>,
    /// The new `ifalias`, e.g. `navstar`.
    pub alias: Option<String>,
    /// The new `group_fwd_mask` of a bridge.
    pub group_forward_mask: Option<u16>,
    /// The new hairpin mode of a bridge port.
    pub is_hairpin: Option<bool>,
    /// The new source address and learning mode of a VXLAN device. Its VNI and port cannot change.
    pub vxlan: Option<Vxlan>,
}

impl Link {
    pub(crate) fn decode(message: &LinkMessage) -> Self {
        let flags = message.header.flags;
        let mut link = Self {
            index: message.header.index,
            is_up: flags.contains(LinkFlags::Up),
            is_loopback: flags.contains(LinkFlags::Loopback),
            ..Self::default()
        };
        for attribute in &message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name.clone_from(name),
                LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
                LinkAttribute::Address(bytes) => link.mac = Mac::from_slice(bytes),
                LinkAttribute::Controller(index) => link.master_index = Some(*index),
                LinkAttribute::IfAlias(text) => link.alias = Some(text.clone()),
                LinkAttribute::LinkInfo(infos) => link.read_kind(infos),
                _ => {}
            }
        }
        link
    }

    fn read_kind(&mut self, infos: &[LinkInfo]) {
        for info in infos {
            match info {
                LinkInfo::Kind(kind) => self.kind = Some(kind.to_string()),
                LinkInfo::Data(InfoData::Vxlan(options)) => {
                    self.vxlan = Some(Vxlan::from_options(options));
                }
                LinkInfo::Data(InfoData::Bridge(options)) => {
                    self.group_forward_mask = options.iter().find_map(|option| match option {
                        InfoBridge::GroupFwdMask(mask) if *mask != 0 => Some(*mask),
                        _ => None,
                    });
                }
                LinkInfo::PortData(InfoPortData::BridgePort(options)) => {
                    self.is_hairpin = options.contains(&InfoBridgePort::HairpinMode(true));
                }
                _ => {}
            }
        }
    }
}

impl Vxlan {
    fn from_options(options: &[InfoVxlan]) -> Self {
        let mut vxlan = Self::default();
        for option in options {
            match option {
                InfoVxlan::Id(vni) => vxlan.vni = *vni,
                InfoVxlan::Port(port) => vxlan.port = *port,
                InfoVxlan::Local(ip) => vxlan.local = Some((*ip).into()),
                InfoVxlan::Local6(ip) => vxlan.local = Some((*ip).into()),
                InfoVxlan::Learning(is_learning) => vxlan.is_learning = *is_learning,
                _ => {}
            }
        }
        vxlan
    }

    fn options(&self) -> Vec<InfoVxlan> {
        let mut options = vec![
            InfoVxlan::Id(self.vni),
            InfoVxlan::Port(self.port),
            InfoVxlan::Learning(self.is_learning),
        ];
        options.extend(self.local.map(|ip| match ip {
            IpAddr::V4(ip) => InfoVxlan::Local(ip),
            IpAddr::V6(ip) => InfoVxlan::Local6(ip),
        }));
        options
    }
}

impl NewLink {
    pub(super) fn message(&self) -> LinkMessage {
        let mut message = LinkMessage::default();
        let attributes = &mut message.attributes;
        attributes.push(LinkAttribute::IfName(self.name.clone()));
        attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        attributes.extend(self.mac.map(|mac| LinkAttribute::Address(mac.0.to_vec())));
        let mut infos = vec![LinkInfo::Kind(InfoKind::from(self.link_kind.as_str()))];
        let vxlan = self.vxlan.as_ref().map(Vxlan::options);
        infos.extend(vxlan.map(|options| LinkInfo::Data(InfoData::Vxlan(options))));
        attributes.push(LinkAttribute::LinkInfo(infos));
        message
    }
}

impl LinkChange {
    pub(super) fn message(&self) -> LinkMessage {
        let mut message = index_message(self.index);
        if let Some(is_up) = self.is_up {
            message.header.flags.set(LinkFlags::Up, is_up);
            message.header.change_mask = LinkFlags::Up;
        }
        let attributes = &mut message.attributes;
        attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        attributes.extend(self.mac.map(|mac| LinkAttribute::Address(mac.0.to_vec())));
        attributes.extend(self.alias.clone().map(LinkAttribute::IfAlias));
        attributes.extend(self.group_forward_mask.map(|mask| {
            let data = InfoData::Bridge(vec![InfoBridge::GroupFwdMask(mask)]);
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge), LinkInfo::Data(data)])
        }));
        attributes.extend(self.vxlan.as_ref().map(|vxlan| {
            // The kernel rejects a change that names the port, even if the port stays the same.
            let mut options = vxlan.options();
            options.retain(|option| !matches!(option, InfoVxlan::Port(_)));
            let data = LinkInfo::Data(InfoData::Vxlan(options));
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Vxlan), data])
        }));
        attributes.extend(self.is_hairpin.map(|is_on| {
            let data = InfoPortData::BridgePort(vec![InfoBridgePort::HairpinMode(is_on)]);
            let kind = LinkInfo::PortKind(InfoPortKind::Bridge);
            LinkAttribute::LinkInfo(vec![kind, LinkInfo::PortData(data)])
        }));
        message
    }
}

/// Builds an rtnetlink link message that contains only the interface index.
pub(super) fn index_message(index: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message
}
