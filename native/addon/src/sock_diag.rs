//! N-API bindings that list, terminate or reconnect other processes' sockets through `sock_diag`.

#![cfg_attr(
    test,
    allow(dead_code, reason = "`#[napi]` registers nothing in a test build")
)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::thread;

use napi::bindgen_prelude::{BigInt, PromiseRaw};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::connection::{Endpoint, TransportProtocol};
use navstar_kernel::errno::Errno;
use navstar_kernel::namespace::NamespaceError;
use navstar_kernel::netlink::{NetlinkProtocol, NetlinkSocket};
use navstar_kernel::sock_diag::{
    SockDiagError, SocketSelection, abort_connections, check_socket_destroy_support,
    list_listeners, list_open_connections, terminate_sockets_in_cgroup,
};

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, create_promise, parse_json_argument, to_netlink_error_code};

/// The remote address and port of a connected socket.
#[napi(object, object_to_js = false)]
pub struct SocketPeer {
    /// An IPv4 or IPv6 address, e.g. `10.0.0.1`.
    pub address: String,
    /// The port in host byte order.
    pub port: u16,
}

/// Selects sockets to terminate or reconnect.
#[napi(object, object_to_js = false)]
pub struct SocketTarget {
    /// The socket cookie (`SO_COOKIE`), or 0 to match every socket that is connected to `peer`.
    pub cookie: BigInt,
    /// The remote endpoint. A socket that is connected to a different peer does not match.
    pub peer: SocketPeer,
    /// For a UDP socket only. If set, the socket is reconnected to this address and port instead of
    /// being destroyed.
    pub anew: Option<SocketPeer>,
}

/// The argument of `destroySockets`: the sockets to abort or reconnect, and the cgroup in whose
/// network namespaces to look for them.
#[napi(object, object_to_js = false)]
pub struct DestroySocketsRequest {
    /// The path of a cgroup2 directory. The search for the sockets covers every network namespace
    /// that contains a process of this cgroup.
    pub cgroup: String,
    /// The transport protocol of all sockets in `targets`.
    #[napi(ts_type = "'tcp' | 'udp'")]
    pub protocol: String,
    /// The sockets to terminate or reconnect.
    pub targets: Vec<SocketTarget>,
}

/// The numbers of sockets that `destroySockets` has reconnected and destroyed.
#[napi(object, object_from_js = false)]
pub struct EndedSockets {
    /// The number of sockets that were reconnected to a new address.
    pub reconnected: u32,
    /// The number of sockets that were destroyed.
    pub destroyed: u32,
}

/// Aborts the given sockets, like `ss --kill`, in every network namespace that has a process in the
/// cgroup. The processes that own them get `ECONNABORTED`. If a target specifies a new peer
/// (`anew`), its socket is reconnected to that peer instead, provided that the owning process can
/// be found.
///
/// Rejects with code `INVALID_ARGUMENT`, `SOCK_DIAG_NOT_SUPPORTED`, `SOCK_DIAG_GROUP`, `NETLINK_…`
/// or `NAMESPACE_…`. Some sockets may already have been destroyed by then.
#[napi(catch_unwind)]
pub fn destroy_sockets(
    env: &Env,
    request: DestroySocketsRequest,
) -> Result<PromiseRaw<'_, EndedSockets>> {
    create_promise(env, move |deferred| {
        let transport = parse_transport(&request.protocol)?;
        let targets = request
            .targets
            .into_iter()
            .map(parse_target)
            .collect::<std::result::Result<BTreeMap<_, _>, AddonError>>()?;
        spawn_thread(move || {
            deferred.run(|| {
                let cgroup = Path::new(&request.cgroup);
                let counts =
                    terminate_sockets_in_cgroup(cgroup, transport, SocketSelection(targets))?;
                let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
                Ok(EndedSockets {
                    reconnected: count(counts.reconnected),
                    destroyed: count(counts.destroyed),
                })
            });
        })
    })
}

