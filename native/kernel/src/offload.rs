//! Reads and sets a link's TX checksum offload, like `ethtool -K <link> tx on|off`.
//!
//! **Source:** `include/uapi/linux/ethtool.h`

use std::os::fd::AsFd;

use socket2::{Domain, Socket, Type};

use crate::errno::Errno;
use crate::sys;

/// The ethtool command that reads the TX checksum offload setting (`ETHTOOL_GTXCSUM`).
const GET: u32 = 0x16;
/// The ethtool command that changes the TX checksum offload setting (`ETHTOOL_STXCSUM`).
const SET: u32 = 0x17;

/// True if TX checksum offload is enabled. The calling thread must be in the link's namespace.
///
/// # Errors
/// Returns `ENODEV` if the link does not exist, or `EOPNOTSUPP`.
pub fn is_checksum_offloaded(link: &str) -> Result<bool, Errno> {
    run(link, GET, 0).map(|value| value != 0)
}

/// Enables or disables TX checksum offload. Without it, the kernel computes the checksums.
///
/// # Errors
/// Returns the same errors as [`is_checksum_offloaded`].
pub fn set_tx_checksum_offload(link: &str, is_offloaded: bool) -> Result<(), Errno> {
    run(link, SET, is_offloaded.into()).map(drop)
}

fn run(link: &str, command: u32, value: u32) -> Result<u32, Errno> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    sys::run_ethtool_command(socket.as_fd(), link, command, value)
}
