//! Rust bindings for the Linux networking interfaces that navstar uses: netlink, nf_tables, IPVS,
//! conntrack, `WireGuard`, BPF and network namespaces. The crate does not depend on Node; the addon and
//! the CNI plugin both build on it.
#![deny(unsafe_code)]

pub mod bpf;
pub mod connection;
pub mod conntrack;
pub mod errno;
pub mod ipvs;
pub mod namespace;
pub mod neighbour_socket;
pub mod netlink;
pub mod nftables;
pub mod offload;
pub mod poll;
pub mod probe;
pub mod route;
pub mod sock_diag;
pub mod sys;
pub mod sysctl;
pub mod watch;
pub mod wireguard;

#[cfg(test)]
mod fresh_namespace;
