//! Tests the codec against iproute2's bytes and corrupted copies of them. The kernel's behaviour is
//! tested in `test/contract`.

use std::net::IpAddr;

use netlink_packet_xfrm::XfrmMessage;
use netlink_packet_xfrm::constants::{XFRM_MSG_NEWPOLICY, XFRM_MSG_NEWSA};

use super::codec::decode;
use super::{PolicyDirection, SecurityAssociation, SecurityPolicy, policy, state};
use crate::netlink::NetlinkMessage;

const PORT: u16 = 64001;
const REQUEST_ID: u32 = 7;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn one_to_two() -> SecurityAssociation {
    SecurityAssociation {
        source: ip("10.0.0.1"),
        destination: ip("10.0.0.2"),
        spi: 0x1001,
        request_id: REQUEST_ID,
        port: PORT,
        secret: (1..=36).collect(),
    }
}

fn sent() -> SecurityPolicy {
    SecurityPolicy {
        direction: PolicyDirection::Out,
        family: 4,
        source: Some(ip("10.0.0.1")),
        destination: Some(ip("10.0.0.2")),
        port: PORT,
        priority: 1000,
        request_id: Some(REQUEST_ID),
        spi: Some(0x1001),
    }
}

fn blocked() -> SecurityPolicy {
    SecurityPolicy {
        direction: PolicyDirection::In,
        family: 6,
        source: None,
        destination: None,
        port: PORT,
        priority: 2000,
        request_id: None,
        spi: None,
    }
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}

/// `strace -xx ip xfrm state add src 10.0.0.1 dst 10.0.0.2 proto esp spi 0x1001 mode transport
/// reqid 7 replay-window 1024 flag esn aead 'rfc4106(gcm(aes))' 0x0102…24 128 sel proto udp dport
/// 64001` (iproute2 6.1)
const STATE: &str = "0000000000000000000000000000000000000000000000000000000000000000fa01ffff00000000\
                     000000001100000000000000000000000a0000020000000000000000000000000000100132000000\
                     0a000001000000000000000000000000ffffffffffffffffffffffffffffffffffffffffffffffff\
                     ffffffffffffffff0000000000000000000000000000000000000000000000000000000000000000\
                     00000000000000000000000000000000000000000000000000000000000000000000000000000000\
                     00000000000000000700000002000000800000000000000070001200726663343130362867636d28\
                     61657329290000000000000000000000000000000000000000000000000000000000000000000000\
                     00000000000000000000000020010000800000000102030405060708090a0b0c0d0e0f1011121314\
                     15161718191a1b1c1d1e1f20212223241c0017002000000000000000000000000000000000000000\
                     00040000";

/// `strace -xx ip xfrm policy add src 10.0.0.1/32 dst 10.0.0.2/32 proto udp dport 64001 dir out
/// priority 1000 tmpl proto esp spi 0x1001 reqid 7 mode transport`
const POLICY: &str = "0a0000020000000000000000000000000a000001000000000000000000000000fa01ffff00000000\
                     02002020110000000000000000000000ffffffffffffffffffffffffffffffffffffffffffffffff\
                     ffffffffffffffff0000000000000000000000000000000000000000000000000000000000000000\
                     0000000000000000000000000000000000000000000000000000000000000000e803000000000000\
                     01000000000000004400050000000000000000000000000000000000000010013200000002000000\
                     000000000000000000000000000000000700000000000000ffffffffffffffffffffffff";

/// `strace -xx ip xfrm policy add src ::/0 dst ::/0 proto udp dport 64001 dir in priority 2000
/// action block`
const BLOCK: &str = "0000000000000000000000000000000000000000000000000000000000000000fa01ffff00000000\
                     0a000000110000000000000000000000ffffffffffffffffffffffffffffffffffffffffffffffff\
                     ffffffffffffffff0000000000000000000000000000000000000000000000000000000000000000\
                     0000000000000000000000000000000000000000000000000000000000000000d007000000000000\
                     0001000000000000";

fn message(kind: u16, payload: Vec<u8>) -> NetlinkMessage {
    NetlinkMessage {
        kind,
        flags: 0,
        sequence: 1,
        port: 1,
        payload,
    }
}

fn read_state(payload: Vec<u8>) -> Option<SecurityAssociation> {
    match decode(&message(XFRM_MSG_NEWSA, payload)) {
        Ok(XfrmMessage::AddSa(message)) => state::read(&message).map(|observed| observed.state),
        _ => None,
    }
}

fn read_policy(payload: Vec<u8>) -> Option<SecurityPolicy> {
    match decode(&message(XFRM_MSG_NEWPOLICY, payload)) {
        Ok(XfrmMessage::AddPolicy(message)) => policy::read(&message),
        _ => None,
    }
}

#[test]
fn decodes_messages_written_by_iproute2() {
    assert_eq!(read_state(from_hex(STATE)), Some(one_to_two()));
    assert_eq!(read_policy(from_hex(POLICY)), Some(sent()));
    assert_eq!(read_policy(from_hex(BLOCK)), Some(blocked()));
}

#[test]
fn does_not_panic_on_corrupted_input() {
    let mut number: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut below = |limit: usize| {
        number ^= number << 13;
        number ^= number >> 7;
        number ^= number << 17;
        usize::try_from(number >> 33).unwrap() % limit
    };
    let mut read = 0;
    for golden in [STATE, POLICY, BLOCK].map(from_hex) {
        for length in 0..golden.len() {
            read_state(golden[..length].to_vec());
            read_policy(golden[..length].to_vec());
        }
        for _ in 0..20_000 {
            let mut bytes = golden.clone();
            for _ in 0..=below(4) {
                // Corrupt a byte near the end of the message, where its netlink attributes are.
                let at = bytes.len() - 1 - below(160);
                bytes[at] = u8::try_from(below(256)).unwrap();
            }
            bytes.truncate(golden.len() - below(2) * below(100));
            read += usize::from(read_state(bytes.clone()).is_some());
            read += usize::from(read_policy(bytes).is_some());
        }
    }
    assert!(read > 1000, "only {read} were decoded");
}
