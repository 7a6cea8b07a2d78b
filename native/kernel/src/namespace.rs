//! Runs jobs inside a network namespace. Each namespace has one named thread, which enters it once
//! and then runs jobs sequentially.
//!
//! A socket stays in the namespace in which it was opened, regardless of the thread that uses it
//! later. Opening all sockets on this thread means that callers never have to switch namespaces.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::getsockopt;
use thiserror::Error;

use crate::errno::Errno;
use crate::ipvs;
use crate::netlink::{NetlinkError, NetlinkProtocol, NetlinkSocket};
use crate::nftables::NftProcesses;
use crate::sys::sockopt::NetnsCookie;

/// The maximum number of operations that can wait for a network namespace's worker thread. Further
/// ones fail with [`NamespaceError::Busy`].
const QUEUE_LIMIT: usize = 1024;

type Job = Box<dyn FnOnce(&mut NetlinkSockets) + Send>;

/// A failure to open a network namespace or to queue an operation for its worker thread.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NamespaceError {
    /// The namespace could not be entered.
    #[error("{operation} of network namespace {} failed", .path.display())]
    Enter {
        /// The system call that failed: `open` or `setns`.
        operation: &'static str,
        /// The namespace's path, e.g. `/run/netns/blue`.
        path: PathBuf,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The worker thread that runs operations inside the network namespace could not be started.
    #[error("failed to start the thread of the network namespace")]
    Thread {
        /// The errno of the thread creation.
        #[source]
        source: Errno,
    },
    /// Too many operations are already queued for this network namespace.
    #[error("{QUEUE_LIMIT} jobs are waiting for the network namespace")]
    Busy,
    /// The network namespace handle was closed, or a panic ended its worker thread.
    #[error("the network namespace is closed")]
    Closed,
}

/// The netlink sockets of one network namespace. Each is opened on first use.
#[derive(Debug, Default)]
pub struct NetlinkSockets {
    route: Option<NetlinkSocket>,
    netfilter: Option<NetlinkSocket>,
    ipvs: Option<ipvs::IpvsClient>,
    pub(crate) nft_processes: NftProcesses,
}

impl NetlinkSockets {
    /// The rtnetlink socket.
    ///
    /// # Errors
    /// Returns the same errors as [`NetlinkSocket::open`].
    pub fn route(&mut self) -> Result<&mut NetlinkSocket, NetlinkError> {
        get_or_open(&mut self.route, NetlinkProtocol::Route)
    }

    /// The cookie by which BPF programs identify this namespace, or `None` before Linux 5.14.
    ///
    /// # Errors
    /// Returns the same errors as [`NetlinkSocket::open`].
    pub fn cookie(&mut self) -> Result<Option<u64>, NetlinkError> {
        Ok(getsockopt(self.route()?, NetnsCookie).ok())
    }

    /// The netfilter socket, through which all our nf_tables changes in this namespace are made.
    ///
    /// # Errors
    /// Returns the same errors as [`NetlinkSocket::open`].
    pub fn netfilter(&mut self) -> Result<&mut NetlinkSocket, NetlinkError> {
        get_or_open(&mut self.netfilter, NetlinkProtocol::Netfilter)
    }

    /// The IPVS client, through which all our IPVS changes in this namespace are made.
    ///
    /// # Errors
    /// Returns the same errors as [`ipvs::IpvsClient::open`].
    pub fn ipvs(&mut self) -> Result<&mut ipvs::IpvsClient, NetlinkError> {
        match &mut self.ipvs {
            Some(client) => Ok(client),
            slot @ None => Ok(slot.insert(ipvs::IpvsClient::open()?)),
        }
    }
}

fn get_or_open(
    slot: &mut Option<NetlinkSocket>,
    protocol: NetlinkProtocol,
) -> Result<&mut NetlinkSocket, NetlinkError> {
    match slot {
        Some(socket) => Ok(socket),
        None => Ok(slot.insert(NetlinkSocket::open(protocol)?)),
    }
}

