//! The rtnetlink requests for veth pairs. A single request creates both ends, with their names,
//! MTU, bridge and namespace, so an interruption cannot leave a half-created pair.
//!
//! **Source:** `include/uapi/linux/if_link.h`, `veth.h`, `rtnetlink.h`

use std::os::fd::{AsRawFd, BorrowedFd};

use navstar_kernel::netlink::message::{CREATE, NETLINK_FLAG_EXCLUSIVE};
use navstar_kernel::netlink::{NetlinkError, NetlinkMessage, NetlinkSocket};
use navstar_kernel::route::{Mac, codec};
use netlink_packet_core::{DecodeError, Emitable, NlasIterator, ParseableParametrized};
use netlink_packet_route::RouteNetlinkMessage::{self, DelLink, GetLink, NewLink};
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoData, InfoKind, InfoPortData,
    InfoPortKind, InfoVeth, LinkAttribute, LinkExtentMask, LinkFlags, LinkHeader, LinkInfo,
    LinkMessage,
};

/// A network interface, as reported by rtnetlink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkInterface {
    /// The interface index.
    pub index: u32,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The interface's MAC address, or `None` if the kernel reports no Ethernet address.
    pub mac: Option<Mac>,
    /// The index of the bridge to which the link is attached.
    pub master: Option<u32>,
}

/// The parameters of a new veth pair.
#[derive(Debug, Clone, Copy)]
pub struct VethPairSpec<'a> {
    /// The name of the veth's host side, which becomes a bridge port.
    pub host_name: &'a str,
    /// The interface name of the veth's container side.
    pub name: &'a str,
    /// The MAC address of the container side.
    pub mac: Mac,
    /// The bridge to which the veth's host side is attached. Both ends of the veth inherit its MTU.
    pub bridge: NetworkInterface,
}

/// Finds a link by name in the socket's namespace.
pub fn find_link(
    socket: &mut NetlinkSocket,
    name: &str,
) -> Result<Option<NetworkInterface>, NetlinkError> {
    let mut link = named_link(name);
    link.attributes
        .push(LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]));
    match request(socket, &GetLink(link), 0) {
        Ok(answers) => answers
            .first()
            .map(|answer| decode(&answer.payload))
            .transpose()
            .map_err(|_| NetlinkError::Malformed { what: "link" }),
        Err(error) if error.errno().0 == libc::ENODEV => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a veth pair with its container side in `namespace`. Fails with `EEXIST` if either
/// interface name is taken.
pub fn create_veth_pair(
    socket: &mut NetlinkSocket,
    pair: &VethPairSpec<'_>,
    namespace: BorrowedFd<'_>,
) -> Result<(), NetlinkError> {
    let mut peer = named_link(pair.name);
    peer.attributes.extend([
        LinkAttribute::Address(pair.mac.0.to_vec()),
        LinkAttribute::Mtu(pair.bridge.mtu),
        LinkAttribute::NetNsFd(namespace.as_raw_fd()),
    ]);
    let mut link = named_link(pair.host_name);
    link.attributes.extend([
        LinkAttribute::Mtu(pair.bridge.mtu),
        LinkAttribute::Controller(pair.bridge.index),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]),
    ]);
    request(socket, &NewLink(link), CREATE | NETLINK_FLAG_EXCLUSIVE).map(drop)
}

/// Brings a bridge port up in hairpin mode, so that a container can reach itself through a VIP or
/// a mapped port. The port needs no address, so IPv6 link-local address generation is disabled.
pub fn enable_bridge_port(
    socket: &mut NetlinkSocket,
    index: u32,
    has_ipv6: bool,
) -> Result<(), NetlinkError> {
    let mut link = link_up(index);
    let hairpin = InfoBridgePort::HairpinMode(true);
    link.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(InfoPortData::BridgePort(vec![hairpin])),
    ]));
    if has_ipv6 {
        let ipv6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        link.attributes
            .push(LinkAttribute::AfSpecUnspec(vec![ipv6]));
    }
    request(socket, &NewLink(link), 0).map(drop)
}

/// Sets `IFF_UP` on a link.
pub fn set_link_up(socket: &mut NetlinkSocket, index: u32) -> Result<(), NetlinkError> {
    request(socket, &NewLink(link_up(index)), 0).map(drop)
}

/// Deletes a link together with its veth peer. Returns false if the link did not exist.
pub fn delete_link(socket: &mut NetlinkSocket, name: &str) -> Result<bool, NetlinkError> {
    match request(socket, &DelLink(named_link(name)), 0) {
        Ok(_) => Ok(true),
        Err(error) if error.errno().0 == libc::ENODEV => Ok(false),
        Err(error) => Err(error),
    }
}

fn request(
    socket: &mut NetlinkSocket,
    message: &RouteNetlinkMessage,
    flags: u16,
) -> Result<Vec<NetlinkMessage>, NetlinkError> {
    // The runtime chooses the interface name, and the codec does not check an attribute's length.
    if message.buffer_len() > usize::from(u16::MAX) {
        return Err(NetlinkError::Malformed { what: "link name" });
    }
    socket.request(&codec::encode(message, flags))
}

fn named_link(name: &str) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes.push(LinkAttribute::IfName(name.to_owned()));
    link
}

fn link_up(index: u32) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link
}

/// Parses only the attributes that the plugin needs. The layout of others varies between kernels,
/// and one that the codec rejects must not keep containers from starting.
fn decode(payload: &[u8]) -> Result<NetworkInterface, DecodeError> {
    let header = LinkHeader::parse(payload)?;
    let mut link = NetworkInterface {
        index: header.index,
        mtu: 0,
        mac: None,
        master: None,
    };
    for attribute in NlasIterator::new(payload.get(header.buffer_len()..).unwrap_or_default()) {
        let attribute = attribute?;
        if ![libc::IFLA_MTU, libc::IFLA_ADDRESS, libc::IFLA_MASTER].contains(&attribute.kind()) {
            continue;
        }
        match LinkAttribute::parse_with_param(&attribute, header.interface_family)? {
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Address(bytes) => link.mac = Mac::from_slice(&bytes),
            LinkAttribute::Controller(index) => link.master = Some(index),
            _ => {}
        }
    }
    Ok(link)
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::{DefaultNla, Parseable};

    use super::*;

    #[test]
    fn reads_a_link_with_an_attribute_that_the_codec_rejects() {
        let mut link = link_up(7);
        let too_short = DefaultNla::new(libc::IFLA_TXQLEN, vec![0]);
        link.attributes = vec![LinkAttribute::Other(too_short), LinkAttribute::Mtu(1420)];
        let payload = codec::encode(&NewLink(link), 0).payload;
        assert!(LinkMessage::parse(payload.as_slice()).is_err());
        let link = decode(&payload).unwrap();
        assert_eq!((link.index, link.mtu), (7, 1420));
    }
}
