//! Receives netlink multicast notifications. A socket filter drops the notifications about changes
//! that this process made itself.

use nix::sys::socket::{MsgFlags, setsockopt};
use socket2::{SockFilter, SockRef};

use super::{NetlinkError, NetlinkMessage, NetlinkSocket};
use crate::sys::sockopt::NetlinkAddMembership;

impl NetlinkSocket {
    /// Joins a multicast group, e.g. `RTNLGRP_LINK`.
    ///
    /// # Errors
    /// Returns [`NetlinkError::System`], e.g. `EINVAL` for a group this kernel does not have.
    pub fn subscribe(&self, group: u32) -> Result<(), NetlinkError> {
        setsockopt(self, NetlinkAddMembership, &group)
            .map_err(NetlinkError::system("setsockopt NETLINK_ADD_MEMBERSHIP"))
    }

    /// Attaches a socket filter that drops notifications about changes made through the netlink
    /// socket with the port id `port`.
    ///
    /// # Errors
    /// Returns [`NetlinkError::System`].
    pub fn ignore_changes_by(&self, port: u32) -> Result<(), NetlinkError> {
        // Convert the netlink port id to network byte order, because the socket filter (classic
        // BPF) reads the id from each message in that order.
        let operand = u32::from_be_bytes(port.to_ne_bytes());
        let program = [
            SockFilter::new(0x20, 0, 0, 12),      // A = nlmsg_pid
            SockFilter::new(0x15, 0, 1, operand), // if A != port, skip the drop
            SockFilter::new(0x06, 0, 0, 0),       // drop
            SockFilter::new(0x06, 0, 0, u32::MAX),
        ];
        SockRef::from(self)
            .attach_filter(&program)
            .map_err(NetlinkError::system("setsockopt SO_ATTACH_FILTER"))
    }

    /// Returns the notifications of the next datagram, or an empty list if none is queued. It never
    /// blocks, so the caller should poll the socket first.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Overrun`] when notifications were lost.
    pub fn receive_notifications(&mut self) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        match self.receive_datagram(MsgFlags::MSG_DONTWAIT) {
            Err(NetlinkError::TimedOut) => Ok(Vec::new()),
            outcome => outcome,
        }
    }
}
