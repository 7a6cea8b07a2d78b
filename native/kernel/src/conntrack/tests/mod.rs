//! Tests the codec against captured bytes and the client against the kernel.

use std::net::IpAddr;

use super::*;
use crate::connection::{Endpoint, TransportProtocol};
use crate::fresh_namespace::in_test_namespace;
use crate::netlink::message::{CREATE, NETLINK_FLAG_EXCLUSIVE};
use crate::netlink::{AttributeListBuilder, NetlinkProtocol, NetlinkRequest, NetlinkSocket};

mod selection;

/// The message type that creates a conntrack entry (`IPCTNL_MSG_CT_NEW`).
const NEW: u16 = 1 << 8;

fn end(address: &str, port: u16) -> Endpoint {
    let address: IpAddr = address.parse().unwrap();
    Endpoint { address, port }
}

/// Builds the entry of a client's UDP flow to a VIP that is translated to a backend.
fn entry(client: Endpoint, vip: Endpoint, backend: Endpoint) -> ConntrackEntry {
    ConntrackEntry {
        protocol: TransportProtocol::Udp,
        original: ConnectionTuple {
            source: client,
            destination: vip,
        },
        reply: ConnectionTuple {
            source: backend,
            destination: client,
        },
        status: 8,
        is_over: false,
        timeout_seconds: 60,
        id: None,
        zone: 0,
    }
}

fn flow(vip: Endpoint, backend: Endpoint) -> DnatFlowFilter {
    DnatFlowFilter {
        protocol: TransportProtocol::Udp,
        original_destination: vip,
        reply_source: Some(backend),
    }
}

/// Builds the same request as `conntrack -I`.
fn insertion(entry: &ConntrackEntry) -> NetlinkRequest {
    let mut body = AttributeListBuilder::new();
    tuple::put_full_tuple(&mut body, 1, entry.protocol, &entry.original);
    tuple::put_full_tuple(&mut body, 2, entry.protocol, &entry.reply);
    body.put_u32_be(7, entry.timeout_seconds);
    body.put_u32_be(3, entry.status); // CTA_STATUS
    if entry.zone != 0 {
        body.put_u16_be(18, entry.zone); // CTA_ZONE
    }
    if entry.is_over {
        // CTA_PROTOINFO, CTA_PROTOINFO_TCP and CTA_PROTOINFO_TCP_STATE with TIME_WAIT.
        body.nest(4, |info| {
            info.nest(1, |tcp| {
                tcp.put_u8(1, 7);
            });
        });
    }
    NetlinkRequest::new(NEW, CREATE | NETLINK_FLAG_EXCLUSIVE, &[2, 0, 0, 0], body).unwrap()
}

fn from_hex(hex: &str) -> Vec<u8> {
    hex.as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

const ORIGINAL: &str = "34000180140001800800010\
    00a000009080002000b0000011c00028005000100110000000600020003e80000060003000035000 0";
const REPLY: &str = "3400028014000180080001000a000001080002000a0000091c00028005000100110000000600020014e9\
    00000600030003e80000";

fn golden() -> ConntrackEntry {
    entry(
        end("10.0.0.9", 1000),
        end("11.0.0.1", 53),
        end("10.0.0.1", 5353),
    )
}

fn hex(text: &str) -> Vec<u8> {
    from_hex(&text.replace(' ', ""))
}

#[test]
fn decodes_a_captured_entry() {
    // These bytes were captured on Linux 6.18 with `strace -xx conntrack -L -p udp`. The conntrack
    // entry was created with `conntrack -I -p udp -s 10.0.0.9 -d 11.0.0.1 --sport 1000 --dport 53
    // -r 10.0.0.1 -q 10.0.0.9 --reply-port-src 5353 --reply-port-dst 1000 -t 60`.
    let rest = "08000300000000080800080000000000\
        08000c00f5a055d608000b000000000108000700000\
        0003b1c0018800800010000000000080002000000000008000300 00000000";
    let whole = [&[2, 0, 0, 0], &hex(ORIGINAL)[..], &hex(REPLY), &hex(rest)].concat();
    let read = codec::decode_entry(&whole).unwrap().unwrap();
    let expected = ConntrackEntry {
        timeout_seconds: 59,
        id: Some(0xf5a0_55d6),
        ..golden()
    };
    assert_eq!(read, expected);
    for length in 0..whole.len() {
        let _ = codec::decode_entry(&whole[..length]);
    }
    for at in 0..whole.len() {
        for wrong in [0, 1, 3, 5, 0x7f, 0xff] {
            let mut broken = whole.clone();
            broken[at] = wrong;
            let _ = codec::decode_entry(&broken);
        }
    }
}

/// Runs a test with 1000 entries from a VIP to one backend and a single entry to another backend.
fn with_entries(test: &str, body: impl FnOnce(&mut NetlinkSocket, DnatFlowFilter) + Send) {
    in_test_namespace(test, || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Netfilter).unwrap();
        let (vip, backend) = (end("11.0.0.1", 53), end("10.0.0.1", 5353));
        for port in 1..=1000 {
            let one = entry(end("10.0.0.9", port), vip, backend);
            socket.request(&insertion(&one)).unwrap();
        }
        let other = entry(end("10.0.0.8", 1), vip, end("10.0.0.2", 5353));
        socket.request(&insertion(&other)).unwrap();
        body(&mut socket, flow(vip, backend));
    });
}

#[test]
fn the_kernel_filters_a_dump_by_flow() {
    with_entries("the_kernel_filters_a_dump_by_flow", |socket, one| {
        let request = codec::build_dump_request(&[&one]).unwrap().unwrap();
        assert_eq!(socket.dump(&request).unwrap().len(), 1000);
    });
}

#[test]
fn does_not_delete_an_entry_with_a_different_id() {
    with_entries(
        "does_not_delete_an_entry_with_a_different_id",
        |socket, one| {
            let mut stale = list_entries(socket, &[one]).unwrap()[0];
            stale.id = stale.id.map(|id| id ^ 1);
            let refused = socket.request(&codec::build_delete_request(&stale).unwrap());
            assert_eq!(refused.unwrap_err().errno().0, libc::ENOENT);
            assert_eq!(list_entries(socket, &[one]).unwrap().len(), 1000);
        },
    );
}

#[test]
fn deletes_more_entries_than_fit_one_datagram() {
    with_entries(
        "deletes_more_entries_than_fit_one_datagram",
        |socket, one| {
            assert_eq!(delete_entries(socket, &[one]), Ok(1000));
            assert_eq!(list_entries(socket, &[one]), Ok(Vec::new()));
        },
    );
}
