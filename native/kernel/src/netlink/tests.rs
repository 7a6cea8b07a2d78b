//! Tests message framing, and the socket against the kernel in a new namespace.

use super::message::{decode_ack_status, split_messages};
use super::*;
use crate::errno::Errno;
use crate::fresh_namespace::in_test_namespace;

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
const RTNLGRP_LINK: u32 = 1;

fn link_request(
    kind: u16,
    flags: u16,
    index: u8,
    attributes: AttributeListBuilder,
) -> NetlinkRequest {
    NetlinkRequest::new(
        kind,
        flags,
        &[0, 0, 0, 0, index, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        attributes,
    )
    .unwrap()
}

fn add_bridge(name: &str) -> NetlinkRequest {
    let mut attributes = AttributeListBuilder::new();
    attributes.put_text(3, name).nest(18, |info| {
        info.put_text(1, "bridge");
    });
    link_request(
        RTM_NEWLINK,
        message::CREATE | message::NETLINK_FLAG_EXCLUSIVE,
        0,
        attributes,
    )
}

#[test]
fn grows_the_receive_buffer_for_a_large_dump() {
    in_test_namespace("grows_the_receive_buffer_for_a_large_dump", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        socket.limit_buffer(16, 16 << 20);
        let links = socket
            .dump(&link_request(
                RTM_GETLINK,
                0,
                0,
                AttributeListBuilder::new(),
            ))
            .unwrap();
        assert!(
            links
                .iter()
                .all(|link| link.kind == RTM_NEWLINK && link.payload.len() > 16)
        );
        assert!(!links.is_empty());
    });
}

#[test]
fn reports_a_truncated_datagram() {
    in_test_namespace("reports_a_truncated_datagram", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        socket.limit_buffer(64, 64);
        let outcome = socket.dump(&link_request(
            RTM_GETLINK,
            0,
            0,
            AttributeListBuilder::new(),
        ));
        assert!(
            matches!(outcome, Err(NetlinkError::Truncated { limit: 64, .. })),
            "{outcome:?}"
        );
    });
}

#[test]
fn reports_the_errno_and_extended_ack() {
    in_test_namespace("reports_the_errno_and_extended_ack", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let mut attributes = AttributeListBuilder::new();
        attributes.put_text(3, "nsv-x").nest(18, |info| {
            info.put_text(1, "no-such-kind");
        });
        let request = link_request(RTM_NEWLINK, message::CREATE, 0, attributes);
        let NetlinkError::Refused { errno, message } = socket.request(&request).unwrap_err() else {
            panic!("not refused");
        };
        assert_eq!(errno, Errno(libc::EOPNOTSUPP));
        assert_eq!(message.as_deref(), Some("Unknown device type"));
        // The socket must still work after a rejected request.
        socket.request(&add_bridge("nsv-b")).unwrap();
        let again = socket.request(&add_bridge("nsv-b")).unwrap_err();
        assert_eq!(again.errno(), Errno(libc::EEXIST));
    });
}

#[test]
fn returns_one_result_per_request_across_datagrams() {
    in_test_namespace("returns_one_result_per_request_across_datagrams", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let names = (0..300).map(|number| if number % 100 == 0 { number } else { 0 });
        let requests = names.map(|number| Ok(add_bridge(&format!("nsv-{number}"))));
        let results = socket.request_all(requests).unwrap();
        assert_eq!(results.len(), 300);
        for (number, result) in results.iter().enumerate() {
            let errno = result.as_ref().map_or_else(|error| error.errno().0, |()| 0);
            let expected = if number % 100 == 0 { 0 } else { libc::EEXIST };
            assert_eq!(errno, expected, "{number}");
        }
        assert_eq!(socket.request_all([]), Ok(Vec::new()));
    });
}

#[test]
fn reports_lost_notifications_as_overrun() {
    in_test_namespace("reports_lost_notifications_as_overrun", || {
        let mut writer = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let mut listener = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        listener.set_buffers(None, Some(1)).unwrap();
        listener.subscribe(RTNLGRP_LINK).unwrap();
        for number in 0..8 {
            writer
                .request(&add_bridge(&format!("nsv-{number}")))
                .unwrap();
        }
        let outcome = listener.receive_notifications();
        assert_eq!(outcome, Err(NetlinkError::Overrun));
    });
}

#[test]
fn restarts_an_interrupted_dump_until_it_completes() {
    in_test_namespace("restarts_an_interrupted_dump_until_it_completes", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let names: Vec<_> = (0..120).map(|number| format!("nsv-{number}")).collect();
        for name in &names {
            socket.request(&add_bridge(name)).unwrap();
        }
        let request = link_request(RTM_GETLINK, 0, 0, AttributeListBuilder::new());
        // The kernel builds a dump lazily, so a change after the first datagram interrupts it.
        let mut other = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let mut changes = 3;
        let mut between = || {
            if changes > 0 {
                changes -= 1;
                let delete = link_request(RTM_DELLINK, 0, 2 + changes, AttributeListBuilder::new());
                other.request(&delete).unwrap();
            }
        };
        let links = socket.dump_observed(&request, &mut between).unwrap();
        assert_eq!(links.len(), 1 + names.len() - 3);
        assert_eq!(changes, 0);
    });
}

#[test]
fn gives_up_on_a_dump_that_never_stops_changing() {
    in_test_namespace("gives_up_on_a_dump_that_never_stops_changing", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        let mut made = 0;
        let mut add = |other: &mut NetlinkSocket| {
            made += 1;
            other.request(&add_bridge(&format!("nsv-{made}"))).unwrap();
        };
        let mut other = NetlinkSocket::open(NetlinkProtocol::Route).unwrap();
        for _ in 0..60 {
            add(&mut other);
        }
        let request = link_request(RTM_GETLINK, 0, 0, AttributeListBuilder::new());
        let outcome = socket.dump_observed(&request, &mut || add(&mut other));
        assert_eq!(outcome, Err(NetlinkError::Interrupted { attempts: 16 }));
    });
}

#[test]
fn decodes_a_capped_error_with_an_extended_ack() {
    // Received on 6.18 with NETLINK_EXT_ACK and NETLINK_CAP_ACK set, for the request that
    // `ip link add nsv-x type nope` makes (sequence 7, port 0x2151).
    let golden = from_hex(
        "3c000000020000030700000051210000a1ffffff3c000000100005060700000000000000\
         18000100556e6b6e6f776e20646576696365207479706500",
    );
    let message = split_messages(&golden).next().unwrap().unwrap();
    assert_eq!((message.sequence, message.port), (7, 0x2151));
    let decoded = decode_ack_status(&message).unwrap();
    assert_eq!(decoded.errno, Errno(libc::EOPNOTSUPP));
    assert_eq!(decoded.message.as_deref(), Some("Unknown device type"));
}

fn from_hex(hex: &str) -> Vec<u8> {
    hex.as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

#[test]
fn stops_at_a_message_with_an_invalid_length() {
    for length in [0u8, 15, 40] {
        let mut bytes = [0u8; 32];
        bytes[0] = length;
        let mut reader = split_messages(&bytes);
        assert!(reader.next().unwrap().is_err(), "{length}");
        assert!(reader.next().is_none());
    }
}
