//! Tests the `sock_diag` codec, and destroys and reconnects real sockets in new namespaces.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;

use super::cgroup::{TerminatedSocketCounts, terminate_sockets_in_cgroup};
use super::client::{
    SocketSelection, WILDCARD_SOCKET_COOKIE, check_socket_destroy_support, list_sockets,
    terminate_sockets,
};
use super::codec::{AddressFamily, build_destroy_request, build_list_request, decode_socket};
use crate::connection::{Endpoint, TransportProtocol};
use crate::fresh_namespace::in_test_namespace;
use crate::netlink::{NetlinkProtocol, NetlinkSocket};

fn peer(text: &str) -> Endpoint {
    let address: std::net::SocketAddr = text.parse().unwrap();
    Endpoint {
        address: address.ip(),
        port: address.port(),
    }
}

fn open() -> NetlinkSocket {
    let up = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status();
    assert!(up.unwrap().success());
    NetlinkSocket::open(NetlinkProtocol::SockDiag).unwrap()
}

#[test]
fn a_dump_request_selects_connected_sockets() {
    let request = build_list_request(
        TransportProtocol::Udp,
        AddressFamily::V6,
        super::codec::connected(TransportProtocol::Udp),
    );
    assert_eq!(request.payload.len(), 56);
    assert_eq!(
        request.payload.get(..8),
        Some(&[10, 17, 2, 0, 2, 0, 0, 0][..])
    );
    assert_eq!(
        build_list_request(
            TransportProtocol::Tcp,
            AddressFamily::V4,
            super::codec::connected(TransportProtocol::Tcp)
        )
        .payload
        .get(4..8),
        Some(&0xb36_u32.to_ne_bytes()[..])
    );
}

#[test]
fn a_destroy_request_reuses_the_decoded_socket_id() {
    let mut response = vec![10, 1, 0, 0];
    response.extend([0x1f, 0x90, 0x00, 0x50]);
    response.extend("fd00::1".parse::<std::net::Ipv6Addr>().unwrap().octets());
    response.extend(
        "::ffff:10.0.0.2"
            .parse::<std::net::Ipv6Addr>()
            .unwrap()
            .octets(),
    );
    response.extend([3, 0, 0, 0]);
    response.extend(7_u32.to_ne_bytes());
    response.extend(1_u32.to_ne_bytes());
    response.extend([0; 20]);
    let read = decode_socket(&response).unwrap();
    assert_eq!(
        (read.cookie, read.peer),
        (0x1_0000_0007, peer("10.0.0.2:80"))
    );
    assert_eq!(read.local, peer("[fd00::1]:8080"));
    assert!(read.is_open());
    let request = build_destroy_request(TransportProtocol::Udp, &read);
    assert_eq!(request.payload.get(8..), response.get(4..52));
    assert_eq!(request.payload.len(), 56);
    for length in 0..52 {
        assert_eq!(decode_socket(&response[..length]), None);
    }
}

fn counts(reconnected: usize, destroyed: usize) -> TerminatedSocketCounts {
    TerminatedSocketCounts {
        reconnected,
        destroyed,
    }
}

/// Opens a connected UDP socket and returns it with its cookie.
fn connected(netlink: &mut NetlinkSocket, to: std::net::SocketAddr) -> (UdpSocket, u64) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(to).unwrap();
    let port_be = socket.local_addr().unwrap().port().to_be_bytes();
    let found = list_sockets(netlink, TransportProtocol::Udp).unwrap();
    let own = found.iter().find(|each| each.id[..2] == port_be);
    (socket, own.unwrap().cookie)
}

#[test]
fn only_the_named_udp_socket_is_destroyed() {
    in_test_namespace("only_the_named_udp_socket_is_destroyed", || {
        let mut netlink = open();
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = server.local_addr().unwrap();
        let (target, cookie) = connected(&mut netlink, to);
        let (other, _) = connected(&mut netlink, to);
        let mut terminate = |peer| {
            let mut targets = SocketSelection(BTreeMap::from([((cookie, peer), None)]));
            terminate_sockets(&mut netlink, TransportProtocol::Udp, &mut targets, &[])
        };
        assert_eq!(terminate(peer("127.0.0.1:9")), Ok(counts(0, 0)));
        assert_eq!(terminate(peer(&to.to_string())), Ok(counts(0, 1)));
        assert_eq!(terminate(peer(&to.to_string())), Ok(counts(0, 0)));
        let error = target.recv(&mut [0; 8]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ECONNABORTED));
        assert_eq!(
            target.send(b"x").unwrap_err().raw_os_error(),
            Some(libc::EDESTADDRREQ)
        );
        assert_eq!(other.send(b"x").unwrap(), 1);
        assert_eq!(server.recv(&mut [0; 8]).unwrap(), 1);
    });
}

