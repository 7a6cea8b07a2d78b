//! Tests which of the kernel's entries each operation lists, replaces or deletes.

use super::*;

const CONFIRMED: u32 = 1 << 3;
const ASSURED: u32 = CONFIRMED | codec::SEEN_REPLY | codec::ASSURED;

fn with_socket(test: &str, body: impl FnOnce(&mut NetlinkSocket) + Send) {
    in_test_namespace(test, || {
        body(&mut NetlinkSocket::open(NetlinkProtocol::Netfilter).unwrap());
    });
}

/// An established connection from this client port to 11.0.0.1:80, which `server` answers.
fn tcp(port: u16, server: &str) -> ConntrackEntry {
    ConntrackEntry {
        protocol: TransportProtocol::Tcp,
        status: ASSURED,
        ..entry(end("10.0.0.9", port), end("11.0.0.1", 80), end(server, 80))
    }
}

fn insert(socket: &mut NetlinkSocket, entries: &[ConntrackEntry]) {
    for entry in entries {
        socket.request(&insertion(entry)).unwrap();
    }
}

fn client_ports(entries: &[ConntrackEntry]) -> Vec<u16> {
    let mut ports: Vec<_> = entries
        .iter()
        .map(|each| each.original.source.port)
        .collect();
    ports.sort_unstable();
    ports
}

fn whole_service() -> [DnatFlowFilter; 1] {
    [DnatFlowFilter::from_entry(&tcp(0, "10.0.0.1")).with_any_backend()]
}

#[test]
fn a_shared_dump_deletes_only_the_named_flows() {
    with_socket("a_shared_dump_deletes_only_the_named_flows", |socket| {
        let entries: Vec<_> = (1..=7).map(|n| tcp(n, &format!("10.0.1.{n}"))).collect();
        insert(socket, &entries);
        let flows: Vec<_> = entries[..6]
            .iter()
            .map(DnatFlowFilter::from_entry)
            .collect();
        assert_eq!(delete_entries(socket, &flows), Ok(6));
        let kept = list_entries(socket, &whole_service()).unwrap();
        assert_eq!(client_ports(&kept), [7]);
    });
}

#[test]
fn only_translated_tcp_counts_as_unreplied() {
    with_socket("only_translated_tcp_counts_as_unreplied", |socket| {
        let unreplied = |entry| ConntrackEntry {
            status: CONFIRMED,
            ..entry
        };
        insert(
            socket,
            &[
                unreplied(tcp(1, "10.0.0.1")),
                unreplied(tcp(2, "11.0.0.1")),
                tcp(3, "10.0.0.1"),
                unreplied(tcp(4, "10.0.0.2")),
                golden(),
            ],
        );
        assert_eq!(
            delete_unreplied_entries(socket, &[DnatFlowFilter::from_entry(&golden())]),
            Ok(0)
        );
        assert_eq!(delete_unreplied_entries(socket, &whole_service()), Ok(2));
        let kept = list_entries(socket, &whole_service()).unwrap();
        assert_eq!(client_ports(&kept), [2, 3]);
    });
}

#[test]
fn only_open_tcp_without_nat_is_untracked() {
    with_socket("only_open_tcp_without_nat_is_untracked", |socket| {
        let direct = |port| tcp(port, "11.0.0.1");
        let mut masqueraded = direct(7);
        masqueraded.reply.destination = end("10.0.0.1", 7);
        insert(
            socket,
            &[
                direct(1),
                masqueraded,
                tcp(2, "10.0.0.1"),
                ConntrackEntry {
                    is_over: true,
                    ..direct(3)
                },
                ConntrackEntry {
                    status: CONFIRMED,
                    ..direct(4)
                },
                ConntrackEntry {
                    zone: 1,
                    ..direct(5)
                },
                ConntrackEntry {
                    protocol: TransportProtocol::Udp,
                    ..direct(6)
                },
            ],
        );
        let open = direct(1).original;
        for (hosts, expected) in [(8..=9, vec![open]), (1..=9, vec![open]), (1..=8, vec![])] {
            let sources = hosts.map(|host| IpAddr::from([10, 0, 0, host])).collect();
            let found = list_direct_connections(socket, &sources).unwrap();
            assert_eq!(Vec::from_iter(found), expected);
        }
        assert_eq!(untrack_connections(socket, &[open]), Ok(1));
        assert_eq!(untrack_connections(socket, &[open]), Ok(0));
    });
}

#[test]
fn tracking_replaces_only_closed_entries() {
    with_socket("tracking_replaces_only_closed_entries", |socket| {
        let (open, new) = (tcp(1, "10.0.0.1"), tcp(3, "10.0.0.1"));
        let closed = ConntrackEntry {
            is_over: true,
            ..tcp(2, "10.0.0.1")
        };
        insert(socket, &[open, closed]);
        let tuples = [open, closed, new].map(|entry| entry.original);
        assert_eq!(track_established_connections(socket, &tuples, 60), Ok(2));
        let translated = list_entries(socket, &[DnatFlowFilter::from_entry(&open)]).unwrap();
        assert_eq!(client_ports(&translated), [1]);
    });
}
