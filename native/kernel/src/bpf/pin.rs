//! Opens and validates objects that are pinned on the BPF file system.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

use super::sys::{self, MapInfo, Plain};
use super::{BpfError, find_errno};
use crate::errno::Errno;

/// Opens the object pinned at `path` and checks that its kind is `wanted`: `map`, `link` or `prog`.
pub(super) fn open(path: &Path, wanted: &'static str) -> Result<OwnedFd, BpfError> {
    let fd = sys::open_pin(path).map_err(|source| match source {
        Errno(libc::ENOENT) => BpfError::PinMissing {
            path: path.to_owned(),
        },
        _ => failure("open", path, source),
    })?;
    if is_kind(&fd, wanted) {
        Ok(fd)
    } else {
        Err(BpfError::PinKind {
            path: path.to_owned(),
            wanted,
        })
    }
}

/// True if `fd` is a BPF object of the kind `wanted`. The kernel exposes the kind only in `/proc`,
/// as an `fdinfo` field such as `map_id:`.
fn is_kind(fd: &OwnedFd, wanted: &str) -> bool {
    let field = format!("{wanted}_id:");
    fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd()))
        .is_ok_and(|fdinfo| fdinfo.lines().any(|line| line.starts_with(&field)))
}

pub(super) fn failure(operation: &'static str, path: &Path, source: Errno) -> BpfError {
    BpfError::Pin {
        operation,
        path: path.to_owned(),
        source,
    }
}

/// Checks that the pin directory is on a BPF file system, and creates it if it is missing.
pub(super) fn prepare_directory(path: &Path) -> Result<(), BpfError> {
    let existing = path
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(path);
    let mounted = statfs(existing).map_err(|errno| failure("statfs", existing, errno.into()))?;
    if mounted.filesystem_type() != BPF_FS_MAGIC {
        return Err(BpfError::NotBpfFileSystem {
            path: path.to_owned(),
        });
    }
    fs::create_dir_all(path).map_err(|error| failure("mkdir", path, find_errno(&error)))
}

/// The pin path, type and sizes that a BPF object file requires for one of its maps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MapDefinition {
    pub(super) path: PathBuf,
    pub(super) map_type: u32,
    pub(super) key_size: u32,
    pub(super) value_size: u32,
    pub(super) max_entries: u32,
    pub(super) flags: u32,
}

impl MapDefinition {
    /// Fails if an existing pinned map differs from this definition. Replacing it would lose its
    /// entries, and reusing it would misinterpret them.
    pub(super) fn check_pinned(&self) -> Result<(), BpfError> {
        let fd = match open(&self.path, "map") {
            Ok(fd) => fd,
            Err(BpfError::PinMissing { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        let pinned = sys::object_info(fd.as_fd(), MapInfo::zeroed())
            .map_err(|source| failure("BPF_OBJ_GET_INFO_BY_FD", &self.path, source))?;
        let fields = [
            ("type", pinned.map_type, self.map_type),
            ("key_size", pinned.key_size, self.key_size),
            ("value_size", pinned.value_size, self.value_size),
            ("max_entries", pinned.max_entries, self.max_entries),
            ("map_flags", pinned.flags, self.flags),
        ];
        match fields
            .into_iter()
            .find(|(_, pinned, wanted)| pinned != wanted)
        {
            None => Ok(()),
            Some((field, pinned, wanted)) => Err(BpfError::PinMismatch {
                path: self.path.clone(),
                field,
                pinned,
                wanted,
            }),
        }
    }
}