/// A handle to a worker thread that runs closures inside one network namespace. Dropping the handle
/// stops the thread after all queued closures have run.
#[derive(Debug)]
pub struct NamespaceThread {
    jobs: SyncSender<Job>,
    ended: Receiver<()>,
}

impl NamespaceThread {
    /// Opens a namespace by path, e.g. `/run/netns/blue`, or the calling thread's own for `None`.
    /// Blocks until the new thread has entered it.
    ///
    /// # Errors
    /// Returns [`NamespaceError::Enter`] or [`NamespaceError::Thread`].
    pub fn open(path: Option<&Path>) -> Result<Self, NamespaceError> {
        let (ready, outcome) = sync_channel(1);
        Self::open_then(path, move |namespace| drop(ready.send(namespace)))?;
        outcome.recv().map_err(|_| NamespaceError::Closed)?
    }

    /// Opens a network namespace without blocking, and calls `ready` with the result on the
    /// namespace's new thread.
    ///
    /// # Errors
    /// Returns [`NamespaceError::Thread`]; `ready` is not called then.
    pub fn open_then(
        path: Option<&Path>,
        ready: impl FnOnce(Result<Self, NamespaceError>) + Send + 'static,
    ) -> Result<(), NamespaceError> {
        let path = path.map(Path::to_owned);
        let name = path.as_deref().and_then(Path::file_name).map_or_else(
            || "netns-own".to_owned(),
            |name| format!("netns-{}", name.to_string_lossy().replace('\0', "")),
        );
        let body = move || {
            if let Err(error) = path.as_deref().map_or(Ok(()), enter) {
                return ready(Err(error));
            }
            let (jobs, queue) = sync_channel::<Job>(QUEUE_LIMIT);
            let (_alive, ended) = sync_channel(1);
            ready(Ok(Self { jobs, ended }));
            let mut sockets = NetlinkSockets::default();
            while let Ok(job) = queue.recv() {
                job(&mut sockets);
            }
            // Close the netlink sockets before this worker thread signals its exit. A caller of
            // `close` waits for that signal and expects the sockets to be gone.
            drop(sockets);
        };
        thread::Builder::new()
            .name(name)
            .spawn(body)
            .map(drop)
            .map_err(|error| NamespaceError::Thread {
                source: Errno(error.raw_os_error().unwrap_or(libc::EAGAIN)),
            })
    }

    /// Queues a closure to run inside the network namespace, and returns immediately.
    ///
    /// # Errors
    /// Returns [`NamespaceError::Busy`] or [`NamespaceError::Closed`]; the job is dropped then.
    pub fn post(
        &self,
        job: impl FnOnce(&mut NetlinkSockets) + Send + 'static,
    ) -> Result<(), NamespaceError> {
        self.jobs
            .try_send(Box::new(job))
            .map_err(|error| match error {
                TrySendError::Full(_) => NamespaceError::Busy,
                TrySendError::Disconnected(_) => NamespaceError::Closed,
            })
    }

    /// Runs a closure inside the network namespace and waits for its result. Only tests use it.
    #[cfg(test)]
    pub(crate) fn run_now<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut NetlinkSockets) -> T + Send + 'static,
    ) -> T {
        let (sender, receiver) = sync_channel(1);
        self.post(move |sockets| sender.send(job(sockets)).unwrap_or_default())
            .expect("queue");
        receiver.recv().expect("result")
    }

    /// Stops the worker thread and waits until its netlink sockets are closed.
    pub fn close(self) {
        drop(self.jobs);
        let _ = self.ended.recv();
    }
}

fn enter(path: &Path) -> Result<(), NamespaceError> {
    let failed = |operation, source| NamespaceError::Enter {
        operation,
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(|error| failed("open", error.into()))?;
    setns(file, CloneFlags::CLONE_NEWNET).map_err(|errno| failed("setns", errno.into()))
}

#[cfg(test)]
mod tests;
