//! BPF links, which attach a program to a cgroup. Each link is pinned, so that the program stays
//! attached after the daemon exits. After a restart, the daemon reuses or replaces the link.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::map::BpfMapHandle;
use super::object::{LoadedBpfObject, temporary_pin};
use super::sys::{self, LinkInfo, MapInfo, Plain, ProgramInfo};
use super::{BpfError, find_errno, format_error_chain, pin, tcx};
use crate::errno::Errno;

/// The kernel's BPF link type `BPF_LINK_TYPE_CGROUP`.
const CGROUP_LINK: u32 = 3;

/// Describes a pinned BPF link, the kernel object that keeps a program attached to a cgroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinnedCgroupBpfLink {
    /// False if the cgroup that the BPF link was attached to has been removed.
    pub is_attached: bool,
    /// The kernel's id of the attached program.
    pub program_id: u32,
    /// The kernel's hash of the program's instructions, e.g. `38500f31334862b2`.
    pub tag: String,
    /// The inode number of the cgroup's directory.
    pub cgroup_id: u64,
}

/// Reads a pinned link. Returns `None` if the pin does not exist.
///
/// # Errors
/// Returns [`BpfError::Pin`], [`BpfError::PinKind`] or [`BpfError::Query`].
pub fn read_pinned_bpf_link(path: &Path) -> Result<Option<PinnedCgroupBpfLink>, BpfError> {
    let fd = match pin::open(path, "link") {
        Ok(fd) => fd,
        Err(BpfError::PinMissing { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let link =
        sys::object_info(fd.as_fd(), LinkInfo::zeroed()).map_err(failure("reading a link"))?;
    if link.link_type != CGROUP_LINK {
        return Err(BpfError::PinKind {
            path: path.to_owned(),
            wanted: "link to a control group",
        });
    }
    let program = sys::open_program(link.program_identifier);
    let program = program.map_err(failure("opening the program of a link"))?;
    Ok(Some(PinnedCgroupBpfLink {
        is_attached: link.cgroup_identifier != 0,
        program_id: link.program_identifier,
        tag: program_id_and_tag(program.as_fd())?.1,
        cgroup_id: link.cgroup_identifier,
    }))
}

/// Returns true if `path` is a pinned BPF link that is still attached to a cgroup or an interface.
/// This is a cheap check of three system calls, and any error yields false. Use
/// [`read_pinned_bpf_link`] to see the error.
#[must_use]
pub fn is_link_attached(path: &Path) -> bool {
    sys::open_pin(path)
        .and_then(|fd| sys::object_info(fd.as_fd(), LinkInfo::zeroed()))
        .is_ok_and(|link| match link.link_type {
            CGROUP_LINK => link.cgroup_identifier != 0,
            tcx::TCX_LINK => tcx::interface_of(&link) != 0,
            _ => false,
        })
}

fn failure(operation: &'static str) -> impl Fn(Errno) -> BpfError {
    move |source| BpfError::Query { operation, source }
}

fn program_id_and_tag(program: BorrowedFd<'_>) -> Result<(u32, String), BpfError> {
    let info =
        sys::object_info(program, ProgramInfo::zeroed()).map_err(failure("reading a program"))?;
    Ok((
        info.identifier,
        format!("{:016x}", u64::from_be_bytes(info.tag)),
    ))
}

impl LoadedBpfObject {
    /// Attaches a program to a cgroup2 directory and pins the resulting BPF link. Returns true if
    /// an identical link was already pinned and has been kept.
    ///
    /// A link is identical if its program, maps, constants and cgroup are the same. If only the
    /// cgroup is the same, the kernel swaps the link's program atomically. Otherwise a new link is
    /// created before it replaces the old pin, so that a program is attached at all times.
    ///
    /// # Errors
    /// Returns [`BpfError::Unknown`], [`BpfError::Attach`], [`BpfError::Pin`] or
    /// [`BpfError::Query`]. The previous program then stays attached.
    pub fn attach_cgroup(
        &mut self,
        program: &str,
        cgroup: &Path,
        link_pin: &Path,
    ) -> Result<bool, BpfError> {
        if let Some(parent) = link_pin.parent() {
            pin::prepare_directory(parent)?;
        }
        remove_stale_pin(&temporary_pin(link_pin))?;
        let fd = self.duplicate_program(program)?;
        let (_, tag) = program_id_and_tag(fd.as_fd())?;
        let Some(state) = attached_state(link_pin, program, cgroup)? else {
            return self
                .attach_and_replace_pin(program, cgroup, link_pin)
                .map(|()| false);
        };
        if state.tag == tag && has_same_maps(fd.as_fd(), state.program_id)? {
            return Ok(true);
        }
        let link = pin::open(link_pin, "link")?;
        sys::update_link(link.as_fd(), fd.as_fd()).map_err(|errno| {
            attach_failure(program, cgroup, &std::io::Error::from_raw_os_error(errno.0))
        })?;
        Ok(false)
    }

    /// True if the pinned BPF link already has the same program, maps, constants and cgroup, so
    /// that [`LoadedBpfObject::attach_cgroup`] would change nothing.
    ///
    /// # Errors
    /// Returns [`BpfError::Unknown`], [`BpfError::Attach`], [`BpfError::Pin`] or
    /// [`BpfError::Query`].
    pub fn is_attached(
        &mut self,
        program: &str,
        cgroup: &Path,
        link_pin: &Path,
    ) -> Result<bool, BpfError> {
        let fd = self.duplicate_program(program)?;
        let (_, tag) = program_id_and_tag(fd.as_fd())?;
        match attached_state(link_pin, program, cgroup)? {
            Some(state) if state.tag == tag => has_same_maps(fd.as_fd(), state.program_id),
            _ => Ok(false),
        }
    }

    /// Returns the kernel's id of the program with this name.
    ///
    /// # Errors
    /// Returns [`BpfError::Unknown`] or [`BpfError::Query`].
    pub fn program_id(&mut self, program: &str) -> Result<u32, BpfError> {
        Ok(program_id_and_tag(self.program_fd(program)?.as_fd())?.0)
    }

    fn duplicate_program(&mut self, program: &str) -> Result<std::os::fd::OwnedFd, BpfError> {
        self.program_fd(program)?
            .as_fd()
            .try_clone_to_owned()
            .map_err(|error| failure("duplicating a descriptor")(find_errno(&error)))
    }

    fn attach_and_replace_pin(
        &mut self,
        program: &str,
        cgroup: &Path,
        link_pin: &Path,
    ) -> Result<(), BpfError> {
        let directory =
            File::open(cgroup).map_err(|error| attach_failure(program, cgroup, &error))?;
        let link = self
            .attach(program, directory)
            .map_err(|error| attach_failure(program, cgroup, &error))?;
        let temporary = temporary_pin(link_pin);
        let pinned = link
            .pin(&temporary)
            .map_err(|error| pin::failure("pin", &temporary, find_errno(&error)))?;
        let renamed = fs::rename(&temporary, link_pin);
        renamed.map_err(|error| pin::failure("rename", link_pin, find_errno(&error)))?;
        drop(pinned);
        Ok(())
    }
}

/// Returns the state of the BPF link pinned at `link_pin`, if it is attached to the given cgroup.
fn attached_state(
    link_pin: &Path,
    program: &str,
    cgroup: &Path,
) -> Result<Option<PinnedCgroupBpfLink>, BpfError> {
    let directory =
        fs::metadata(cgroup).map_err(|error| attach_failure(program, cgroup, &error))?;
    let state = read_pinned_bpf_link(link_pin)?;
    Ok(state.filter(|state| state.is_attached && state.cgroup_id == directory.ino()))
}

/// Removes a leftover temporary pin. A new BPF link is pinned under a temporary name and then
/// renamed, so a crash between the two steps leaves that name behind.
fn remove_stale_pin(path: &Path) -> Result<(), BpfError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(pin::failure("unlink", path, find_errno(&error)))
        }
        _ => Ok(()),
    }
}

