//! Safe wrappers around system calls. All `unsafe` code of the crate is in this module and in
//! `bpf::sys`; neither interprets the messages that it transfers.
#![allow(unsafe_code, reason = "wraps libc; every block has a SAFETY comment")]

use std::ffi::CString;
use std::mem::{MaybeUninit, size_of};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use crate::errno::Errno;
pub use capabilities::{CAP_NET_BIND_SERVICE, drop_capabilities_except};
pub use ethtool::run_ethtool_command;
pub use foreign_socket::{duplicate_foreign_fd, reconnect_socket, socket_cookie};

mod capabilities;
mod ethtool;
mod foreign_socket;

/// A flag for [`receive_netlink_datagram`]: leave the datagram in the queue.
pub const RECV_PEEK_FLAG: i32 = libc::MSG_PEEK;
/// A flag for [`receive_netlink_datagram`]: fail with `EAGAIN` instead of blocking.
pub const DONT_WAIT: i32 = libc::MSG_DONTWAIT;

/// The metadata that `recvmsg` returns for one datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecvmsgMetadata {
    /// The datagram's full length in bytes. It exceeds the buffer's length after truncation.
    pub length: usize,
    /// True if the datagram did not fit into the receive buffer.
    pub is_truncated: bool,
    /// Netlink port of the sender; 0 is the kernel.
    pub sender_port: u32,
}

/// One instruction of a classic BPF socket filter: `code`, jump if true, jump if false, operand.
pub type ClassicBpfInstruction = (u16, u8, u8, u32);

fn check(result: i32) -> Result<i32, Errno> {
    if result < 0 {
        Err(Errno::last())
    } else {
        Ok(result)
    }
}

fn owned(result: i32) -> Result<OwnedFd, Errno> {
    let fd: RawFd = check(result)?;
    // SAFETY: the system call has just returned this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Repeats a call that a signal interrupted.
fn retry_on_eintr<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    loop {
        match call() {
            Err(Errno(libc::EINTR)) => {}
            outcome => return outcome,
        }
    }
}

/// `socket(2)`; always close-on-exec.
///
/// # Errors
/// Returns the errno of the call, e.g. `EPROTONOSUPPORT` for a netlink family this kernel lacks.
pub fn socket(domain: i32, kind: i32, protocol: i32) -> Result<OwnedFd, Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    owned(unsafe { libc::socket(domain, kind | libc::SOCK_CLOEXEC, protocol) })
}

fn netlink_address(port: u32) -> libc::sockaddr_nl {
    // SAFETY: sockaddr_nl is plain old data, for which all zeroes is a valid value.
    let mut address: libc::sockaddr_nl = unsafe { MaybeUninit::zeroed().assume_init() };
    address.nl_family = libc::AF_NETLINK.try_into().unwrap_or_default();
    address.nl_pid = port;
    address
}

fn socket_length<T>() -> libc::socklen_t {
    size_of::<T>().try_into().unwrap_or_default()
}

/// Binds a netlink socket to a port that the kernel chooses and returns that port.
///
/// # Errors
/// Returns the errno of `bind` or `getsockname`.
pub fn bind_netlink(fd: BorrowedFd<'_>) -> Result<u32, Errno> {
    let mut address = netlink_address(0);
    let mut length = socket_length::<libc::sockaddr_nl>();
    let raw = (&raw mut address).cast::<libc::sockaddr>();
    // SAFETY: `raw` points to a live sockaddr_nl of `length` bytes.
    check(unsafe { libc::bind(fd.as_raw_fd(), raw, length) })?;
    // SAFETY: `raw` points to a live `sockaddr_nl`, and the kernel writes at most `length` bytes.
    check(unsafe { libc::getsockname(fd.as_raw_fd(), raw, &raw mut length) })?;
    Ok(address.nl_pid)
}

/// Binds a packet socket to a link and an Ethernet type, which starts reception.
///
/// # Errors
/// Returns the errno of `bind`, e.g. `ENODEV`.
pub fn bind_packet(fd: BorrowedFd<'_>, link_index: i32, ether_type: u16) -> Result<(), Errno> {
    // SAFETY: sockaddr_ll is plain old data, for which all zeroes is a valid value.
    let mut address: libc::sockaddr_ll = unsafe { MaybeUninit::zeroed().assume_init() };
    address.sll_family = libc::AF_PACKET.try_into().unwrap_or_default();
    address.sll_protocol = ether_type.to_be();
    address.sll_ifindex = link_index;
    let (raw, length) = (
        (&raw const address).cast(),
        socket_length::<libc::sockaddr_ll>(),
    );
    // SAFETY: `raw` points to a live sockaddr_ll of `length` bytes.
    check(unsafe { libc::bind(fd.as_raw_fd(), raw, length) }).map(drop)
}

