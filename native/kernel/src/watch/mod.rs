//! Watches a network namespace for changes that the kernel or other processes make to links,
//! addresses, routes and nftables.
//!
//! Netlink multicast sockets are opened inside the namespace and read by a dedicated thread. A
//! socket filter drops the notifications about this process's own changes. If several notifications
//! about one object are waiting, they are merged into one event.

pub mod event;
mod listener;
mod transaction;

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use nix::sys::eventfd::{EfdFlags, EventFd};
use thiserror::Error;

use crate::errno::Errno;
use crate::namespace::{NamespaceError, NamespaceThread, NetlinkSockets};
use crate::netlink::{NetlinkError, NetlinkProtocol, NetlinkSocket};
pub use event::{KernelChangeEvent, KernelChangeKind};
use listener::Listener;
use transaction::NftChangeCollector;

const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
const GROUP_LINK: u32 = 1;
const GROUPS_NETCONF: [u32; 2] = [24, 25];
const GROUPS_ADDRESS: [u32; 2] = [5, 9];
const GROUPS_ROUTE: [u32; 2] = [7, 11];
const GROUPS_RULE: [u32; 2] = [8, 19];
const GROUP_NEIGHBOUR: u32 = 3;
const GROUP_TRAFFIC_CONTROL: u32 = 4;
const GROUP_NFTABLES: u32 = 7;

/// Selects the kinds of objects to watch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each selects multicast groups"
)]
pub struct KernelWatchOptions {
    /// Whether to report changes to IPv4 and IPv6 routes, in any routing table.
    pub routes: bool,
    /// Whether to report changes to network interfaces.
    pub links: bool,
    /// Whether to report changes to IPv4 and IPv6 addresses.
    pub addresses: bool,
    /// Whether to report changes to IPv4 and IPv6 policy routing rules.
    pub rules: bool,
    /// Whether to report changes to neighbour and FDB entries. On VXLAN devices, this includes
    /// navstar's own changes.
    pub neighbours: bool,
    /// Whether to report changes to per-interface IP settings such as `forwarding`.
    pub netconf: bool,
    /// Whether to report changes to qdiscs and tc filters, as link events without a subject.
    pub qdiscs: bool,
    /// The nf_tables tables to watch, e.g. `ip filter`. Tables of family `inet` have no prefix.
    /// The name `*` matches every table.
    pub nft_tables: Vec<String>,
}

/// The result of passing a kernel change event to the subscriber's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enqueued {
    /// The event was queued for the subscriber.
    Accepted,
    /// The event was dropped because the subscriber's queue is full. The subscriber later receives
    /// an overflow event that reports the loss.
    Full,
    /// The subscriber has closed its queue, so no further events are delivered.
    Closed,
}

/// A failure to start a watch.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WatchError {
    /// Creating the eventfd or a thread failed.
    #[error("failed to start watching the kernel")]
    System(#[source] Errno),
    /// The network namespace handle is closed, or too many operations are queued for it.
    #[error("failed to start watching the kernel")]
    Namespace(#[source] NamespaceError),
}

/// A subscription to kernel events, which ends when it is dropped.
#[derive(Debug)]
pub struct KernelChangeWatch {
    stop: Arc<EventFd>,
    ended: Receiver<()>,
}

impl KernelChangeWatch {
    /// Subscribes to changes in `namespace`, and calls `sink` for each on a dedicated thread. The
    /// subscription is active before any later read in that namespace runs, so a caller that
    /// subscribes first and then reads misses no change.
    ///
    /// # Errors
    /// Returns [`WatchError`]. A failure to open the sockets is not reported; the watch then
    /// delivers no events.
    pub fn start(
        namespace: &NamespaceThread,
        options: KernelWatchOptions,
        sink: impl FnMut(KernelChangeEvent) -> Enqueued + Send + 'static,
    ) -> Result<Self, WatchError> {
        let stop = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)
            .map(Arc::new)
            .map_err(|errno| WatchError::System(errno.into()))?;
        let (alive, ended) = sync_channel(1);
        let watch = Self {
            stop: Arc::clone(&stop),
            ended,
        };
        let job = move |sockets: &mut NetlinkSockets| {
            if let Ok(listener) = subscribe(sockets, options) {
                spawn(listener, stop, sink, alive);
            }
        };
        namespace.post(job).map_err(WatchError::Namespace)?;
        Ok(watch)
    }

    /// Stops the listener thread and, unlike `drop`, waits until its sockets are closed.
    pub fn close(self) {
        let _ = self.stop.write(1);
        let _ = self.ended.recv();
    }
}

