//! Manages the addresses on which the server receives queries.
//!
//! Each address has a task that binds a TCP and a UDP socket, retrying with backoff until it
//! succeeds. Bound sockets are also passed to [`RestartSocketHandoff`], so they survive a restart.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::libc::EAFNOSUPPORT;
use nix::sys::socket::{
    Backlog, SockFlag, SockType, SockaddrStorage, bind, listen, setsockopt, socket, sockopt,
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::address::{family_of, is_local};
use crate::client_quota::PerClientQuota;
use crate::clock::unix_time_seconds;
use crate::log;
use crate::resolver::Resolver;
use crate::socket_handoff::{
    InheritedSockets, RestartSocketHandoff, SpareUdpSockets, TcpUdpListenSockets,
    format_socket_fd_name,
};
use crate::tcp;
use crate::udp;

/// The maximum number of open TCP connections per address. Further clients wait in the backlog.
/// One client gets at most half of them, and its further connections are closed at once.
const MAX_CONNECTIONS: usize = 1000;

/// The maximum number of attempts to bind when the configured port is 0. The kernel then picks a
/// free TCP port, but the same port may be taken for UDP.
const ANY_PORT_ATTEMPTS: usize = 10;

const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// The state of one listen address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListenerState {
    /// Binding has not been attempted yet.
    Starting,
    /// The sockets are bound to this address and receive queries.
    Listening(SocketAddr),
    /// The host does not currently have this address, or does not support its family.
    Absent(SocketAddr),
    /// Binding failed with this error and will be retried.
    Failed(String),
}

struct Listener {
    state: Arc<Mutex<ListenerState>>,
    task: JoinHandle<()>,
}

/// The DNS server's TCP and UDP listeners, one pair per configured address.
pub struct DnsListeners {
    open: Mutex<BTreeMap<SocketAddr, Listener>>,
    inherited: Mutex<InheritedSockets>,
    spare_sockets: SpareUdpSockets,
    handoff: RestartSocketHandoff,
    runtime: Handle,
}

impl DnsListeners {
    /// Creates an empty collection of listeners. `inherited` holds sockets that were passed on from
    /// before a restart of the DNS server. [`Self::open`] uses those instead of binding new ones.
    pub fn new(
        inherited: InheritedSockets,
        spare_sockets: SpareUdpSockets,
        handoff: RestartSocketHandoff,
        runtime: Handle,
    ) -> Self {
        Self {
            open: Mutex::default(),
            inherited: Mutex::new(inherited),
            spare_sockets,
            handoff,
            runtime,
        }
    }

    /// Returns the configured addresses, whether or not they are bound.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.open.lock().keys().copied().collect()
    }

    /// Returns each configured address with its current state.
    pub fn states(&self) -> Vec<(SocketAddr, ListenerState)> {
        self.open
            .lock()
            .iter()
            .map(|(key, one)| (*key, one.state.lock().clone()))
            .map(|(key, state)| match state {
                ListenerState::Listening(bound) if !is_local(bound) => {
                    (key, ListenerState::Absent(bound))
                }
                state => (key, state),
            })
            .collect()
    }

    /// Starts listening on `address` in the background, unless a listener for it exists.
    pub fn open(self: &Arc<Self>, address: SocketAddr, resolver: &Arc<Resolver>) {
        self.open.lock().entry(address).or_insert_with(|| {
            let state = Arc::new(Mutex::new(ListenerState::Starting));
            let inherited = self.inherited.lock().take(address);
            let task = self.runtime.spawn(run_listener(
                self.clone(),
                address,
                inherited,
                resolver.clone(),
                state.clone(),
            ));
            Listener { state, task }
        });
    }

    /// Stops listening on `address`. Also closes the copies of its sockets that are kept for a
    /// restart of the DNS server.
    pub fn close(&self, address: SocketAddr) {
        let closed = self.open.lock().remove(&address); // Unlocks the map at once.
        if let Some(listener) = closed {
            listener.task.abort();
            for protocol in ["udp", "tcp"] {
                self.handoff
                    .release(&format_socket_fd_name(protocol, address));
            }
        }
    }

    /// Shuts down all listeners. They stop reading new queries and answer those already read. Under
    /// systemd, the sockets stay open, so that new queries wait in them until the server has
    /// restarted.
    pub async fn stop(&self) {
        self.handoff.cancel();
        let open = std::mem::take(&mut *self.open.lock());
        for listener in open.into_values() {
            listener.task.abort();
            let _ = listener.task.await;
        }
    }

    /// A restarted DNS server inherits the listening sockets of its previous run. This closes the
    /// inherited sockets whose addresses are no longer configured. Call it after the saved
    /// configuration has been loaded.
    pub fn close_unused_inherited(&self) {
        *self.inherited.lock() = InheritedSockets::default();
    }

    /// Passes copies of an address's sockets to systemd or to a standby process, which keeps them
    /// open while the DNS server restarts.
    fn hand_off(&self, address: SocketAddr, (tcp, udp): &TcpUdpListenSockets) {
        self.handoff
            .store(&format_socket_fd_name("tcp", address), tcp.as_fd());
        self.handoff
            .store(&format_socket_fd_name("udp", address), udp.as_fd());
    }
}