#[test]
fn reconnects_udp_sockets_of_known_processes() {
    in_test_namespace("reconnects_udp_sockets_of_known_processes", || {
        let mut netlink = open();
        let [old, new] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let [from, to] = [&old, &new].map(|server| server.local_addr().unwrap());
        let (named, cookie) = connected(&mut netlink, from);
        let (other, _) = connected(&mut netlink, from);
        let _third = connected(&mut netlink, from);
        let [from, new_peer] = [from, to].map(|address| peer(&address.to_string()));
        let mut terminate = |cookie, processes: &[i32]| {
            let mut targets = SocketSelection(BTreeMap::from([((cookie, from), Some(new_peer))]));
            terminate_sockets(
                &mut netlink,
                TransportProtocol::Udp,
                &mut targets,
                processes,
            )
        };
        let own = [std::process::id().try_into().unwrap()];
        assert_eq!(terminate(cookie, &own), Ok(counts(1, 0)));
        assert_eq!(named.peer_addr().unwrap(), to);
        assert_eq!(
            terminate(WILDCARD_SOCKET_COOKIE, &[]),
            Ok(counts(0, 0)),
            "the owner is unknown"
        );
        assert_eq!(terminate(WILDCARD_SOCKET_COOKIE, &own), Ok(counts(2, 0)));
        assert_eq!(other.send(b"x").unwrap(), 1);
        assert_eq!(
            new.recv_from(&mut [0; 8]).unwrap().1,
            other.local_addr().unwrap()
        );
    });
}

#[test]
fn a_tcp_connection_is_destroyed_on_both_sides() {
    in_test_namespace("a_tcp_connection_is_destroyed_on_both_sides", || {
        let mut netlink = open();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(to).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        let found = list_sockets(&mut netlink, TransportProtocol::Tcp).unwrap();
        let of_client = found.iter().find(|each| each.peer == peer(&to.to_string()));
        let cookie = of_client.unwrap().cookie;
        let mut targets =
            SocketSelection(BTreeMap::from([((cookie, peer(&to.to_string())), None)]));
        assert_eq!(
            terminate_sockets(&mut netlink, TransportProtocol::Tcp, &mut targets, &[]),
            Ok(counts(0, 1))
        );
        assert!(client.write_all(b"x").is_err());
        let error = accepted.read(&mut [0; 8]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ECONNRESET));
        assert!(TcpStream::connect(to).is_ok());
    });
}

#[test]
fn the_probe_succeeds_for_tcp_and_udp() {
    in_test_namespace("the_probe_succeeds_for_tcp_and_udp", || {
        for transport in [TransportProtocol::Tcp, TransportProtocol::Udp] {
            assert_eq!(check_socket_destroy_support(&mut open(), transport), Ok(()));
        }
    });
}

#[test]
fn searches_the_namespaces_of_nested_cgroups() {
    in_test_namespace("searches_the_namespaces_of_nested_cgroups", || {
        let mut netlink = open();
        let (_socket, cookie) = connected(&mut netlink, "127.0.0.1:9".parse().unwrap());
        let cgroup = tempfile::TempDir::new().unwrap();
        let terminate = |new_peer| {
            let targets = BTreeMap::from([((cookie, peer("127.0.0.1:9")), new_peer)]);
            terminate_sockets_in_cgroup(
                cgroup.path(),
                TransportProtocol::Udp,
                SocketSelection(targets),
            )
        };
        assert_eq!(terminate(None), Ok(counts(0, 0)), "the cgroup is empty");

        // Only this thread is in the test's namespace. The process before it has exited.
        let thread = std::fs::read_link("/proc/thread-self").unwrap();
        let processes = format!("{}\n{}\n", i32::MAX, thread.file_name().unwrap().display());
        std::fs::create_dir(cgroup.path().join("task")).unwrap();
        std::fs::write(cgroup.path().join("task/cgroup.procs"), processes).unwrap();
        let same_peer = Some(peer("127.0.0.1:9"));
        assert_eq!(terminate(same_peer), Ok(counts(0, 0)));
        assert_eq!(terminate(None), Ok(counts(0, 1)));
    });
}