impl Drop for KernelChangeWatch {
    fn drop(&mut self) {
        let _ = self.stop.write(1);
    }
}

/// Records the nf_tables transactions of other sockets, without a thread.
pub(crate) struct TableMonitor(NetlinkSocket);

impl TableMonitor {
    pub(crate) fn start(sockets: &mut NetlinkSockets) -> Result<Self, NetlinkError> {
        let own = sockets.netfilter()?.port();
        open_multicast(NetlinkProtocol::Netfilter, own, &[GROUP_NFTABLES]).map(Self)
    }

    /// Counts those that have changed `table`. After an overflow, the count may be too low.
    pub(crate) fn count_transactions(mut self, table: &str) -> usize {
        let (mut collector, tables) = (NftChangeCollector::default(), [table.to_owned()]);
        std::iter::from_fn(|| self.0.receive_notifications().ok())
            .take_while(|messages| !messages.is_empty())
            .flatten()
            .map(|message| collector.process(&message, &tables).len())
            .sum()
    }
}

fn subscribe(
    sockets: &mut NetlinkSockets,
    options: KernelWatchOptions,
) -> Result<Listener, NetlinkError> {
    let mut groups = Vec::new();
    groups.extend(options.links.then_some(GROUP_LINK));
    groups.extend(GROUPS_NETCONF.into_iter().filter(|_| options.netconf));
    groups.extend(GROUPS_ADDRESS.into_iter().filter(|_| options.addresses));
    groups.extend(GROUPS_ROUTE.into_iter().filter(|_| options.routes));
    groups.extend(GROUPS_RULE.into_iter().filter(|_| options.rules));
    groups.extend(options.neighbours.then_some(GROUP_NEIGHBOUR));
    groups.extend(options.qdiscs.then_some(GROUP_TRAFFIC_CONTROL));
    let route = if groups.is_empty() {
        None
    } else {
        Some(open_multicast(
            NetlinkProtocol::Route,
            sockets.route()?.port(),
            &groups,
        )?)
    };
    let netfilter = if options.nft_tables.is_empty() {
        None
    } else {
        Some(open_multicast(
            NetlinkProtocol::Netfilter,
            sockets.netfilter()?.port(),
            &[GROUP_NFTABLES],
        )?)
    };
    Ok(Listener::new(
        route,
        netfilter,
        options,
        sockets.nft_processes.clone(),
    ))
}

/// Opens a netlink socket that joins these multicast groups. It drops notifications of changes that
/// were made by the socket with the netlink port id `writer_port`.
fn open_multicast(
    protocol: NetlinkProtocol,
    writer_port: u32,
    groups: &[u32],
) -> Result<NetlinkSocket, NetlinkError> {
    let socket = NetlinkSocket::open(protocol)?;
    socket.set_buffers(None, Some(RECEIVE_BUFFER_BYTES))?;
    socket.ignore_changes_by(writer_port)?;
    for group in groups {
        socket.subscribe(*group)?;
    }
    Ok(socket)
}

fn spawn(
    mut listener: Listener,
    stop: Arc<EventFd>,
    mut sink: impl FnMut(KernelChangeEvent) -> Enqueued + Send + 'static,
    alive: SyncSender<()>,
) {
    let body = move || {
        listener.listen(stop.as_fd(), &mut sink);
        drop((listener, sink, stop));
        drop(alive);
    };
    // If the thread cannot be started, the watch delivers no events and reports no error.
    let _ = thread::Builder::new()
        .name("netns-watch".to_owned())
        .spawn(body);
}

#[cfg(test)]
mod tests;