fn attach_failure(
    program: &str,
    cgroup: &Path,
    error: &(dyn std::error::Error + 'static),
) -> BpfError {
    BpfError::Attach {
        program: program.to_owned(),
        cgroup: cgroup.to_owned(),
        reason: format_error_chain(error),
        source: find_errno(error),
    }
}

/// Returns true if two loaded BPF programs use the same maps and constants. Comparing program tags
/// is not enough, because a tag hashes only the instructions. Read-only maps of constants are
/// compared by content, because every load recreates them.
fn has_same_maps(ours: BorrowedFd<'_>, other: u32) -> Result<bool, BpfError> {
    let other = sys::open_program(other).map_err(failure("opening the program of a link"))?;
    let maps_of = |program| -> Result<BTreeSet<u32>, BpfError> {
        let maps = sys::program_maps(program).map_err(failure("reading a program's maps"))?;
        Ok(maps.into_iter().collect())
    };
    let (ours, theirs) = (maps_of(ours)?, maps_of(other.as_fd())?);
    let constants = |maps: Vec<u32>| -> Result<Vec<Option<Vec<u8>>>, BpfError> {
        maps.into_iter().map(read_constant_map).collect()
    };
    let only_ours = constants(ours.difference(&theirs).copied().collect())?;
    let only_theirs = constants(theirs.difference(&ours).copied().collect())?;
    Ok(only_ours == only_theirs && only_ours.iter().all(Option::is_some))
}

/// Returns the content of a map that is read-only for programs, and `None` for any other map.
fn read_constant_map(identifier: u32) -> Result<Option<Vec<u8>>, BpfError> {
    const READ_ONLY_FOR_PROGRAMS: u32 = 1 << 7;
    let opening = failure("opening a map of a program");
    let fd = sys::open_map(identifier).map_err(&opening)?;
    let info = sys::object_info(fd.as_fd(), MapInfo::zeroed()).map_err(opening)?;
    if info.flags & READ_ONLY_FOR_PROGRAMS == 0 {
        return Ok(None);
    }
    Ok(Some(
        BpfMapHandle::from_fd(fd, identifier.to_string())?
            .dump()?
            .values,
    ))
}
