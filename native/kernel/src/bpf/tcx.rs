//! Attaches programs to network interfaces through pinned TCX links (Linux 6.6), which need no qdisc.

use std::fs;
use std::os::fd::AsFd;
use std::path::Path;

use super::sys::{self, LinkInfo, Plain};
use super::{BpfError, find_errno, pin};

/// The kernel's BPF link type `BPF_LINK_TYPE_TCX`.
pub(super) const TCX_LINK: u32 = 11;
/// The kernel's attach type `BPF_TCX_INGRESS`. `BPF_TCX_EGRESS` follows it.
pub(super) const TCX_INGRESS: u32 = 46;

/// Returns the index of a TCX link's interface, or 0 if that has been deleted. The index shares its
/// place in `struct bpf_link_info` with the id of a cgroup.
pub(super) fn interface_of(link: &LinkInfo) -> u32 {
    let [a, b, c, d, ..] = link.cgroup_identifier.to_ne_bytes();
    u32::from_ne_bytes([a, b, c, d])
}

/// Attaches a program to an interface of the calling thread's network namespace, and pins the link.
/// If a link to that interface is already pinned there, the kernel swaps its program atomically.
///
/// # Errors
/// Returns [`BpfError::Pin`] or [`BpfError::Query`].
pub fn attach_to_interface(
    program_id: u32,
    ifindex: u32,
    is_egress: bool,
    link_pin: &Path,
) -> Result<(), BpfError> {
    let failure = |operation| move |source| BpfError::Query { operation, source };
    let program = sys::open_program(program_id).map_err(failure("opening a program"))?;
    if let Ok(link) = sys::open_pin(link_pin) {
        let info = sys::object_info(link.as_fd(), LinkInfo::zeroed());
        if info.is_ok_and(|info| info.link_type == TCX_LINK && interface_of(&info) == ifindex) {
            return sys::update_link(link.as_fd(), program.as_fd())
                .map_err(failure("replacing the program of a TCX link"));
        }
        fs::remove_file(link_pin)
            .map_err(|error| pin::failure("unlink", link_pin, find_errno(&error)))?;
    }
    let link = sys::create_link(program.as_fd(), ifindex, TCX_INGRESS + u32::from(is_egress))
        .map_err(failure("creating a TCX link"))?;
    sys::pin_object(link.as_fd(), link_pin).map_err(|errno| pin::failure("pin", link_pin, errno))
}
