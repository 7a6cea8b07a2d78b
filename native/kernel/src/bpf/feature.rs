//! Detects the kernel's BPF features by loading minimal probe programs.

use std::os::fd::AsFd;

use super::sys::{self, ProgramKind};
use super::tcx::TCX_INGRESS;
use crate::errno::Errno;

/// The cgroup hooks to probe, each with its value in the kernel's `enum bpf_attach_type`.
const ATTACH_TYPES: [(&str, u32); 8] = [
    ("cgroup/connect4", 10),
    ("cgroup/connect6", CONNECT6),
    ("cgroup/sendmsg4", 14),
    ("cgroup/sendmsg6", SENDMSG6),
    ("cgroup/recvmsg4", 19),
    ("cgroup/recvmsg6", 20),
    ("cgroup/getpeername4", 29),
    ("cgroup/getpeername6", 30),
];
const CONNECT6: u32 = 11;
const SENDMSG6: u32 = 15;

/// A BPF probe program that allows every system call: `r0 = 1`, `exit`.
const PROCEED: [u64; 2] = [0x0000_0001_0000_00b7, 0x95];
/// A BPF program that probes for `bpf_set_retval`: `r1 = -ECONNREFUSED`, `call bpf_set_retval`, `r0
/// = 0`, `exit`.
const REFUSE: [u64; 4] = [
    0xffff_ff91_0000_01b7,
    0x0000_00bb_0000_0085,
    0x0000_0000_0000_00b7,
    0x95,
];

/// Builds a BPF probe program that calls the helper function with this id and returns 1.
const fn program_calling(helper: u64) -> [u64; 3] {
    [0x85 | helper << 32, PROCEED[0], PROCEED[1]]
}
const GET_CURRENT_CGROUP_ID: u64 = 80;
const GET_NETNS_COOKIE: u64 = 122;
/// The kernel's attach type `BPF_CGROUP_SOCK_OPS`.
const SOCK_OPS: u32 = 3;
/// The kernel's attach type `BPF_CGROUP_INET_SOCK_RELEASE`.
const SOCK_RELEASE: u32 = 34;

/// Probes the kernel and returns the supported features, e.g. `cgroup/connect4` or
/// `bpf_set_retval`. The probes leave no kernel objects behind.
#[must_use]
pub fn probe_bpf_features() -> Vec<&'static str> {
    sys::remove_memlock_limit();
    let loads = |instructions: &[u64], attach_type| {
        sys::load_probe(ProgramKind::CgroupSockAddr, instructions, attach_type).is_ok()
    };
    let helpers = [
        ("bpf_set_retval", REFUSE.as_slice()),
        ("bpf_get_netns_cookie", &program_calling(GET_NETNS_COOKIE)),
        (
            "bpf_get_current_cgroup_id",
            &program_calling(GET_CURRENT_CGROUP_ID),
        ),
    ];
    let programs = ATTACH_TYPES.map(|(name, attach_type)| (name, loads(&PROCEED, attach_type)));
    let helpers = helpers.map(|(name, instructions)| {
        let is_known = [CONNECT6, SENDMSG6]
            .iter()
            .all(|attach_type| loads(instructions, *attach_type));
        (name, is_known)
    });
    let sock_ops = sys::load_probe(ProgramKind::SockOps, &PROCEED, SOCK_OPS).is_ok();
    let sock_release = sys::load_probe(ProgramKind::CgroupSock, &PROCEED, SOCK_RELEASE).is_ok();
    // Probe for cgroup BPF links (Linux 5.7) by creating one with invalid descriptors. A kernel
    // that supports them fails with EBADF.
    let has_links = matches!(sys::link_probe(CONNECT6), Errno(0 | libc::EBADF));
    // No interface has the index 0. A kernel without TCX rejects the attach type before it looks.
    let tcx_error = sys::load_probe(ProgramKind::Classifier, &PROCEED, 0)
        .and_then(|program| sys::create_link(program.as_fd(), 0, TCX_INGRESS))
        .err();
    let hooks = [
        ("tcx", tcx_error == Some(Errno(libc::ENODEV))),
        ("cgroup/sock_ops", sock_ops),
        ("cgroup/sock_release", sock_release),
        ("cgroup_link", has_links),
    ];
    let all = programs.into_iter().chain(helpers).chain(hooks);
    all.filter_map(|(name, is_supported)| is_supported.then_some(name))
        .collect()
}
