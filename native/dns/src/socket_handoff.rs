//! Hands the listening sockets to the next server process, so that queries queue in them during a
//! restart instead of being lost.
//!
//! Under systemd, the sockets go into its file descriptor store. Otherwise a standby process holds
//! them and takes over shortly after this process dies. In both cases the next server receives the
//! sockets through `LISTEN_FDS` and `LISTEN_FDNAMES`.
//!
//! **Source:** `sd_notify(3)` (FDSTORE), `sd_listen_fds(3)`

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use command_fds::{CommandFdExt, FdMapping};
use listenfd::ListenFd;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use parking_lot::Mutex;
use sd_notify::{NotifyState, notify, notify_with_fds};
use serde_json::json;

use crate::address::family_of;
use crate::log;

/// The first file descriptor number of inherited sockets (`SD_LISTEN_FDS_START`).
const FIRST_FD: i32 = 3;

/// The command-line flag that runs `navstar-dns` as a standby process. A standby holds copies of
/// the listening sockets, and becomes the DNS server if the running server dies.
pub const STANDBY_PROCESS_FLAG: &str = "--standby";

/// The size of each UDP socket's receive buffer. Queries wait in it while the DNS server restarts,
/// and it is large enough for one second at 10,000 queries per second.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;

/// The number of UDP sockets per address family that are created in advance.
const SPARE_SOCKETS_PER_FAMILY: usize = 8;

/// The TCP and UDP sockets of one address.
pub type TcpUdpListenSockets = (TcpListener, UdpSocket);

/// Keeps the listening sockets open while the DNS server restarts, by giving copies of them either
/// to systemd or to a standby child process.
pub enum RestartSocketHandoff {
    /// systemd keeps the listening sockets open, restarts the DNS server and passes the sockets to
    /// it.
    Systemd,
    /// Used without systemd. A standby child process holds copies of the listening sockets, and
    /// becomes the DNS server when this process dies.
    Standby {
        /// The path of the `navstar-dns` executable that is started as the standby process. After
        /// an upgrade, a newly started standby runs the new version from that path.
        program: PathBuf,
        /// This process's command-line arguments, which are also passed to the standby process.
        arguments: Vec<String>,
        /// The listening sockets to pass to the next server process, keyed by
        /// [`format_socket_fd_name`].
        sockets: Mutex<BTreeMap<String, OwnedFd>>,
        /// The unbound sockets from which the next server process creates further listeners.
        spares: SpareUdpSockets,
        /// The running standby child process, which replaces this DNS server if it dies.
        child: Mutex<Option<Child>>,
    },
}

/// Formats a socket's name for `LISTEN_FDNAMES`, such as `udp-198.51.100.1-53`. The colons of an
/// IPv6 address become underscores, because that variable is colon-separated.
#[must_use]
pub fn format_socket_fd_name(protocol: &str, address: SocketAddr) -> String {
    format!(
        "{protocol}-{}-{}",
        address.ip().to_string().replace(':', "_"),
        address.port()
    )
}

impl RestartSocketHandoff {
    /// Selects a standby child process, rather than systemd, to keep the listening sockets open
    /// across a restart. The child is started by the first call of [`Self::store`].
    #[must_use]
    pub fn standby(program: PathBuf, arguments: Vec<String>, spares: SpareUdpSockets) -> Self {
        Self::Standby {
            program,
            arguments,
            sockets: Mutex::default(),
            spares,
            child: Mutex::default(),
        }
    }

    /// Gives a copy of a listening socket to systemd or the standby process, so that it stays open
    /// while the DNS server restarts. A failure is only logged.
    pub fn store(&self, name: &str, socket: BorrowedFd<'_>) {
        let result = match self {
            Self::Systemd => notify_with_fds(
                &[NotifyState::FdStore, NotifyState::FdName(name)],
                &[socket],
            ),
            Self::Standby { sockets, .. } => socket.try_clone_to_owned().and_then(|socket| {
                sockets.lock().insert(name.to_owned(), socket);
                self.respawn_standby()
            }),
        };
        warn_on_error(result);
    }

    /// Closes the copy of a listening socket that systemd or the standby process holds for a
    /// restart.
    pub fn release(&self, name: &str) {
        warn_on_error(match self {
            Self::Systemd => notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)]),
            Self::Standby { sockets, .. } => {
                let released = sockets.lock().remove(name); // `respawn_standby` needs this lock.
                released.map_or(Ok(()), |_| self.respawn_standby())
            }
        });
    }

    /// Kills the standby child process. Otherwise it would treat an intentional shutdown as a crash
    /// and start serving DNS.
    pub fn cancel(&self) {
        if let Self::Standby { child, .. } = self {
            terminate(child.lock().take());
        }
    }

    /// Restarts the standby process. It inherits sockets only when it is spawned, so it must be
    /// restarted whenever the set of listening sockets changes.
    fn respawn_standby(&self) -> std::io::Result<()> {
        let Self::Standby {
            program,
            arguments,
            sockets,
            spares,
            child,
        } = self
        else {
            return Ok(());
        };
        let sockets = sockets.lock();
        let spares = spares.duplicate()?;
        let all = || {
            sockets
                .iter()
                .chain(spares.iter().map(|(name, socket)| (name, socket)))
        };
        let mut mappings = Vec::new();
        for (child_fd, (_, socket)) in (FIRST_FD..).zip(all()) {
            mappings.push(FdMapping {
                parent_fd: socket.try_clone()?,
                child_fd,
            });
        }
        let names: Vec<&str> = all().map(|(name, _)| name.as_str()).collect();
        // Without capabilities, this process cannot reach a program in another user's private
        // directory by its path.
        let is_hidden = program
            .metadata()
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        let mut command = Command::new(if is_hidden {
            Path::new("/proc/self/exe")
        } else {
            program
        });
        command
            .arg0(program)
            .arg(STANDBY_PROCESS_FLAG)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        command
            .env("LISTEN_FDS", names.len().to_string())
            .env("LISTEN_FDNAMES", names.join(":"));
        command
            .fd_mappings(mappings)
            .map_err(std::io::Error::other)?;
        let next = command.spawn()?;
        terminate(child.lock().replace(next));
        Ok(())
    }
}

