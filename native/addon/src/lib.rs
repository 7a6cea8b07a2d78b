//! The N-API binding of `navstar-kernel`. It only converts arguments and results, and delegates all
//! work to that crate.
// Unsafe code is denied rather than forbidden, because the code that `#[napi]` generates needs to
// override the lint.
#![deny(unsafe_code)]
#![allow(
    clippy::needless_pass_by_value,
    reason = "`#[napi]` hands arguments over by value"
)]
#![allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "a promise borrows its `&Env`"
)]

mod bpf;
mod bpf_map;
mod bpf_ring;
mod conntrack;
mod ed25519;
mod ipvs;
mod link_program;
mod memory;
mod namespace;
mod neighbour_socket;
mod nftables;
mod operation;
mod poll;
mod probe;
mod route;
mod sock_diag;
mod sysctl;
mod systemd;
mod watch;
mod wireguard;
