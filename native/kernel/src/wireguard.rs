//! Reads and configures a `WireGuard` device: the kernel's by generic netlink, and that of
//! `wireguard-go` through its UAPI socket.
//!
//! **Source:** `include/uapi/linux/wireguard.h`, <https://www.wireguard.com/xplatform/>

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use wireguard_uapi::{DeviceInterface, WgSocket, get, set, xplatform};

/// A failed request, with the crate's description of the cause.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WireguardError(String);

fn failure(error: impl std::fmt::Display) -> WireguardError {
    WireguardError(error.to_string())
}

/// The settings of a device. In a change, `peers` lists only the peers that change.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    /// The X25519 private key. `None` if it is not set, or is to stay unchanged.
    pub private_key: Option<[u8; 32]>,
    /// The UDP port. `None` if it is to stay unchanged.
    pub port: Option<u16>,
    /// The peers.
    pub peers: Vec<Peer>,
}

impl std::fmt::Debug for Device {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Device").finish_non_exhaustive()
    }
}

/// A peer of a device.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Peer {
    /// The X25519 public key.
    pub public_key: [u8; 32],
    /// Where the peer receives encrypted packets.
    pub endpoint: Option<SocketAddr>,
    /// The peer's allowed IPs. A change adds them to the present ones.
    pub allowed_ips: Vec<Prefix>,
    /// True if a change first removes the present allowed IPs, which interrupts their traffic.
    pub replaces_allowed_ips: bool,
    /// The interval of persistent keepalives, or 0.
    pub keepalive_seconds: u16,
    /// True if a handshake has ever succeeded. A change ignores it.
    pub has_handshake: bool,
    /// True if a change removes the peer.
    pub is_removed: bool,
}

/// A range of addresses.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Prefix {
    /// The first address.
    pub base: IpAddr,
    /// The number of leading bits that all addresses share.
    pub prefix_length: u8,
}

/// True if the kernel has `WireGuard`. The kernel loads the module if it can.
#[must_use]
pub fn is_in_kernel() -> bool {
    WgSocket::connect().is_ok()
}

fn socket_client(name: &str) -> xplatform::Client<String> {
    xplatform::Client::create(format!("/run/wireguard/{name}.sock"))
}

/// Reads the device with this name in the calling thread's network namespace.
///
/// # Errors
/// Returns [`WireguardError`] if the device does not exist or does not answer.
pub fn read_device(name: &str, is_userspace: bool) -> Result<Device, WireguardError> {
    let device = if is_userspace {
        socket_client(name).get().map_err(failure)?
    } else {
        let mut socket = WgSocket::connect().map_err(failure)?;
        let interface = DeviceInterface::from_name(name);
        socket.get_device(interface).map_err(failure)?
    };
    Ok(Device {
        private_key: device.private_key,
        port: Some(device.listen_port),
        peers: device.peers.iter().map(decode_peer).collect(),
    })
}

fn decode_peer(peer: &get::Peer) -> Peer {
    let to_prefix = |allowed: &get::AllowedIp| Prefix {
        base: allowed.ipaddr,
        prefix_length: allowed.cidr_mask,
    };
    Peer {
        public_key: peer.public_key,
        endpoint: peer.endpoint,
        allowed_ips: peer.allowed_ips.iter().map(to_prefix).collect(),
        replaces_allowed_ips: false,
        keepalive_seconds: peer.persistent_keepalive_interval,
        has_handshake: !peer.last_handshake_time.is_zero(),
        is_removed: false,
    }
}

/// Applies a change to the device with this name. The sessions of its peers continue.
///
/// # Errors
/// Returns [`WireguardError`], after which a part of the change may be in force.
pub fn change_device(
    name: &str,
    is_userspace: bool,
    change: &Device,
) -> Result<(), WireguardError> {
    if is_userspace {
        let request = xplatform::set::Device {
            private_key: change.private_key,
            listen_port: change.port,
            peers: change.peers.iter().map(to_userspace_peer).collect(),
            ..Default::default()
        };
        return socket_client(name).set(request).map_err(failure);
    }
    let request = set::Device {
        private_key: change.private_key.as_ref(),
        listen_port: change.port,
        peers: change.peers.iter().map(to_kernel_peer).collect(),
        ..set::Device::from_ifname(name)
    };
    let mut socket = WgSocket::connect().map_err(failure)?;
    socket.set_device(request).map_err(failure)
}

fn to_userspace_peer(peer: &Peer) -> xplatform::set::Peer {
    let base = xplatform::set::Peer::from_public_key(peer.public_key);
    if peer.is_removed {
        return base.remove(true);
    }
    let to_prefix = |prefix: &Prefix| xplatform::set::AllowedIp {
        ipaddr: prefix.base,
        cidr_mask: prefix.prefix_length,
    };
    xplatform::set::Peer {
        endpoint: peer.endpoint,
        persistent_keepalive_interval: Some(peer.keepalive_seconds),
        replace_allowed_ips: peer.replaces_allowed_ips.then_some(true),
        allowed_ips: peer.allowed_ips.iter().map(to_prefix).collect(),
        ..base
    }
}

fn to_kernel_peer(peer: &Peer) -> set::Peer<'_> {
    let base = set::Peer::from_public_key(&peer.public_key);
    if peer.is_removed {
        return base.flags(vec![set::WgPeerF::RemoveMe]);
    }
    let prefixes = peer.allowed_ips.iter().map(|prefix| set::AllowedIp {
        ipaddr: &prefix.base,
        cidr_mask: Some(prefix.prefix_length),
    });
    let flag = peer
        .replaces_allowed_ips
        .then_some(set::WgPeerF::ReplaceAllowedIps);
    set::Peer {
        flags: Vec::from_iter(flag),
        endpoint: peer.endpoint.as_ref(),
        persistent_keepalive_interval: Some(peer.keepalive_seconds),
        allowed_ips: prefixes.collect(),
        ..base
    }
}
