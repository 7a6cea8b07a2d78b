//! Terminates connections in all network namespaces that a cgroup's processes use.
//!
//! A socket stays in the namespace in which it was opened, even if its owner moves. Only namespaces
//! that currently contain a process of the cgroup are searched.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;

use nix::sched::{CloneFlags, setns};

use super::client::{self, SocketSelection};
use super::error::SockDiagError;
use crate::connection::TransportProtocol;
use crate::errno::Errno;
use crate::namespace::NamespaceError;
use crate::netlink::{NetlinkProtocol, NetlinkSocket};

/// The numbers of sockets that were reconnected and destroyed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TerminatedSocketCounts {
    /// The number of sockets that were reconnected to a new address.
    pub reconnected: usize,
    /// The number of sockets that were destroyed.
    pub destroyed: usize,
}

/// A network namespace and the cgroup's processes in it.
struct Namespace {
    /// A `/proc` path that refers to the network namespace, e.g. `/proc/42/ns/net`.
    path: PathBuf,
    processes: Vec<i32>,
}

/// Reconnects or destroys the sockets in `targets`. It searches every network namespace that has a
/// process in the cgroup or its descendants, and stops once all targets are handled. The search
/// runs on a temporary thread, because `setns` changes the namespace of the calling thread.
///
/// # Errors
/// Returns [`SockDiagError`]. Some targets may already have been handled.
pub fn terminate_sockets_in_cgroup(
    cgroup: &Path,
    transport: TransportProtocol,
    targets: SocketSelection,
) -> Result<TerminatedSocketCounts, SockDiagError> {
    thread::scope(|scope| {
        let body = || terminate_in_namespaces(&list_namespaces(cgroup)?, transport, targets);
        let thread = thread::Builder::new()
            .name("sock-diag".to_owned())
            .spawn_scoped(scope, body)
            .map_err(|error| NamespaceError::Thread {
                source: to_errno(&error),
            })?;
        thread.join().unwrap_or(Err(NamespaceError::Closed.into()))
    })
}

fn terminate_in_namespaces(
    namespaces: &[Namespace],
    transport: TransportProtocol,
    mut targets: SocketSelection,
) -> Result<TerminatedSocketCounts, SockDiagError> {
    let mut all = TerminatedSocketCounts::default();
    for Namespace { path, processes } in namespaces {
        if targets.0.is_empty() {
            break;
        }
        if !enter(path)? {
            continue;
        }
        let mut netlink = NetlinkSocket::open(NetlinkProtocol::SockDiag).map_err(|source| {
            let operation = "list sockets";
            SockDiagError::Netlink { operation, source }
        })?;
        let counts = client::terminate_sockets(&mut netlink, transport, &mut targets, processes)?;
        all.reconnected += counts.reconnected;
        all.destroyed += counts.destroyed;
    }
    Ok(all)
}

/// Moves this thread into the network namespace at `path`, e.g. `/proc/42/ns/net`. Returns false if
/// that process has exited.
fn enter(path: &Path) -> Result<bool, SockDiagError> {
    let failed = |operation, source| NamespaceError::Enter {
        operation,
        path: path.to_owned(),
        source,
    };
    match fs::File::open(path).map_err(Errno::from) {
        Err(Errno(libc::ENOENT | libc::ESRCH)) => Ok(false),
        Err(errno) => Err(failed("open", errno).into()),
        Ok(file) => {
            setns(file, CloneFlags::CLONE_NEWNET).map_err(|errno| failed("setns", errno.into()))?;
            Ok(true)
        }
    }
}

fn list_namespaces(cgroup: &Path) -> Result<Vec<Namespace>, SockDiagError> {
    let mut processes = Vec::new();
    read_processes(cgroup, &mut processes).map_err(|error| SockDiagError::Cgroup {
        path: cgroup.to_owned(),
        source: to_errno(&error),
    })?;
    let mut namespaces = HashMap::new();
    for process in processes {
        let path = PathBuf::from(format!("/proc/{process}/ns/net"));
        // The process has exited in the meantime.
        let Ok(name) = fs::read_link(&path) else {
            continue;
        };
        let namespace = namespaces.entry(name).or_insert_with(|| Namespace {
            path,
            processes: Vec::new(),
        });
        namespace.processes.push(process);
    }
    Ok(namespaces.into_values().collect())
}

/// Collects the processes of a cgroup and its descendants, tolerating concurrent removal of
/// cgroups.
fn read_processes(cgroup: &Path, processes: &mut Vec<i32>) -> io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            match read_processes(&entry.path(), processes) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    // A threaded cgroup has no readable process list; its processes appear in an ancestor.
    if let Ok(text) = fs::read_to_string(cgroup.join("cgroup.procs")) {
        processes.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
    }
    Ok(())
}

fn to_errno(error: &io::Error) -> Errno {
    Errno(error.raw_os_error().unwrap_or(libc::EIO))
}