/// Sends one datagram to the kernel and returns the number of bytes sent.
///
/// # Errors
/// Returns the errno of `sendto`, e.g. `EMSGSIZE` when the send buffer is smaller than `bytes`.
pub fn send_to_kernel(fd: BorrowedFd<'_>, bytes: &[u8]) -> Result<usize, Errno> {
    let address = netlink_address(0);
    retry_on_eintr(|| {
        // SAFETY: the buffer and the address outlive the call and are passed with their lengths.
        let sent = unsafe {
            libc::sendto(
                fd.as_raw_fd(),
                bytes.as_ptr().cast(),
                bytes.len(),
                0,
                (&raw const address).cast(),
                socket_length::<libc::sockaddr_nl>(),
            )
        };
        usize::try_from(sent).map_err(|_| Errno::last())
    })
}

/// Receives one datagram. `flags` is a combination of [`RECV_PEEK_FLAG`] and [`DONT_WAIT`].
/// `MSG_TRUNC` is always added, so the result has the datagram's full length.
///
/// # Errors
/// Returns the errno of `recvmsg`: `EAGAIN` when the time-out passed, `ENOBUFS` when messages were
/// lost.
pub fn receive_netlink_datagram(
    fd: BorrowedFd<'_>,
    buffer: &mut [u8],
    flags: i32,
) -> Result<RecvmsgMetadata, Errno> {
    let mut address = netlink_address(0);
    let mut vector = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    // SAFETY: msghdr is plain old data, for which all zeroes is a valid value.
    let mut header: libc::msghdr = unsafe { MaybeUninit::zeroed().assume_init() };
    header.msg_name = (&raw mut address).cast();
    header.msg_namelen = socket_length::<libc::sockaddr_nl>();
    header.msg_iov = &raw mut vector;
    header.msg_iovlen = 1;
    let length = retry_on_eintr(|| {
        // SAFETY: `header` points to a live address and to one live, writable buffer.
        let received =
            unsafe { libc::recvmsg(fd.as_raw_fd(), &raw mut header, flags | libc::MSG_TRUNC) };
        usize::try_from(received).map_err(|_| Errno::last())
    })?;
    Ok(RecvmsgMetadata {
        length,
        is_truncated: header.msg_flags & libc::MSG_TRUNC != 0,
        sender_port: address.nl_pid,
    })
}

/// `setsockopt(2)` with an `int`.
///
/// # Errors
/// Returns the errno of the call, e.g. `EPERM` for the `…FORCE` buffers without `CAP_NET_ADMIN`.
pub fn set_option(fd: BorrowedFd<'_>, level: i32, name: i32, value: i32) -> Result<(), Errno> {
    set_option_value(fd, level, name, &value)
}

/// Sets the timeout after which a blocking receive fails with `EAGAIN`.
///
/// # Errors
/// Returns the errno of `setsockopt`.
pub fn set_receive_timeout(fd: BorrowedFd<'_>, timeout: Duration) -> Result<(), Errno> {
    let value = libc::timeval {
        tv_sec: libc::time_t::try_from(timeout.as_secs()).unwrap_or(libc::time_t::MAX),
        tv_usec: timeout.subsec_micros().into(),
    };
    set_option_value(fd, libc::SOL_SOCKET, libc::SO_RCVTIMEO, &value)
}

/// Returns the cookie of a socket's network namespace, by which BPF programs identify it.
///
/// # Errors
/// Returns `ENOPROTOOPT` before Linux 5.14.
pub fn namespace_cookie(fd: BorrowedFd<'_>) -> Result<u64, Errno> {
    const SO_NETNS_COOKIE: i32 = 71;
    let mut cookie = 0_u64;
    let mut length = socket_length::<u64>();
    // SAFETY: `cookie` and `length` are live for the call, and `length` is the size of `cookie`.
    let result = unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            libc::SOL_SOCKET,
            SO_NETNS_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut length,
        )
    };
    check(result).map(|_| cookie)
}

/// Returns the payload size of a TCP connection's full segments in bytes, and whether the segments
/// carry timestamps.
///
/// **Source:** `include/uapi/linux/tcp.h` (`struct tcp_info`)
///
/// # Errors
/// Returns the errno of `getsockopt`.
pub fn tcp_segment_size(fd: BorrowedFd<'_>) -> Result<(u32, bool), Errno> {
    const TCPI_OPT_TIMESTAMPS: u8 = 1;
    // The structure up to `tcpi_snd_mss`. The kernel truncates it to the given length.
    let mut info = [0_u8; 20];
    let mut length = socket_length::<[u8; 20]>();
    // SAFETY: `info` and `length` are live for the call, and `length` is the size of `info`.
    check(unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    })?;
    let [_, _, _, _, _, options, .., a, b, c, d] = info;
    let has_timestamps = options & TCPI_OPT_TIMESTAMPS != 0;
    Ok((u32::from_ne_bytes([a, b, c, d]), has_timestamps))
}

