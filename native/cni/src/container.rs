//! Attaches a container to its network's bridge with a veth pair, and verifies the attachment.
//!
//! Every step is idempotent, so an interrupted ADD can be repeated. The process never leaves the
//! container's network namespace after entering it. It still reaches the host's links, because a
//! netlink socket stays bound to the namespace in which it was opened.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::Path;

use navstar_kernel::errno::Errno;
use navstar_kernel::netlink::{NetlinkError, NetlinkProtocol, NetlinkSocket};
use navstar_kernel::route::{self, Address, Mac, Prefix, Route, RtnetlinkOperation};
use navstar_kernel::sysctl;
use nix::sched::{CloneFlags, setns};

use crate::daemon::InterfaceConfig;
use crate::failure::{
    CNI_ERR_CHECK_FAILED, CNI_ERR_INVALID_ENVIRONMENT, CNI_ERR_SETUP_FAILED, CNI_ERR_TRY_AGAIN,
    CniError, format_error_chain,
};
use crate::veth::{self, NetworkInterface, VethPairSpec};

/// The loopback device has index 1 in every network namespace.
const LOOPBACK: u32 = 1;

/// Identifies both ends of a container's veth pair.
#[derive(Debug, Clone, Copy)]
pub struct VethPair<'a> {
    /// The interface name on the host, such as `nv0a1b…`.
    pub host_name: &'a str,
    /// The interface name in the container, such as `eth0`.
    pub name: &'a str,
    /// The container's network namespace.
    pub namespace: &'a Path,
}

/// A netlink socket inside the container's network namespace, and that namespace's file descriptor.
struct ContainerNamespace {
    socket: NetlinkSocket,
    namespace: File,
}

/// Opens an rtnetlink socket in the current network namespace. A socket for the host's links must
/// therefore be opened before the process enters the container's namespace.
///
/// # Errors
/// Returns `CNI_ERR_SETUP_FAILED` with the kernel's error.
pub fn open_rtnetlink_socket() -> Result<NetlinkSocket, CniError> {
    NetlinkSocket::open(NetlinkProtocol::Route).map_err(|error| CniError::from_kernel(&error))
}

/// Creates the container's veth pair, IP addresses and default routes. Any of these that already
/// exist are left unchanged.
///
/// # Errors
/// Returns the first failure, or `CNI_ERR_TRY_AGAIN` if the bridge is missing. The caller must
/// clean up.
pub fn attach_container(
    host: &mut NetlinkSocket,
    attachment: &VethPair<'_>,
    config: &InterfaceConfig,
) -> Result<(), CniError> {
    let mac = parse_mac(config)?;
    let mut inside = enter(attachment.namespace)?;
    let bridge = find_bridge(host, &config.bridge)?;
    let pair = VethPairSpec {
        host_name: attachment.host_name,
        name: attachment.name,
        mac,
        bridge,
    };
    let port = ensure_veth(host, &mut inside, &pair)?;
    // The directory is missing if the kernel has no IPv6, or if the link's MTU is too small for it.
    let has_ipv6 = Path::new("/proc/sys/net/ipv6/conf")
        .join(attachment.name)
        .exists();
    veth::enable_bridge_port(host, port.index, has_ipv6).map_err(|e| CniError::from_kernel(&e))?;
    write_sysctls(attachment.name, has_ipv6)?;
    let inside = &mut inside.socket;
    let end = require_link(veth::find_link(inside, attachment.name), attachment.name)?;
    for address in &config.addresses {
        let operation = RtnetlinkOperation::AddAddress {
            address: build_address(end, address),
        };
        add(
            inside,
            operation,
            &format!("add address {}", address.address),
        )?;
    }
    for index in [LOOPBACK, end.index] {
        veth::set_link_up(inside, index).map_err(|error| CniError::from_kernel(&error))?;
    }
    for address in &config.addresses {
        // A container that is attached to several networks keeps the first network's default route.
        let route = default_route(end, address.gateway);
        let attempt = format!("add route {}", route.destination);
        add(inside, RtnetlinkOperation::AddRoute { route }, &attempt)?;
    }
    Ok(())
}

