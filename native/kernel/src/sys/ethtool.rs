//! A safe wrapper around `ioctl(SIOCETHTOOL)`.
//!
//! **Source:** `include/uapi/linux/ethtool.h`, `include/uapi/linux/if.h`

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno as NixErrno;

use crate::errno::Errno;

/// `IFNAMSIZ`, the size of `ifr_name`.
const LINK_NAME_BYTES: usize = 16;

/// `struct ifreq`, with `ifr_data` pointing to a `struct ethtool_value`.
#[repr(C)]
struct EthtoolRequest {
    name: [u8; LINK_NAME_BYTES],
    value: *mut EthtoolValue,
    unused: [u64; 2],
}

#[repr(C)]
struct EthtoolValue {
    command: u32,
    value: u32,
}

/// Runs an ethtool command that gets or sets a single number, and returns that number. `fd` may be
/// any socket in the link's namespace.
///
/// # Errors
/// Returns the errno of `ioctl(SIOCETHTOOL)`: `ENODEV` without the link, `EOPNOTSUPP`.
pub fn run_ethtool_command(
    fd: BorrowedFd<'_>,
    link: &str,
    command: u32,
    value: u32,
) -> Result<u32, Errno> {
    let mut name = [0; LINK_NAME_BYTES];
    // Leave the last byte zero, so that the interface name is NUL-terminated.
    for (slot, byte) in name.iter_mut().take(LINK_NAME_BYTES - 1).zip(link.bytes()) {
        *slot = byte;
    }
    let mut argument = EthtoolValue { command, value };
    let mut request = EthtoolRequest {
        name,
        value: &raw mut argument,
        unused: [0; 2],
    };
    // SAFETY: `request` has the size of `struct ifreq` and points to a live `ethtool_value`, which
    // is all that single-number commands read or write.
    NixErrno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) })?;
    Ok(argument.value)
}