fn terminate(child: Option<Child>) {
    if let Some(mut child) = child {
        let _ = child.kill(); // Fails only if the child has already exited.
        let _ = child.wait();
    }
}

fn warn_on_error(result: std::io::Result<()>) {
    if let Err(error) = result {
        log::warn(
            "socket handoff failed, queries may be lost on restart",
            json!({ "error": error.to_string() }),
        );
    }
}

/// Called in the standby process. Blocks until its parent, the running DNS server, exits. The exit
/// is detected as end of file on standard input, which is a pipe from the parent.
pub fn wait_for_parent_exit() {
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
}

/// The listening sockets inherited from the previous DNS server process.
#[derive(Default)]
pub struct InheritedSockets {
    /// The inherited UDP sockets, keyed by a name such as `udp-198.51.100.1-53`.
    pub udp: BTreeMap<String, UdpSocket>,
    /// The inherited TCP listeners, keyed by a name such as `tcp-198.51.100.1-53`.
    pub tcp: BTreeMap<String, TcpListener>,
}

impl InheritedSockets {
    /// Collects the listening sockets that this process inherited through systemd's socket
    /// activation protocol (`LISTEN_FDS`). `names` is the value of `LISTEN_FDNAMES`.
    #[must_use]
    pub fn from_environment(names: &str) -> Self {
        let mut sockets = ListenFd::from_env();
        let mut inherited = Self::default();
        for (index, name) in names.split(':').enumerate().take(sockets.len()) {
            // `try_clone` duplicates each inherited socket with close-on-exec set, so that it does
            // not leak into child processes.
            if let Ok(Some(socket)) = sockets.take_udp_socket(index) {
                let socket = socket.try_clone().map(|own| (name.to_owned(), own));
                inherited.udp.extend(socket);
            } else if let Ok(Some(listener)) = sockets.take_tcp_listener(index) {
                let listener = listener.try_clone().map(|own| (name.to_owned(), own));
                inherited.tcp.extend(listener);
            }
        }
        inherited
    }

    /// Takes the inherited TCP and UDP sockets for `address` out of this collection. Returns `None`
    /// unless both were inherited.
    pub fn take(&mut self, address: SocketAddr) -> Option<TcpUdpListenSockets> {
        let tcp = self.tcp.remove(&format_socket_fd_name("tcp", address));
        tcp.zip(self.udp.remove(&format_socket_fd_name("udp", address)))
    }
}

/// Unbound UDP sockets with large receive buffers. A buffer above `net.core.rmem_max` requires
/// `CAP_NET_ADMIN`, so the server creates these sockets before it drops that capability. A standby
/// process never has the capability, and inherits them instead. Clones share the sockets.
#[derive(Clone, Default)]
pub struct SpareUdpSockets(Arc<Mutex<Vec<(AddressFamily, OwnedFd)>>>);

impl SpareUdpSockets {
    /// Creates the sockets. The result is empty if this process lacks `CAP_NET_ADMIN`.
    #[must_use]
    pub fn create() -> Self {
        let families = [AddressFamily::Inet, AddressFamily::Inet6].repeat(SPARE_SOCKETS_PER_FAMILY);
        let sockets = families.into_iter().filter_map(|family| {
            let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None).ok()?;
            setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES).ok()?;
            Some((family, socket))
        });
        Self(Arc::new(Mutex::new(sockets.collect())))
    }

    /// Takes over the inherited sockets that the previous server has not bound.
    pub fn adopt(&self, inherited: &mut InheritedSockets) {
        let mut spares = self.0.lock();
        for (name, socket) in std::mem::take(&mut inherited.udp) {
            match socket.local_addr() {
                Ok(address) if address.port() == 0 => {
                    spares.push((family_of(address), socket.into()));
                }
                _ => drop(inherited.udp.insert(name, socket)),
            }
        }
    }

    /// Returns copies of the sockets for a standby process, with names for `LISTEN_FDNAMES`.
    fn duplicate(&self) -> std::io::Result<Vec<(String, OwnedFd)>> {
        let spares = self.0.lock();
        let numbered = spares.iter().enumerate();
        numbered
            .map(|(index, (_, socket))| Ok((format!("spare-{index}"), socket.try_clone()?)))
            .collect()
    }

    /// Returns a spare socket or, if none is left, a new one with the largest permitted buffer.
    pub(crate) fn take(&self, family: AddressFamily) -> std::io::Result<OwnedFd> {
        let mut spares = self.0.lock();
        if let Some(position) = spares.iter().position(|(each, _)| *each == family) {
            return Ok(spares.swap_remove(position).1);
        }
        let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES)?;
        Ok(socket)
    }

    /// Keeps a socket that could not be bound for the next attempt.
    pub(crate) fn put_back(&self, family: AddressFamily, socket: OwnedFd) {
        self.0.lock().push((family, socket));
    }
}
