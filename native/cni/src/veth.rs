//! The rtnetlink requests for veth pairs. A single request creates both ends, with their names,
//! MTU, bridge and namespace, so an interruption cannot leave a half-created pair.
//!
//! **Source:** `include/uapi/linux/if_link.h`, `veth.h`, `rtnetlink.h`

use std::os::fd::{AsRawFd, BorrowedFd};

use navstar_kernel::netlink::message::{CREATE, NETLINK_FLAG_EXCLUSIVE};
use navstar_kernel::netlink::{
    AttributeListBuilder, NetlinkError, NetlinkRequest, NetlinkSocket, parse_attributes,
};
use navstar_kernel::route::Mac;

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_AF_SPEC: u16 = 26;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_EXT_MASK: u16 = 29;
const RTEXT_FILTER_SKIP_STATS: u32 = 8;

const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const VETH_INFO_PEER: u16 = 1;
const IFLA_BRPORT_MODE: u16 = 4;
const AF_INET6: u16 = 10;
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const IN6_ADDR_GEN_MODE_NONE: u8 = 1;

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
    let mut body = AttributeListBuilder::new();
    body.put_text(IFLA_IFNAME, name)
        .put_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
    match socket.request(&NetlinkRequest::new(
        RTM_GETLINK,
        0,
        &header(0, false),
        body,
    )?) {
        Ok(answers) => answers
            .first()
            .map(|answer| decode(&answer.payload))
            .transpose(),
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
    let fd = u32::try_from(namespace.as_raw_fd()).unwrap_or_default();
    let mut peer = AttributeListBuilder::new();
    peer.put_text(IFLA_IFNAME, pair.name)
        .put(IFLA_ADDRESS, &pair.mac.0)
        .put_u32(IFLA_MTU, pair.bridge.mtu)
        .put_u32(IFLA_NET_NS_FD, fd);
    let peer = [header(0, false).as_slice(), &peer.into_bytes()?].concat();
    let mut body = AttributeListBuilder::new();
    body.put_text(IFLA_IFNAME, pair.host_name)
        .put_u32(IFLA_MTU, pair.bridge.mtu)
        .put_u32(IFLA_MASTER, pair.bridge.index)
        .nest(IFLA_LINKINFO, |kind| {
            kind.put_text(IFLA_INFO_KIND, "veth")
                .nest(IFLA_INFO_DATA, |veth| {
                    veth.put(VETH_INFO_PEER, &peer);
                });
        });
    change(
        socket,
        RTM_NEWLINK,
        CREATE | NETLINK_FLAG_EXCLUSIVE,
        &header(0, false),
        body,
    )
}

/// Brings a bridge port up in hairpin mode, so that a container can reach itself through a VIP or
/// a mapped port. The port needs no address, so IPv6 link-local address generation is disabled.
pub fn enable_bridge_port(
    socket: &mut NetlinkSocket,
    index: u32,
    has_ipv6: bool,
) -> Result<(), NetlinkError> {
    let mut body = AttributeListBuilder::new();
    body.nest(IFLA_LINKINFO, |kind| {
        kind.put_text(IFLA_INFO_SLAVE_KIND, "bridge")
            .nest(IFLA_INFO_SLAVE_DATA, |port| {
                port.put_u8(IFLA_BRPORT_MODE, 1);
            });
    });
    if has_ipv6 {
        body.nest(IFLA_AF_SPEC, |families| {
            families.nest(AF_INET6, |inet6| {
                inet6.put_u8(IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE);
            });
        });
    }
    change(socket, RTM_NEWLINK, 0, &header(index, true), body)
}

/// Sets `IFF_UP` on a link.
pub fn set_link_up(socket: &mut NetlinkSocket, index: u32) -> Result<(), NetlinkError> {
    change(
        socket,
        RTM_NEWLINK,
        0,
        &header(index, true),
        AttributeListBuilder::new(),
    )
}

/// Deletes a link together with its veth peer. Returns false if the link did not exist.
pub fn delete_link(socket: &mut NetlinkSocket, name: &str) -> Result<bool, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    body.put_text(IFLA_IFNAME, name);
    match change(socket, RTM_DELLINK, 0, &header(0, false), body) {
        Ok(()) => Ok(true),
        Err(error) if error.errno().0 == libc::ENODEV => Ok(false),
        Err(error) => Err(error),
    }
}

fn change(
    socket: &mut NetlinkSocket,
    kind: u16,
    flags: u16,
    header: &[u8],
    body: AttributeListBuilder,
) -> Result<(), NetlinkError> {
    socket
        .request(&NetlinkRequest::new(kind, flags, header, body)?)
        .map(drop)
}

/// Encodes a `struct ifinfomsg`: family, type, index, flags and change mask.
fn header(index: u32, is_up: bool) -> [u8; 16] {
    let mut bytes = [0; 16];
    let up = u32::from(is_up).to_ne_bytes(); // IFF_UP is 1
    bytes[4..8].copy_from_slice(&index.to_ne_bytes());
    bytes[8..12].copy_from_slice(&up);
    bytes[12..16].copy_from_slice(&up);
    bytes
}

fn decode(payload: &[u8]) -> Result<NetworkInterface, NetlinkError> {
    let malformed = NetlinkError::Malformed { what: "link" };
    let (header, rest) = payload.split_first_chunk::<16>().ok_or(malformed)?;
    let [_, _, _, _, a, b, c, d, ..] = *header;
    let mut link = NetworkInterface {
        index: u32::from_ne_bytes([a, b, c, d]),
        mtu: 0,
        mac: None,
        master: None,
    };
    for attribute in parse_attributes(rest) {
        let attribute = attribute?;
        match attribute.kind {
            IFLA_MTU => link.mtu = attribute.u32()?,
            IFLA_ADDRESS => link.mac = Mac::from_slice(attribute.payload),
            IFLA_MASTER => link.master = Some(attribute.u32()?),
            _ => {}
        }
    }
    Ok(link)
}
