//! Tests the decoders with responses that Linux 6.1 sent to `ipvsadm -Ln`. Each capture starts at
//! the generic netlink header.

use super::super::decode;
use super::*;

/// The kernel's dump of the service from `ipvsadm -A -t 11.0.0.1:80 -s wlc -p 300 -M
/// 255.255.255.0`.
const TCP: &str = "010100005401010006000100020000000600020006000000140003000b000001000000000000000000\
    000000060004000050000008000600776c63000c00070003000000ffffffff080008002c01000008000900ffffff00";
/// The kernel's dump of the fwmark service from `ipvsadm -A -f 7 -s sh -b sh-fallback`.
const MARK: &str = "010100003c0101000600010002000000080005000700000007000600736800000c0007000a000000ffff\
    ffff080008000000000008000900ffffffff";
/// The kernel's dump of the destination from `ipvsadm -a -t 11.0.0.1:80 -r 10.0.0.1:8080 -m -w 3 -x
/// 100 -y 50`.
const DESTINATION: &str = "050100007c000200140001000a000001000000000000000000000000060002001f9000000800\
    030000000000080004000300000005000d000000000006000e000000000006000f000000000008000500640000000800\
    060032000000080007000100000008000800020000000800090003000000";
/// An IPVS statistics attribute in the 32-bit format of kernels before 4.1, with 9 connections and
/// 7 incoming packets.
const NARROW: &str = "14000a0008000100090000000800020007000000";
/// A 64-bit statistics attribute with a connection count of 2^32 + 2.
const WIDE: &str = "10000c000c0001000200000001000000";

/// Concatenates hex strings into a message and fixes the length of its outer attribute.
fn message(parts: &[&str]) -> Vec<u8> {
    let hex = parts.concat();
    let mut bytes: Vec<u8> = hex
        .as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect();
    let length = u16::try_from(bytes.len() - 4).unwrap();
    bytes[4..6].copy_from_slice(&length.to_ne_bytes());
    bytes
}

#[test]
fn skips_services_other_than_tcp_and_udp() {
    let persistent = VirtualService {
        is_persistent: true,
        persistence_seconds: 300,
        persistence_prefix: 24,
        ..service(web(), "wlc")
    };
    let tcp = message(&[TCP]);
    assert_eq!(decode::service(&tcp), Ok(Some(persistent)));
    assert_eq!(decode::service(&message(&[MARK])), Ok(None));
    let mut sctp = tcp.clone();
    assert_eq!(sctp[20], 6);
    sctp[20] = 132;
    assert_eq!(decode::service(&sctp), Ok(None));
    for length in 0..tcp.len() - 1 {
        assert!(decode::service(&tcp[..length]).is_err(), "{length}");
    }
}

#[test]
fn decodes_destinations_of_old_kernels() {
    let expected = IpvsDestination {
        weight: 3,
        upper_threshold: 100,
        lower_threshold: 50,
        ..destination("10.0.0.1", 8080)
    };
    let family = "06000b0002000000";
    for (parts, connections) in [
        (vec![DESTINATION], 0),
        (vec![DESTINATION, NARROW], 9),
        (vec![DESTINATION, family, NARROW, WIDE], 0x1_0000_0002),
    ] {
        let read = decode::destination(&message(&parts), &web()).unwrap();
        assert_eq!(read.destination, expected);
        assert_eq!(read.statistics.connections, connections);
        let open = (read.active_connections, read.inactive_connections);
        assert_eq!((open, read.persistent_connections), ((1, 2), 3));
    }
}

#[test]
fn decoders_do_not_panic_on_corrupted_input() {
    for golden in [
        message(&[TCP]),
        message(&[MARK]),
        message(&[DESTINATION, NARROW, WIDE]),
    ] {
        for at in 0..golden.len() {
            for wrong in 0..=u8::MAX {
                let mut bytes = golden.clone();
                bytes[at] = wrong;
                for bytes in [&bytes[..], &bytes[..at]] {
                    let _ = decode::service(bytes);
                    let _ = decode::destination(bytes, &web());
                    let _ = decode::tcp_timeout(bytes);
                    let _ = decode::version(bytes);
                }
            }
        }
    }
}
