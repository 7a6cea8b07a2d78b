//! Tests watches against the kernel in new namespaces. `ip` and `nft` make the external changes.

use std::process::Command;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use super::*;
use crate::fresh_namespace::in_test_namespace;
use crate::route::{LinkChange, Prefix, Route, RtnetlinkOperation, apply_rtnetlink_operations};

const DEADLINE: Duration = Duration::from_secs(10);

fn run_external(command: &str) {
    let mut words = command.split(' ');
    let status = Command::new(words.next().unwrap())
        .args(words)
        .status()
        .unwrap();
    assert!(status.success(), "{command}");
}

fn everything() -> KernelWatchOptions {
    KernelWatchOptions {
        routes: true,
        links: true,
        addresses: true,
        nft_tables: vec!["nsv".to_owned()],
        ..KernelWatchOptions::default()
    }
}

/// Starts a watch with a queue of `limit` events and waits until its subscription is active.
fn start_watch(
    namespace: &NamespaceThread,
    options: KernelWatchOptions,
    limit: usize,
) -> (KernelChangeWatch, Receiver<KernelChangeEvent>) {
    let (events, received) = sync_channel(limit);
    let sink = move |event| match events.try_send(event) {
        Ok(()) => Enqueued::Accepted,
        Err(std::sync::mpsc::TrySendError::Full(_)) => Enqueued::Full,
        Err(std::sync::mpsc::TrySendError::Disconnected(_)) => Enqueued::Closed,
    };
    let watch = KernelChangeWatch::start(namespace, options, sink).unwrap();
    namespace.run_now(|_| ());
    (watch, received)
}

fn wait_for(
    received: &Receiver<KernelChangeEvent>,
    kind: KernelChangeKind,
    subject: &str,
    is_removal: bool,
) -> Vec<KernelChangeEvent> {
    let mut before = Vec::new();
    loop {
        let event = received.recv_timeout(DEADLINE).unwrap_or_else(|_| {
            panic!("no event {kind:?} {subject} {is_removal}, only {before:?}")
        });
        if event
            == (KernelChangeEvent {
                kind,
                subject: subject.to_owned(),
                is_removal,
            })
        {
            return before;
        }
        before.push(event);
    }
}