/// Deletes a veth pair by its host side, which works even if the container's namespace is gone.
///
/// # Errors
/// Returns `CNI_ERR_SETUP_FAILED` with the kernel's error. A missing link is not an error.
pub fn remove_container_veth(host: &mut NetlinkSocket, host_name: &str) -> Result<(), CniError> {
    let removed = veth::delete_link(host, host_name);
    removed
        .map(drop)
        .map_err(|error| CniError::from_kernel(&error))
}

/// Verifies that the container's veth is attached to the right bridge and has the MAC and IP
/// addresses in `config`.
///
/// # Errors
/// Returns `CNI_ERR_CHECK_FAILED` with the first difference.
pub fn verify_container_interface(
    host: &mut NetlinkSocket,
    attachment: &VethPair<'_>,
    config: &InterfaceConfig,
) -> Result<(), CniError> {
    let mismatch =
        |text: String| CniError::new(CNI_ERR_CHECK_FAILED, "the container lost its network", text);
    let mac = parse_mac(config)?;
    let mut inside = enter(attachment.namespace)?.socket;
    let bridge = find_bridge(host, &config.bridge)?;
    let port = require_link(
        veth::find_link(host, attachment.host_name),
        attachment.host_name,
    )?;
    if port.master != Some(bridge.index) {
        return Err(mismatch(format!(
            "{} is not a port of {}",
            attachment.host_name, config.bridge
        )));
    }
    let end = require_link(
        veth::find_link(&mut inside, attachment.name),
        attachment.name,
    )?;
    if end.mac != Some(mac) {
        return Err(mismatch(format!(
            "{} does not have MAC address {mac}",
            attachment.name
        )));
    }
    let assigned =
        route::list_addresses(&mut inside).map_err(|error| CniError::from_kernel(&error))?;
    let is_assigned = |ip: IpAddr| {
        assigned
            .iter()
            .any(|a| a.link_index == end.index && a.address == ip)
    };
    match config
        .addresses
        .iter()
        .find(|expected| !is_assigned(expected.address))
    {
        Some(missing) => Err(mismatch(format!(
            "{} does not have address {}",
            attachment.name, missing.address
        ))),
        None => Ok(()),
    }
}

fn parse_mac(config: &InterfaceConfig) -> Result<Mac, CniError> {
    let mac = config.mac.parse();
    mac.map_err(|_| {
        CniError::new(
            CNI_ERR_SETUP_FAILED,
            "the daemon sent an invalid MAC address",
            &config.mac,
        )
    })
}

fn enter(path: &Path) -> Result<ContainerNamespace, CniError> {
    let failed = |text: &str, error: &dyn std::error::Error| {
        let message = format!("{text} network namespace {}", path.display());
        CniError::new(
            CNI_ERR_INVALID_ENVIRONMENT,
            message,
            format_error_chain(error),
        )
    };
    let namespace = File::open(path).map_err(|error| failed("cannot open", &Errno::from(error)))?;
    setns(&namespace, CloneFlags::CLONE_NEWNET)
        .map_err(|error| failed("cannot enter", &Errno::from(error)))?;
    let socket = open_rtnetlink_socket()?;
    Ok(ContainerNamespace { socket, namespace })
}

fn find_bridge(host: &mut NetlinkSocket, name: &str) -> Result<NetworkInterface, CniError> {
    let bridge = veth::find_link(host, name).map_err(|error| CniError::from_kernel(&error))?;
    let details = format!("bridge {name} does not exist yet; see navstar networks list");
    bridge.ok_or_else(|| CniError::new(CNI_ERR_TRY_AGAIN, "the network is not ready", details))
}

fn require_link(
    link: Result<Option<NetworkInterface>, NetlinkError>,
    name: &str,
) -> Result<NetworkInterface, CniError> {
    link.map_err(|error| CniError::from_kernel(&error))?
        .ok_or_else(|| CniError::new(CNI_ERR_CHECK_FAILED, format!("{name} does not exist"), ""))
}

