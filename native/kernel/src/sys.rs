//! The system calls and socket options that `nix` and `socket2` lack. All `unsafe` code of the crate
//! is in this module and in `bpf::sys`; neither interprets the messages that it transfers.
#![allow(unsafe_code, reason = "wraps libc; every block has a SAFETY comment")]

use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno as NixErrno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::errno::Errno;
pub use capabilities::{CAP_NET_BIND_SERVICE, drop_capabilities_except};
pub use ethtool::run_ethtool_command;
pub use foreign_socket::{duplicate_foreign_fd, reconnect_socket};

mod capabilities;
mod ethtool;
mod foreign_socket;
pub(crate) mod sockopt;

/// Repeats a call that a signal interrupted.
pub(crate) fn retry_on_eintr<T>(mut call: impl FnMut() -> nix::Result<T>) -> Result<T, Errno> {
    loop {
        match call() {
            Err(NixErrno::EINTR) => {}
            outcome => return Ok(outcome?),
        }
    }
}

/// Binds a packet socket to a link and an Ethernet type, which starts reception.
///
/// # Errors
/// Returns the errno of `bind`, e.g. `ENODEV`.
pub fn bind_packet(fd: BorrowedFd<'_>, link_index: i32, ether_type: u16) -> Result<(), Errno> {
    // The `LinkAddr` of `nix` has no safe constructor.
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET.try_into().unwrap_or_default(),
        sll_protocol: ether_type.to_be(),
        sll_ifindex: link_index,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = size_of_val(&address).try_into().unwrap_or_default();
    // SAFETY: `address` is live and `length` bytes long; the kernel copies it.
    NixErrno::result(unsafe { libc::bind(fd.as_raw_fd(), (&raw const address).cast(), length) })?;
    Ok(())
}

/// Waits until one of `fds` is readable or has an error. A timeout of `None` waits indefinitely.
/// Returns one flag per descriptor; all are false after a timeout.
///
/// # Errors
/// Returns the errno of `poll`.
pub fn poll_readable(
    fds: &[BorrowedFd<'_>],
    timeout: Option<Duration>,
) -> Result<Vec<bool>, Errno> {
    let mut polled: Vec<_> = fds
        .iter()
        .map(|fd| PollFd::new(*fd, PollFlags::POLLIN))
        .collect();
    let timeout = timeout.map_or(PollTimeout::NONE, |limit| {
        limit.try_into().unwrap_or(PollTimeout::MAX)
    });
    retry_on_eintr(|| poll(&mut polled, timeout))?;
    Ok(polled.iter().map(|fd| fd.any().unwrap_or(true)).collect())
}

/// Returns the C heap's free pages to the kernel. glibc otherwise keeps every free page that lies
/// below a block in use. With another C library, the function does nothing.
pub fn trim_c_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` takes no pointers and locks each arena while it works on it.
    unsafe {
        libc::malloc_trim(0);
    }
}
