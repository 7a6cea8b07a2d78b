//! A packet socket that shows which machines on a link use one IP address. It receives the ARP
//! packets that have the address as their sender, or the neighbour advertisements for it.
//!
//! **Source:** packet(7), RFC 826, RFC 4861 section 4.4

use std::io::Read;
use std::net::IpAddr;
use std::os::fd::AsFd;

use socket2::{Domain, SockFilter, Socket, Type};

use crate::errno::Errno;
use crate::sys;

const ETHERNET_HEADER_BYTES: usize = 14;
/// Bounds the work of one read while a machine floods the link.
const MAX_FRAMES: usize = 256;

/// A non-blocking socket in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct NeighbourSocket(Socket);

impl NeighbourSocket {
    /// Opens the socket, which needs `CAP_NET_RAW`.
    ///
    /// # Errors
    /// Returns the errno, e.g. `ENODEV`.
    pub fn open(link_index: i32, address: IpAddr) -> Result<Self, Errno> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        socket.attach_filter(&build_filter(address))?;
        let ether_type = if address.is_ipv4() { 0x0806 } else { 0x86dd };
        sys::bind_packet(socket.as_fd(), link_index, ether_type)?;
        Ok(Self(socket))
    }

    /// Sends an Ethernet frame. A frame that the link cannot send is lost, like one on the wire.
    pub fn send(&self, frame: &[u8]) {
        let _ = self.0.send(frame);
    }

    /// Returns the source MAC address of each frame that has arrived since the last call.
    #[must_use]
    pub fn read_senders(&self) -> Vec<[u8; 6]> {
        let read = |_| {
            let mut header = [0; ETHERNET_HEADER_BYTES];
            let length = (&self.0).read(&mut header).ok()?;
            header.get(..length)?.get(6..12)?.try_into().ok()
        };
        (0..MAX_FRAMES).map_while(read).collect()
    }
}

fn build_filter(address: IpAddr) -> Vec<SockFilter> {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_BYTE: u16 = 0x30;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let fields = match address {
        IpAddr::V4(sender) => vec![(LOAD_WORD, 28, sender.to_bits())],
        IpAddr::V6(target) => {
            let words = target.octets();
            let words = words.as_chunks().0.iter().zip((62..).step_by(4));
            let target = words.map(|(word, at)| (LOAD_WORD, at, u32::from_be_bytes(*word)));
            // The next header is ICMPv6, and the message is a neighbour advertisement.
            let message = [(LOAD_BYTE, 20, 58), (LOAD_BYTE, 54, 136)];
            message.into_iter().chain(target).collect()
        }
    };
    let tests = fields.into_iter().flat_map(|(load, offset, value)| {
        [
            SockFilter::new(load, 0, 0, offset),
            SockFilter::new(JUMP_IF_EQUAL, 1, 0, value),
            SockFilter::new(RETURN, 0, 0, 0),
        ]
    });
    tests
        .chain([SockFilter::new(RETURN, 0, 0, u32::MAX)])
        .collect()
}