/// Creates the veth pair, or reuses the one from an earlier ADD, and returns its host side.
fn ensure_veth(
    host: &mut NetlinkSocket,
    inside: &mut ContainerNamespace,
    pair: &VethPairSpec<'_>,
) -> Result<NetworkInterface, CniError> {
    let failed = |error: NetlinkError| CniError::from_kernel(&error);
    let mut created = veth::create_veth_pair(host, pair, inside.namespace.as_fd());
    if matches!(&created, Err(error) if error.errno().0 == libc::EEXIST) {
        let end = veth::find_link(&mut inside.socket, pair.name).map_err(failed)?;
        let port = veth::find_link(host, pair.host_name).map_err(failed)?;
        match port {
            Some(port) if has_mac(end, pair.mac) => return Ok(port),
            // The existing host-side veth does not lead to this container's interface. It is left
            // over from an earlier container, so delete it and create the pair again.
            Some(_) => veth::delete_link(host, pair.host_name).map_err(failed)?,
            None => {
                let message = format!("the container has an interface {} already", pair.name);
                return Err(CniError::new(CNI_ERR_INVALID_ENVIRONMENT, message, ""));
            }
        };
        created = veth::create_veth_pair(host, pair, inside.namespace.as_fd());
    }
    created.map_err(failed)?;
    require_link(veth::find_link(host, pair.host_name), pair.host_name)
}

fn has_mac(end: Option<NetworkInterface>, mac: Mac) -> bool {
    end.is_some_and(|link| link.mac == Some(mac))
}

/// Sets the sysctls of a container interface. Gratuitous ARP and unsolicited neighbour
/// advertisements are enabled, because its address may have belonged to another container. IPv6
/// router advertisements are ignored, and duplicate address detection is off so that the static
/// address is usable at once.
fn write_sysctls(name: &str, has_ipv6: bool) -> Result<(), CniError> {
    let both = [("ipv4", "arp_notify", "1")];
    let ipv6 = [
        ("ipv6", "disable_ipv6", "0"),
        ("ipv6", "accept_dad", "0"),
        ("ipv6", "accept_ra", "0"),
        ("ipv6", "ndisc_notify", "1"),
    ];
    let settings = both.iter().chain(ipv6.iter().filter(|_| has_ipv6));
    for (family, setting, value) in settings {
        // Use `/` rather than `.` as the separator in the sysctl's name, because an interface name
        // may itself contain dots.
        sysctl::write_sysctl_value(&format!("{family}/conf/{name}/{setting}"), value)
            .map_err(|error| CniError::from_kernel(&error))?;
    }
    Ok(())
}

fn build_address(end: NetworkInterface, expected: &crate::daemon::AddressConfig) -> Address {
    Address {
        link_index: end.index,
        address: expected.address,
        prefix_length: expected.prefix_length,
        scope: 0,
        is_deprecated: false,
    }
}

/// Builds the container's default route. It is marked like a manually added route (`RTPROT_BOOT`),
/// because navstar does not manage it later and the container may change it.
fn default_route(end: NetworkInterface, gateway: IpAddr) -> Route {
    Route {
        destination: Prefix::everything(gateway.is_ipv6()),
        gateway: Some(gateway),
        link_index: Some(end.index),
        preferred_source: None,
        table: 254,
        protocol: 3,
        scope: 0,
        kind: 1,
        priority: None,
        is_onlink: false,
    }
}

fn add(
    socket: &mut NetlinkSocket,
    operation: RtnetlinkOperation,
    attempt: &str,
) -> Result<(), CniError> {
    let results = route::apply_rtnetlink_operations(socket, &[operation])
        .map_err(|error| CniError::from_kernel(&error))?;
    match results.into_iter().find_map(Result::err) {
        Some(error) if error.errno().0 != libc::EEXIST => {
            let details = format!("{attempt}: {}", format_error_chain(&error));
            Err(CniError::new(
                CNI_ERR_SETUP_FAILED,
                "failed to set up the container network",
                details,
            ))
        }
        _ => Ok(()),
    }
}
