//! The thread that listens for kernel change notifications. It drains the netlink sockets, merges
//! events for the same object and delivers them to the subscriber. Lost events are reported as one
//! overflow event per kind of object.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::event::{KernelChangeEvent, KernelChangeKind, coalesce, decode_rtnetlink_event};
use super::transaction::NftChangeCollector;
use super::{Enqueued, KernelWatchOptions};
use crate::netlink::{NetlinkError, NetlinkSocket};
use crate::nftables::NftProcesses;
use crate::sys;

/// The maximum number of datagrams read from one socket before events are delivered.
const MAX_DATAGRAMS_PER_READ: usize = 256;
/// The interval between attempts to deliver events while the subscriber's queue is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Listener {
    route: Option<NetlinkSocket>,
    netfilter: Option<NetlinkSocket>,
    options: KernelWatchOptions,
    own: NftProcesses,
    transaction: NftChangeCollector,
    /// The kinds of kernel objects (e.g. routes) for which change events were dropped. A kind stays
    /// listed until the subscriber has received an overflow event for it.
    lost: Vec<KernelChangeKind>,
}

impl Listener {
    pub(super) fn new(
        route: Option<NetlinkSocket>,
        netfilter: Option<NetlinkSocket>,
        options: KernelWatchOptions,
        own: NftProcesses,
    ) -> Self {
        Self {
            route,
            netfilter,
            options,
            own,
            transaction: NftChangeCollector::default(),
            lost: Vec::new(),
        }
    }

    /// Delivers kernel events until `stop` is signalled, the subscriber closes or `poll` fails.
    pub(super) fn listen(
        &mut self,
        stop: BorrowedFd<'_>,
        sink: &mut dyn FnMut(KernelChangeEvent) -> Enqueued,
    ) {
        while self.wait(stop) {
            let mut events = Vec::new();
            self.read_route_events(&mut events);
            self.read_netfilter_events(&mut events);
            if !self.deliver(events, sink) {
                return;
            }
        }
    }

    fn wait(&self, stop: BorrowedFd<'_>) -> bool {
        let sockets = [&self.route, &self.netfilter];
        let mut fds = vec![stop];
        fds.extend(sockets.into_iter().flatten().map(AsFd::as_fd));
        let timeout = (!self.lost.is_empty()).then_some(RETRY_INTERVAL);
        match sys::poll_readable(&fds, timeout) {
            Ok(readable) => readable.first() == Some(&false),
            Err(_) => false,
        }
    }

    fn read_route_events(&mut self, events: &mut Vec<KernelChangeEvent>) {
        let Some(socket) = &mut self.route else {
            return;
        };
        for _ in 0..MAX_DATAGRAMS_PER_READ {
            let received = match socket.receive_notifications() {
                Ok(messages) if messages.is_empty() => return,
                outcome => outcome,
            };
            let decoded = received.map_err(drop).and_then(|messages| {
                messages
                    .iter()
                    .map(|message| decode_rtnetlink_event(message).map_err(drop))
                    .collect()
            });
            let decoded: Result<Vec<Option<KernelChangeEvent>>, ()> = decoded;
            match decoded {
                Ok(decoded) => decoded
                    .into_iter()
                    .flatten()
                    .for_each(|event| coalesce(events, event)),
                // A notification was lost or unreadable. Tell the subscriber to reread the state.
                Err(()) => mark_lost(&mut self.lost, &route_kinds(&self.options)),
            }
        }
    }

    fn read_netfilter_events(&mut self, events: &mut Vec<KernelChangeEvent>) {
        let Some(socket) = &mut self.netfilter else {
            return;
        };
        for _ in 0..MAX_DATAGRAMS_PER_READ {
            match socket.receive_notifications() {
                Ok(messages) if messages.is_empty() => return,
                Ok(messages) => {
                    for message in messages.iter().filter(|it| !self.own.has_port(it.port)) {
                        let ended = self.transaction.process(message, &self.options.nft_tables);
                        for event in ended {
                            coalesce(events, event);
                        }
                    }
                }
                Err(error) => {
                    debug_assert!(!matches!(error, NetlinkError::TimedOut));
                    self.transaction = NftChangeCollector::default();
                    mark_lost(&mut self.lost, &[KernelChangeKind::Nftables]);
                }
            }
        }
    }

    /// Passes kernel change events to `sink`. If earlier events were lost, an overflow event that
    /// reports the loss is sent first. Returns false if the receiver behind `sink` has closed its
    /// queue.
    fn deliver(
        &mut self,
        events: Vec<KernelChangeEvent>,
        sink: &mut dyn FnMut(KernelChangeEvent) -> Enqueued,
    ) -> bool {
        let mut still_lost = Vec::new();
        for kind in std::mem::take(&mut self.lost) {
            match sink(KernelChangeEvent::overflow(kind)) {
                Enqueued::Accepted => {}
                Enqueued::Full => still_lost.push(kind),
                Enqueued::Closed => return false,
            }
        }
        self.lost = still_lost;
        for event in events {
            let kind = event.kind;
            if self.lost.contains(&kind) {
                // Skip this event. The subscriber will be told that events of this kind were lost,
                // and will then reread all such objects.
                continue;
            }
            match sink(event) {
                Enqueued::Accepted => {}
                Enqueued::Full => self.lost.push(kind),
                Enqueued::Closed => return false,
            }
        }
        true
    }
}

fn route_kinds(options: &KernelWatchOptions) -> Vec<KernelChangeKind> {
    let kinds = [
        (options.links, KernelChangeKind::Link),
        (options.netconf, KernelChangeKind::Netconf),
        (options.addresses, KernelChangeKind::Address),
        (options.routes, KernelChangeKind::Route),
        (options.rules, KernelChangeKind::Rule),
        (options.neighbours, KernelChangeKind::Neighbour),
    ];
    kinds
        .into_iter()
        .filter(|(is_watched, _)| *is_watched)
        .map(|(_, kind)| kind)
        .collect()
}

fn mark_lost(lost: &mut Vec<KernelChangeKind>, kinds: &[KernelChangeKind]) {
    for kind in kinds {
        if !lost.contains(kind) {
            lost.push(*kind);
        }
    }
}
