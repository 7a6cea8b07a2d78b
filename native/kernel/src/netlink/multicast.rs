//! Receives netlink multicast notifications. A socket filter drops the notifications about changes
//! that this process made itself.

use std::os::fd::AsFd;

use super::{NetlinkError, NetlinkMessage, NetlinkSocket};
use crate::sys;

impl NetlinkSocket {
    /// Joins a multicast group, e.g. `RTNLGRP_LINK`.
    ///
    /// # Errors
    /// Returns [`NetlinkError::System`], e.g. `EINVAL` for a group this kernel does not have.
    pub fn subscribe(&self, group: u32) -> Result<(), NetlinkError> {
        let group = i32::try_from(group).unwrap_or(i32::MAX);
        sys::set_option(
            self.as_fd(),
            libc::SOL_NETLINK,
            libc::NETLINK_ADD_MEMBERSHIP,
            group,
        )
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
            (0x20, 0, 0, 12),      // A = nlmsg_pid
            (0x15, 0, 1, operand), // if A != port, skip the drop
            (0x06, 0, 0, 0),       // drop
            (0x06, 0, 0, u32::MAX),
        ];
        sys::attach_filter(self.as_fd(), &program)
            .map_err(NetlinkError::system("setsockopt SO_ATTACH_FILTER"))
    }

    /// Returns the notifications of the next datagram, or an empty list if none is queued. It never
    /// blocks, so the caller should poll the socket first.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Overrun`] when notifications were lost.
    pub fn receive_notifications(&mut self) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        match self.receive_datagram(sys::DONT_WAIT) {
            Err(NetlinkError::TimedOut) => Ok(Vec::new()),
            outcome => outcome,
        }
    }
}
