//! Tests that traffic to a VIP without backends, or to an unknown address in a VIP range, is
//! refused immediately, with and without `bpf_set_retval`.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use super::fixture::{BpfTestFixture, with_fixture};
use super::service::{LoadBalancerBpfMaps, TCP, UDP, read_bpf_stats_counter};

/// Shorter than TCP's initial retransmission timeout of 1 s (RFC 6298, section 2.1), so the first
/// packet must be refused. The kernel queues the refusal even while this thread is not running.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(900);

const NO_BACKEND: [&str; 3] = ["11.0.0.1:80", "[fd01:c::1]:80", "[::ffff:11.0.0.1]:80"];
const NO_VIP: [&str; 3] = ["11.0.0.2:80", "[fd01:c::2]:80", "[::ffff:11.0.0.2]:80"];

fn prepare(
    fixture: &BpfTestFixture,
    has_set_retval: bool,
) -> navstar_kernel::bpf::object::LoadedBpfObject {
    let mut object = fixture.load(has_set_retval);
    fixture.attach(&mut object);
    let mut services = LoadBalancerBpfMaps::open(&object);
    for vip in [NO_BACKEND[0], NO_BACKEND[1]] {
        for protocol in [TCP, UDP] {
            services.write(vip.parse().unwrap(), protocol, None);
        }
    }
    services.reserve(0, "11.0.0.0".parse().unwrap(), 8);
    services.reserve(7, "fd01:c::".parse().unwrap(), 64);
    object
}

fn udp_for(fixture: &BpfTestFixture, destination: SocketAddr) -> UdpSocket {
    let any = if destination.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let socket = fixture.in_cgroup(|| UdpSocket::bind(any).unwrap());
    socket.set_read_timeout(Some(REFUSAL_TIMEOUT)).unwrap();
    socket
}

#[test]
fn refuses_tcp_without_a_backend_immediately() {
    with_fixture("refuses_tcp_without_a_backend_immediately", |fixture| {
        for has_set_retval in [true, false] {
            let object = prepare(fixture, has_set_retval);
            let before = (
                read_bpf_stats_counter(&object, 1),
                read_bpf_stats_counter(&object, 2),
            );
            for destination in [NO_BACKEND, NO_VIP].concat() {
                let destination: SocketAddr = destination.parse().unwrap();
                let outcome =
                    fixture.in_cgroup(|| TcpStream::connect_timeout(&destination, REFUSAL_TIMEOUT));
                assert_eq!(
                    outcome.unwrap_err().kind(),
                    ErrorKind::ConnectionRefused,
                    "{destination} {has_set_retval}"
                );
            }
            assert_eq!(read_bpf_stats_counter(&object, 1) - before.0, 3);
            assert_eq!(read_bpf_stats_counter(&object, 2) - before.1, 3);
        }
    });
}

#[test]
fn refuses_connected_udp_without_a_backend_immediately() {
    with_fixture(
        "refuses_connected_udp_without_a_backend_immediately",
        |fixture| {
            for has_set_retval in [true, false] {
                let _object = prepare(fixture, has_set_retval);
                for destination in [NO_BACKEND, NO_VIP].concat() {
                    let destination: SocketAddr = destination.parse().unwrap();
                    let socket = udp_for(fixture, destination);
                    socket.connect(destination).unwrap();
                    let refused = socket.send(b"ping").and_then(|_| socket.recv(&mut [0; 4]));
                    assert_eq!(
                        refused.unwrap_err().kind(),
                        ErrorKind::ConnectionRefused,
                        "{destination} {has_set_retval}"
                    );
                }
            }
        },
    );
}

#[test]
fn refuses_a_datagram_without_a_backend_immediately() {
    with_fixture(
        "refuses_a_datagram_without_a_backend_immediately",
        |fixture| {
            for (has_set_retval, kind) in [
                (true, ErrorKind::ConnectionRefused),
                (false, ErrorKind::PermissionDenied),
            ] {
                let _object = prepare(fixture, has_set_retval);
                for destination in [NO_BACKEND, NO_VIP].concat() {
                    let destination: SocketAddr = destination.parse().unwrap();
                    let socket = udp_for(fixture, destination);
                    let outcome = socket.send_to(b"ping", destination);
                    assert_eq!(outcome.unwrap_err().kind(), kind, "{destination}");
                }
            }
        },
    );
}

#[test]
fn never_selects_a_removed_backend_or_one_of_the_other_family() {
    with_fixture(
        "never_selects_a_removed_backend_or_one_of_the_other_family",
        |fixture| {
            let object = prepare(fixture, true);
            let listener = TcpListener::bind("[::1]:0").unwrap();
            let backend = Some(listener.local_addr().unwrap());
            let vip: SocketAddr = "11.0.0.9:80".parse().unwrap();
            let mut services = LoadBalancerBpfMaps::open(&object);
            services.write(vip, TCP, backend);
            let refused = fixture.in_cgroup(|| TcpStream::connect(vip)).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

            let vip: SocketAddr = "[fd01:c::9]:80".parse().unwrap();
            services.write(vip, TCP, backend);
            fixture.in_cgroup(|| TcpStream::connect(vip)).unwrap();
            let mut members = object.map("members").unwrap().try_clone().unwrap();
            let keys = members.dump().unwrap().keys;
            assert_eq!(members.delete(&keys).unwrap(), Vec::<i32>::new());
            let retries = read_bpf_stats_counter(&object, 3);
            let refused = fixture.in_cgroup(|| TcpStream::connect(vip)).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            assert_eq!(read_bpf_stats_counter(&object, 3) - retries, 3);
        },
    );
}
