//! System calls for reconnecting a socket that belongs to another process.
//!
//! **Source:** `pidfd_getfd(2)`, `connect(2)`, `include/uapi/asm-generic/socket.h`

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use super::{check, owned, set_option, socket_length};
use crate::errno::Errno;

/// Duplicates a descriptor of another process into this one.
///
/// # Errors
/// Returns `ESRCH` or `EBADF` if the process or descriptor is gone, `EPERM` without ptrace
/// permission.
pub fn duplicate_foreign_fd(process: i32, descriptor: i32) -> Result<OwnedFd, Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    let opened = unsafe { libc::syscall(libc::SYS_pidfd_open, process, 0) };
    let process = owned(to_i32(opened))?;
    let process = process.as_fd().as_raw_fd();
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    let duplicate = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process, descriptor, 0) };
    owned(to_i32(duplicate))
}

fn to_i32(result: libc::c_long) -> i32 {
    i32::try_from(result).unwrap_or(-1)
}

/// Returns the socket's cookie (`SO_COOKIE`).
///
/// # Errors
/// Returns `ENOTSOCK` if `fd` is not a socket.
pub fn socket_cookie(fd: BorrowedFd<'_>) -> Result<u64, Errno> {
    option_value(fd, libc::SO_COOKIE)
}

/// Reconnects a UDP socket to another address. The kernel picks a new source address and port
/// unless the owner bound them explicitly. A binding to an interface is preserved.
///
/// # Errors
/// Returns the errno of `connect`, e.g. `ENETUNREACH`. The socket is then left unconnected.
pub fn reconnect_socket(fd: BorrowedFd<'_>, family: u8, to: SocketAddr) -> Result<(), Errno> {
    let interface: i32 = option_value(fd, libc::SO_BINDTOIFINDEX)?;
    // Disconnect the socket by connecting it to an all-zero address (`AF_UNSPEC`). This also clears
    // its binding to an interface.
    connect(fd, &[0; 16])?;
    if interface != 0 {
        set_option(fd, libc::SOL_SOCKET, libc::SO_BINDTOIFINDEX, interface)?;
    }
    connect(fd, &address_bytes(family, to))
}

fn connect(fd: BorrowedFd<'_>, address: &[u8]) -> Result<(), Errno> {
    let length = libc::socklen_t::try_from(address.len()).unwrap_or_default();
    // SAFETY: `address` is live and `length` bytes long; the kernel copies it.
    check(unsafe { libc::connect(fd.as_raw_fd(), address.as_ptr().cast(), length) }).map(drop)
}

/// Encodes `struct sockaddr_in` or `struct sockaddr_in6`, depending on the socket's family.
fn address_bytes(family: u8, to: SocketAddr) -> Vec<u8> {
    let mut bytes = u16::from(family).to_ne_bytes().to_vec();
    bytes.extend(to.port().to_be_bytes());
    match to.ip() {
        IpAddr::V4(address) if i32::from(family) == libc::AF_INET => {
            bytes.extend(address.octets());
            bytes.extend([0; 8]);
        }
        address => {
            let octets = match address {
                IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
                IpAddr::V6(address) => address.octets(),
            };
            bytes.extend([0; 4]);
            bytes.extend(octets);
            bytes.extend([0; 4]);
        }
    }
    bytes
}

fn option_value<T: Copy + Default>(fd: BorrowedFd<'_>, name: i32) -> Result<T, Errno> {
    let mut value = T::default();
    let mut length = socket_length::<T>();
    let raw = (&raw mut value).cast();
    // SAFETY: `raw` points to a live integer of `length` bytes; the kernel writes no more.
    check(unsafe {
        libc::getsockopt(fd.as_raw_fd(), libc::SOL_SOCKET, name, raw, &raw mut length)
    })?;
    Ok(value)
}