/// Probes whether the kernel can list and destroy TCP and UDP sockets.
///
/// Rejects with code `SOCK_DIAG_NOT_SUPPORTED` or `NETLINK_…`.
#[napi(catch_unwind)]
pub fn try_destroying_sockets(env: &Env) -> Result<PromiseRaw<'_, ()>> {
    create_promise(env, move |deferred| {
        spawn_thread(move || {
            deferred.run(|| {
                let mut netlink = NetlinkSocket::open(NetlinkProtocol::SockDiag)?;
                for transport in [TransportProtocol::Tcp, TransportProtocol::Udp] {
                    check_socket_destroy_support(&mut netlink, transport)?;
                }
                Ok(())
            });
        })
    })
}

/// The methods of `NetworkNamespace` that list sockets.
#[napi]
impl NetworkNamespace {
    /// Resolves with the open TCP connections that have been idle for this long, as JSON.
    ///
    /// Rejects with code `SOCK_DIAG_NOT_SUPPORTED`, `NETLINK_…` or `NAMESPACE_…`.
    #[napi(catch_unwind)]
    pub fn open_connections<'env>(
        &self,
        env: &'env Env,
        min_idle_ms: u32,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |_| {
            let mut netlink = NetlinkSocket::open(NetlinkProtocol::SockDiag)?;
            Ok(list_open_connections(&mut netlink, min_idle_ms)?)
        })
    }

    /// Aborts the TCP connections with the socket cookies in a JSON list, and resolves with their number.
    ///
    /// Rejects with code `SOCK_DIAG_NOT_SUPPORTED`, `NETLINK_…` or `NAMESPACE_…`.
    #[napi(catch_unwind)]
    pub fn abort_connections<'env>(
        &self,
        env: &'env Env,
        cookies: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |_| {
            let mut netlink = NetlinkSocket::open(NetlinkProtocol::SockDiag)?;
            Ok::<_, AddonError>(abort_connections(
                &mut netlink,
                &parse_json_argument(&cookies)?,
            )?)
        })
    }

    /// Resolves with the addresses and ports of the TCP listeners as JSON.
    ///
    /// Rejects with code `SOCK_DIAG_NOT_SUPPORTED`, `NETLINK_…` or `NAMESPACE_…`.
    #[napi(catch_unwind)]
    pub fn listeners<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |_| {
            let mut netlink = NetlinkSocket::open(NetlinkProtocol::SockDiag)?;
            Ok(list_listeners(&mut netlink)?)
        })
    }
}

fn spawn_thread(work: impl FnOnce() + Send + 'static) -> std::result::Result<(), AddonError> {
    let thread = thread::Builder::new().name("sockets".to_owned());
    thread.spawn(work).map(drop).map_err(|error| {
        let source = Errno(error.raw_os_error().unwrap_or_default());
        AddonError::from(NamespaceError::Thread { source })
    })
}

fn parse_transport(protocol: &str) -> std::result::Result<TransportProtocol, AddonError> {
    match protocol {
        "tcp" => Ok(TransportProtocol::Tcp),
        "udp" => Ok(TransportProtocol::Udp),
        _ => Err(AddonError::invalid(format!("protocol {protocol:?}"))),
    }
}

type Target = ((u64, Endpoint), Option<Endpoint>);

fn parse_target(
    SocketTarget { cookie, peer, anew }: SocketTarget,
) -> std::result::Result<Target, AddonError> {
    let new_peer = anew.map(parse_endpoint).transpose()?;
    Ok(((cookie.get_u64().1, parse_endpoint(peer)?), new_peer))
}

fn parse_endpoint(
    SocketPeer { address, port }: SocketPeer,
) -> std::result::Result<Endpoint, AddonError> {
    let parsed: IpAddr = address
        .parse()
        .map_err(|_| AddonError::invalid(format!("address {address:?}")))?;
    let address = parsed.to_canonical();
    Ok(Endpoint { address, port })
}

impl From<SockDiagError> for AddonError {
    fn from(error: SockDiagError) -> Self {
        let code = match &error {
            SockDiagError::NotSupported { .. } => "SOCK_DIAG_NOT_SUPPORTED",
            SockDiagError::Netlink { source, .. } => to_netlink_error_code(source),
            SockDiagError::Cgroup { .. } => "SOCK_DIAG_GROUP",
            SockDiagError::Namespace(source) => return source.clone().into(),
        };
        Self::new(code, error.errno(), &error)
    }
}
