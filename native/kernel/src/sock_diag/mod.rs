//! Finds other processes' sockets through `sock_diag` and either reconnects them to a new address
//! or destroys them. The owner of a destroyed socket gets `ECONNABORTED`, and a TCP peer gets a
//! reset.
//!
//! The caller identifies sockets by cookie and peer. A socket whose peer has changed in the
//! meantime is left untouched.
//!
//! **Source:** `include/uapi/linux/inet_diag.h`, `include/uapi/linux/sock_diag.h`,
//! `net/ipv4/inet_diag.c`, `net/ipv4/udp_diag.c`

pub mod cgroup;
pub mod client;
pub mod codec;
pub mod error;
mod owner;

pub use cgroup::{TerminatedSocketCounts, terminate_sockets_in_cgroup};
pub use client::{
    SocketSelection, abort_connections, check_socket_destroy_support, list_listeners,
    list_open_connections,
};
pub use error::SockDiagError;

#[cfg(test)]
mod tests;