fn route_operations(namespace: &NamespaceThread, operations: Vec<RtnetlinkOperation>) {
    let results = namespace
        .run_now(move |sockets| apply_rtnetlink_operations(sockets.route().unwrap(), &operations))
        .unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

fn blackhole(destination: &str) -> Route {
    Route {
        destination: destination.parse::<Prefix>().unwrap(),
        gateway: None,
        link_index: None,
        preferred_source: None,
        table: 254,
        protocol: 77,
        scope: 0,
        kind: 6,
        priority: None,
        is_onlink: false,
    }
}

#[test]
fn reports_external_changes() {
    in_test_namespace("reports_external_changes", || {
        let namespace = NamespaceThread::open(None).unwrap();
        let (watch, received) = start_watch(&namespace, everything(), 64);
        run_external("ip link add nsv-a type bridge");
        wait_for(&received, KernelChangeKind::Link, "nsv-a", false);
        run_external("ip addr add 10.9.0.1/24 dev nsv-a");
        wait_for(&received, KernelChangeKind::Address, "10.9.0.1/24", false);
        run_external("ip -6 addr add fd09::1/64 dev nsv-a");
        wait_for(&received, KernelChangeKind::Address, "fd09::1/64", false);
        run_external("ip route add blackhole 11.0.0.0/8");
        wait_for(&received, KernelChangeKind::Route, "11.0.0.0/8", false);
        run_external("ip route del blackhole 11.0.0.0/8");
        wait_for(&received, KernelChangeKind::Route, "11.0.0.0/8", true);
        run_external("nft add table inet nsv");
        wait_for(&received, KernelChangeKind::Nftables, "nsv", false);
        run_external("nft delete table inet nsv");
        wait_for(&received, KernelChangeKind::Nftables, "nsv", true);
        run_external("ip link del nsv-a");
        wait_for(&received, KernelChangeKind::Link, "nsv-a", true);
        watch.close();
        namespace.close();
    });
}

#[test]
fn reports_no_change_of_a_bridge_when_it_gains_a_port() {
    in_test_namespace("reports_no_change_of_a_bridge_when_it_gains_a_port", || {
        // A bridge without an address of its own would take that of its port.
        run_external("ip link add nsv-br address 02:00:00:00:00:01 type bridge");
        run_external("ip link add nsv-a type veth peer name nsv-b");
        let namespace = NamespaceThread::open(None).unwrap();
        let (watch, received) = start_watch(&namespace, everything(), 64);
        run_external("ip link set nsv-a master nsv-br");
        run_external("ip route add blackhole 11.0.0.0/8");
        let before = wait_for(&received, KernelChangeKind::Route, "11.0.0.0/8", false);
        assert!(before.iter().any(|event| event.subject == "nsv-a"));
        assert!(before.iter().all(|event| event.subject != "nsv-br"));
        watch.close();
        namespace.close();
    });
}

#[test]
fn ignores_its_own_changes() {
    in_test_namespace("ignores_its_own_changes", || {
        let namespace = NamespaceThread::open(None).unwrap();
        let (watch, received) = start_watch(&namespace, everything(), 64);
        let up = LinkChange {
            index: 1,
            is_up: Some(true),
            ..LinkChange::default()
        };
        let mine = blackhole("11.0.0.0/8");
        let delete = RtnetlinkOperation::DeleteRoute {
            route: mine.clone(),
        };
        route_operations(
            &namespace,
            vec![
                RtnetlinkOperation::AddRoute { route: mine },
                delete,
                RtnetlinkOperation::SetLink(up),
            ],
        );
        run_external("ip route add blackhole 12.0.0.0/8");
        let before = wait_for(&received, KernelChangeKind::Route, "12.0.0.0/8", false);
        let of_mine = |event: &KernelChangeEvent| event.subject == "11.0.0.0/8";
        assert!(!before.iter().any(of_mine), "{before:?}");
        watch.close();
        namespace.close();
    });
}

#[test]
fn reports_only_watched_tables() {
    in_test_namespace("reports_only_watched_tables", || {
        let namespace = NamespaceThread::open(None).unwrap();
        let options = KernelWatchOptions {
            nft_tables: vec!["nsv".to_owned()],
            ..KernelWatchOptions::default()
        };
        let (watch, received) = start_watch(&namespace, options, 64);
        run_external("nft add table inet foreign");
        run_external("nft add table ip nsv");
        run_external("nft add table inet nsv");
        let before = wait_for(&received, KernelChangeKind::Nftables, "nsv", false);
        assert_eq!(before, []);
        watch.close();
        namespace.close();
    });
}

#[test]
fn reports_an_overflow_to_a_slow_receiver() {
    in_test_namespace("reports_an_overflow_to_a_slow_receiver", || {
        let namespace = NamespaceThread::open(None).unwrap();
        let options = KernelWatchOptions {
            routes: true,
            ..KernelWatchOptions::default()
        };
        let (watch, received) = start_watch(&namespace, options, 1);
        let other = NamespaceThread::open(None).unwrap();
        let many = (0..2000).map(|number| {
            let route = blackhole(&format!("12.{}.{}.0/24", number / 256, number % 256));
            RtnetlinkOperation::AddRoute { route }
        });
        route_operations(&other, many.collect());
        wait_for(&received, KernelChangeKind::Overflow, "route", false);
        // Events are delivered again after the overflow.
        run_external("ip route add blackhole 13.0.0.0/8");
        let is_expected = |event: KernelChangeEvent| {
            event.subject == "13.0.0.0/8" || event.kind == KernelChangeKind::Overflow
        };
        while !is_expected(received.recv_timeout(DEADLINE).unwrap()) {}
        watch.close();
        other.close();
        namespace.close();
    });
}

#[test]
fn keeps_reporting_after_the_namespace_handle_is_closed() {
    in_test_namespace(
        "keeps_reporting_after_the_namespace_handle_is_closed",
        || {
            let namespace = NamespaceThread::open(None).unwrap();
            let (watch, received) = start_watch(&namespace, everything(), 4);
            namespace.close();
            // The namespace handle is now closed. Route changes must still be reported, because
            // `watch` has its own netlink sockets.
            run_external("ip route add blackhole 11.0.0.0/8");
            wait_for(&received, KernelChangeKind::Route, "11.0.0.0/8", false);
            drop(received);
            watch.close();
        },
    );
}
