//! System calls for reconnecting a socket that belongs to another process.
//!
//! **Source:** `pidfd_getfd(2)`, `connect(2)`, `include/uapi/asm-generic/socket.h`

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::errno::Errno as NixErrno;
use nix::sys::socket::{SockaddrStorage, connect, getsockopt, setsockopt};

use super::sockopt::BindToIfindex;
use crate::errno::Errno;

/// Duplicates a descriptor of another process into this one.
///
/// # Errors
/// Returns `ESRCH` or `EBADF` if the process or descriptor is gone, `EPERM` without ptrace
/// permission.
pub fn duplicate_foreign_fd(process: i32, descriptor: i32) -> Result<OwnedFd, Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    let opened = unsafe { libc::syscall(libc::SYS_pidfd_open, process, 0) };
    let process = owned(opened)?;
    let process = process.as_fd().as_raw_fd();
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    let duplicate = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process, descriptor, 0) };
    owned(duplicate)
}

fn owned(result: libc::c_long) -> Result<OwnedFd, Errno> {
    let fd = NixErrno::result(i32::try_from(result).unwrap_or(-1))?;
    // SAFETY: the system call has just returned this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Reconnects a UDP socket to another address. The kernel picks a new source address and port
/// unless the owner bound them explicitly. A binding to an interface is preserved.
///
/// # Errors
/// Returns the errno of `connect`, e.g. `ENETUNREACH`. The socket is then left unconnected.
pub fn reconnect_socket(fd: BorrowedFd<'_>, family: u8, to: SocketAddr) -> Result<(), Errno> {
    let interface = getsockopt(&fd, BindToIfindex)?;
    disconnect(fd)?;
    if interface != 0 {
        setsockopt(&fd, BindToIfindex, &interface)?;
    }
    let address = match to.ip() {
        IpAddr::V4(address) if i32::from(family) != libc::AF_INET => {
            address.to_ipv6_mapped().into()
        }
        address => address,
    };
    let to = SockaddrStorage::from(SocketAddr::new(address, to.port()));
    Ok(connect(fd.as_raw_fd(), &to)?)
}

/// Connects a socket to an all-zero address (`AF_UNSPEC`), which `nix` cannot express. This also
/// clears its binding to an interface.
fn disconnect(fd: BorrowedFd<'_>) -> nix::Result<()> {
    let address = [0_u8; 16];
    // SAFETY: `address` is live and 16 bytes long; the kernel copies it.
    NixErrno::result(unsafe { libc::connect(fd.as_raw_fd(), address.as_ptr().cast(), 16) })
        .map(drop)
}