/// Serves one address until the task is aborted, binding again with backoff after a failure.
async fn run_listener(
    listeners: Arc<DnsListeners>,
    address: SocketAddr,
    mut inherited: Option<TcpUdpListenSockets>,
    resolver: Arc<Resolver>,
    state: Arc<Mutex<ListenerState>>,
) {
    let mut wait = RETRY_MIN;
    loop {
        let opened = inherited
            .take()
            .map_or_else(|| open_both(address, &listeners.spare_sockets), Ok);
        let started = opened.and_then(|sockets| {
            listeners.hand_off(address, &sockets);
            let (tcp, udp) = sockets;
            let bound = udp.local_addr()?;
            *state.lock() = ListenerState::Listening(bound); // Must precede the first response.
            Ok((bound, tcp, udp::UdpServerThreads::start(udp, &resolver)?))
        });
        match started {
            Ok((bound, tcp, _threads)) => {
                log::info("listening for DNS queries", json!({ "address": bound }));
                let error = accept(tcp, &resolver).await;
                log::warn(
                    "DNS listener failed, will retry",
                    json!({ "address": bound, "error": error.to_string() }),
                );
                wait = RETRY_MIN;
            }
            Err(error) => {
                let failed = match error.raw_os_error() {
                    Some(EAFNOSUPPORT) => ListenerState::Absent(address),
                    _ => ListenerState::Failed(error.to_string()),
                };
                if *state.lock() != failed {
                    log::warn(
                        "failed to bind DNS address, will retry",
                        json!({ "address": address, "error": error.to_string() }),
                    );
                }
                *state.lock() = failed;
            }
        }
        tokio::time::sleep(wait).await;
        wait = RETRY_MAX.min(wait * 2);
    }
}

async fn accept(listener: TcpListener, resolver: &Arc<Resolver>) -> std::io::Error {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let quota = Arc::new(PerClientQuota::new(MAX_CONNECTIONS));
    let listener = match listener
        .set_nonblocking(true)
        .and_then(|()| tokio::net::TcpListener::from_std(listener))
    {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    loop {
        let Ok(permit) = slots.clone().acquire_owned().await else {
            continue;
        };
        match listener.accept().await {
            Ok((stream, client)) => {
                let (resolver, quota) = (resolver.clone(), quota.clone());
                tokio::spawn(async move {
                    match quota.acquire(client.ip()) {
                        Some(_slot) => {
                            tcp::serve_tcp_connection(stream, client.ip(), resolver).await;
                        }
                        None => warn_about_quota(client.ip()),
                    }
                    drop(permit);
                });
            }
            // Retry after an accept error. It either affects only one connection, or means that
            // file descriptors have run out temporarily.
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Logs a refused connection, at most once a minute.
fn warn_about_quota(client: IpAddr) {
    static LAST_MINUTE: AtomicU64 = AtomicU64::new(0);
    let minute = u64::from(unix_time_seconds()) / 60;
    if LAST_MINUTE.swap(minute, Ordering::Relaxed) != minute {
        log::warn(
            "closed a DNS connection, because its client has too many open",
            json!({ "client": client }),
        );
    }
}

/// Binds TCP and UDP to the same port. For port 0, retries until a port is free for both.
fn open_both(
    address: SocketAddr,
    spares: &SpareUdpSockets,
) -> std::io::Result<(TcpListener, UdpSocket)> {
    let attempts = if address.port() == 0 {
        ANY_PORT_ATTEMPTS
    } else {
        1
    };
    let mut failure = None;
    for _ in 0..attempts {
        let tcp = TcpListener::from(open(SockType::Stream, address, spares)?);
        match open(SockType::Datagram, tcp.local_addr()?, spares) {
            Ok(udp) => return Ok((tcp, udp.into())),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or_else(|| std::io::ErrorKind::AddrInUse.into()))
}

fn open(kind: SockType, address: SocketAddr, spares: &SpareUdpSockets) -> std::io::Result<OwnedFd> {
    let family = family_of(address);
    let socket = if kind == SockType::Datagram {
        spares.take(family)?
    } else {
        socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?
    };
    // `IP_FREEBIND` allows binding to an address that is not assigned to the host yet.
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    if kind == SockType::Stream {
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    } else if address.ip().is_unspecified() {
        match address {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
    }
    if let Err(errno) = bind(socket.as_raw_fd(), &SockaddrStorage::from(address)) {
        if kind == SockType::Datagram {
            spares.put_back(family, socket);
        }
        return Err(errno.into());
    }
    if kind == SockType::Stream {
        listen(&socket, Backlog::new(1024)?)?;
    }
    Ok(socket)
}
