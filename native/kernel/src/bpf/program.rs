//! Pins programs directly. This is for programs that are attached without a pinnable BPF link, such
//! as tc filters.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use super::link::{has_same_maps, program_id_and_tag};
use super::object::{LoadedBpfObject, temporary_pin};
use super::{BpfError, find_errno, pin, sys};

/// Opens a pinned program, e.g. `/sys/fs/bpf/navstar/v2/program-enter`.
///
/// # Errors
/// Returns [`BpfError::PinMissing`], [`BpfError::PinKind`] or [`BpfError::Pin`].
pub fn open_program(path: &Path) -> Result<OwnedFd, BpfError> {
    pin::open(path, "prog")
}

impl LoadedBpfObject {
    /// Pins a program and returns the kernel id of the pinned program. An existing pin is kept if
    /// its instructions, maps and constants are the same, and otherwise replaced atomically.
    ///
    /// # Errors
    /// Returns [`BpfError::Unknown`], [`BpfError::Pin`] or [`BpfError::Query`].
    pub fn pin_program(&mut self, program: &str, path: &Path) -> Result<u32, BpfError> {
        let fd = self.duplicate_program(program)?;
        let (identifier, tag) = program_id_and_tag(fd.as_fd())?;
        match open_program(path) {
            Ok(pinned) => {
                let (pinned_identifier, pinned_tag) = program_id_and_tag(pinned.as_fd())?;
                if pinned_tag == tag && has_same_maps(fd.as_fd(), pinned_identifier)? {
                    return Ok(pinned_identifier);
                }
            }
            Err(BpfError::PinMissing { .. }) => {}
            Err(error) => return Err(error),
        }
        let temporary = temporary_pin(path);
        // A program is pinned under a temporary name and then renamed. Remove that name in case an
        // earlier run crashed between the two steps.
        drop(fs::remove_file(&temporary));
        sys::pin(fd.as_fd(), &temporary)
            .map_err(|source| pin::failure("pin", &temporary, source))?;
        fs::rename(&temporary, path)
            .map_err(|error| pin::failure("rename", path, find_errno(&error)))?;
        Ok(identifier)
    }
}