/// Returns the path MTU of a connected socket.
///
/// # Errors
/// Returns the errno of `getsockopt`, e.g. `ENOTCONN`.
pub fn path_mtu(fd: BorrowedFd<'_>, is_ipv4: bool) -> Result<u32, Errno> {
    let (level, name) = if is_ipv4 {
        (libc::SOL_IP, libc::IP_MTU)
    } else {
        (libc::SOL_IPV6, libc::IPV6_MTU)
    };
    let mut mtu = 0_u32;
    let mut length = socket_length::<u32>();
    // SAFETY: `mtu` and `length` are live for the call, and `length` is the size of `mtu`.
    check(unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            level,
            name,
            (&raw mut mtu).cast(),
            &raw mut length,
        )
    })?;
    Ok(mtu)
}

fn set_option_value<T>(fd: BorrowedFd<'_>, level: i32, name: i32, value: &T) -> Result<(), Errno> {
    // SAFETY: `value` is live for the call and its size is passed with it.
    let result = unsafe {
        libc::setsockopt(
            fd.as_raw_fd(),
            level,
            name,
            std::ptr::from_ref(value).cast(),
            socket_length::<T>(),
        )
    };
    check(result).map(drop)
}

/// Attaches a classic BPF filter: datagrams for which it returns 0 are dropped before they are
/// queued.
///
/// # Errors
/// Returns `EINVAL` for a program the kernel refuses.
pub fn attach_filter(fd: BorrowedFd<'_>, program: &[ClassicBpfInstruction]) -> Result<(), Errno> {
    let mut instructions: Vec<libc::sock_filter> = program
        .iter()
        .map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k })
        .collect();
    let filter = libc::sock_fprog {
        len: instructions
            .len()
            .try_into()
            .map_err(|_| Errno(libc::EINVAL))?,
        filter: instructions.as_mut_ptr(),
    };
    // The kernel copies the filter during the call, so `instructions` need not live longer.
    set_option_value(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)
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
    let mut polled: Vec<libc::pollfd> = fds
        .iter()
        .map(|fd| libc::pollfd {
            fd: fd.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        })
        .collect();
    let timeout_ms = timeout.map_or(-1, |limit| {
        i32::try_from(limit.as_millis()).unwrap_or(i32::MAX)
    });
    let count = polled.len() as libc::nfds_t;
    retry_on_eintr(|| {
        // SAFETY: `polled` is a live array of `count` elements.
        check(unsafe { libc::poll(polled.as_mut_ptr(), count, timeout_ms) })
    })?;
    Ok(polled.iter().map(|entry| entry.revents != 0).collect())
}

/// `eventfd(2)`, non-blocking, counter at 0.
///
/// # Errors
/// Returns the errno of the call, e.g. `EMFILE`.
pub fn create_event_fd() -> Result<OwnedFd, Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    owned(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })
}

/// Increments an eventfd, which makes it readable.
///
/// # Errors
/// Returns the errno of `write`; a counter that is already full is no error.
pub fn signal_eventfd(fd: BorrowedFd<'_>) -> Result<(), Errno> {
    let one = 1u64.to_ne_bytes();
    // SAFETY: the buffer is live and 8 bytes long.
    let written = unsafe { libc::write(fd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
    match usize::try_from(written).map_err(|_| Errno::last()) {
        Ok(_) | Err(Errno(libc::EAGAIN)) => Ok(()),
        Err(errno) => Err(errno),
    }
}

/// Opens a path read-only and close-on-exec, e.g. `/run/netns/blue`.
///
/// # Errors
/// Returns the errno of `open`; `EINVAL` for a path with a zero byte.
pub fn open_path(path: &Path) -> Result<OwnedFd, Errno> {
    let path = CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno(libc::EINVAL))?;
    retry_on_eintr(|| {
        // SAFETY: `path` is a live, terminated string.
        owned(unsafe { libc::open(path.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC) })
    })
}

/// Moves the **calling thread** into the network namespace behind `fd`.
///
/// # Errors
/// Returns `EINVAL` if `fd` is not a network namespace, `EPERM` without `CAP_SYS_ADMIN`.
pub fn enter_network_namespace(fd: BorrowedFd<'_>) -> Result<(), Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    check(unsafe { libc::setns(fd.as_raw_fd(), libc::CLONE_NEWNET) }).map(drop)
}

/// Moves the **calling thread** into a new, empty network namespace.
///
/// # Errors
/// Returns `EPERM` without `CAP_SYS_ADMIN`.
pub fn unshare_network() -> Result<(), Errno> {
    // SAFETY: the system call takes only integers, so it accesses no memory of ours.
    check(unsafe { libc::unshare(libc::CLONE_NEWNET) }).map(drop)
}

/// The kernel's id of the calling thread, as in `/proc/self/task/<id>`.
#[must_use]
pub fn current_thread_id() -> libc::c_long {
    // SAFETY: the system call has no arguments and cannot fail.
    unsafe { libc::syscall(libc::SYS_gettid) } // glibc has a function for it only since 2.30
}

/// Whether the process runs as root.
#[must_use]
pub fn is_root() -> bool {
    // SAFETY: the system call has no arguments and cannot fail.
    unsafe { libc::geteuid() == 0 }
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
