//! Bulk updates, deletions and dumps of a BPF map. Operations use the kernel's batch commands where
//! available and report an errno for each failed entry.

use std::path::Path;

use super::sys::MapFd;
pub use super::sys::MapShape;
use super::walk::MapIterator;
use super::{BpfError, pin};
use crate::errno::Errno;

/// The maximum number of map entries per batch system call. It bounds latency, because a call
/// cannot be interrupted.
const BATCH_ENTRIES: usize = 4096;

/// Linux 6.1 takes a new entry from a small cache that an interrupt refills, and reports ENOMEM
/// while it is empty. Only a shortage that outlasts these waits is an error.
const REFILL_WAIT: std::time::Duration = std::time::Duration::from_millis(5);
const MAX_REFILL_WAITS: u32 = 8;
/// A kernel-internal errno that libc does not define. It indicates a map type without batch
/// support.
const ENOTSUPP: i32 = 524;

/// All entries of a map, packed: `n × key_size` and `n × value_size` bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackedMapEntries {
    /// The keys of all map entries, concatenated.
    pub keys: Vec<u8>,
    /// The values, concatenated in the order of the keys.
    pub values: Vec<u8>,
}

/// An open map. Dropping it closes the descriptor; the kernel keeps a map that is pinned or in use.
#[derive(Debug)]
pub struct BpfMapHandle {
    pub(super) fd: MapFd,
    name: String,
    pub(super) has_batches: bool,
}

impl BpfMapHandle {
    /// Opens a pinned map, e.g. `/sys/fs/bpf/navstar/vips`.
    ///
    /// # Errors
    /// Returns [`BpfError::PinMissing`], [`BpfError::PinKind`] or [`BpfError::Pin`].
    pub fn open_pinned(path: &Path) -> Result<Self, BpfError> {
        let fd = pin::open(path, "map")?;
        let name = path
            .file_name()
            .map_or_else(String::new, |name| name.display().to_string());
        Self::from_fd(fd, name)
    }

    pub(super) fn from_fd(fd: std::os::fd::OwnedFd, name: String) -> Result<Self, BpfError> {
        let fd = MapFd::new(fd).map_err(|source| BpfError::Map {
            operation: "open",
            map: name.clone(),
            source,
        })?;
        Ok(Self {
            fd,
            name,
            has_batches: true,
        })
    }

    /// Opens a second handle to the same BPF map.
    ///
    /// # Errors
    /// Returns [`BpfError::Map`] if the process has run out of descriptors.
    pub fn try_clone(&self) -> Result<Self, BpfError> {
        let fd = self.fd.as_fd().try_clone_to_owned();
        let fd = fd.map_err(|error| self.failure("open", super::find_errno(&error)))?;
        Self::from_fd(fd, self.name.clone())
    }

    /// Returns the map's type and sizes.
    #[must_use]
    pub fn layout(&self) -> MapShape {
        self.fd.layout()
    }

    pub(super) fn failure(&self, operation: &'static str, source: Errno) -> BpfError {
        BpfError::Map {
            operation,
            map: self.name.clone(),
            source,
        }
    }

    fn size_mismatch(&self) -> BpfError {
        BpfError::SizeMismatch {
            map: self.name.clone(),
            key_size: self.layout().key_size,
            value_size: self.layout().value_size,
        }
    }

    /// Writes entries in order, replacing each atomically. Returns an empty list if all writes
    /// succeeded, and otherwise one errno per entry (0 for success).
    ///
    /// # Errors
    /// Returns [`BpfError::SizeMismatch`] if the buffers do not match the map. Nothing is written
    /// then.
    pub fn update(&mut self, keys: &[u8], values: &[u8]) -> Result<Vec<i32>, BpfError> {
        let MapShape {
            key_size,
            value_size,
            ..
        } = self.layout();
        let count = keys.len().checked_div(key_size).unwrap_or_default();
        if count * key_size != keys.len() || count * value_size != values.len() {
            return Err(self.size_mismatch());
        }
        let mut failures = Failures::new(count);
        let write = |map: &MapFd, from: usize, to: usize, is_batch: bool| {
            let keys = keys.get(from * key_size..to * key_size).unwrap_or_default();
            let values = values
                .get(from * value_size..to * value_size)
                .unwrap_or_default();
            if is_batch {
                map.update_batch(keys, values)
            } else {
                map.update(keys, values).map_err(|errno| (0, errno))
            }
        };
        self.in_chunks(count, &mut failures, write);
        Ok(failures.errnos)
    }

    /// Deletes entries in order. Returns an empty list if all were deleted, and otherwise one errno
    /// per key (0 for success, `ENOENT` for a missing key).
    ///
    /// # Errors
    /// Returns [`BpfError::SizeMismatch`] if the buffer does not match the map. Nothing is deleted
    /// then.
    pub fn delete(&mut self, keys: &[u8]) -> Result<Vec<i32>, BpfError> {
        let key_size = self.layout().key_size;
        let count = keys.len().checked_div(key_size).unwrap_or_default();
        if count * key_size != keys.len() {
            return Err(self.size_mismatch());
        }
        let mut failures = Failures::new(count);
        let delete = |map: &MapFd, from: usize, to: usize, is_batch: bool| {
            let keys = keys.get(from * key_size..to * key_size).unwrap_or_default();
            if is_batch {
                map.delete_batch(keys)
            } else {
                map.delete(keys).map_err(|errno| (0, errno))
            }
        };
        self.in_chunks(count, &mut failures, delete);
        Ok(failures.errnos)
    }

    /// Runs a map operation on the entries `0..count`, in batches if the kernel supports that and
    /// otherwise one by one. A failed entry is recorded in `failures` and does not stop the rest.
    /// `act` performs the system call. It receives the map, the start and end of a range of
    /// entries, and whether to use a batch command.
    fn in_chunks(
        &mut self,
        count: usize,
        failures: &mut Failures,
        act: impl Fn(&MapFd, usize, usize, bool) -> Result<(), (usize, Errno)>,
    ) {
        let mut next = 0;
        let mut waits = 0;
        while next < count {
            let is_batch = self.has_batches && count - next > 1;
            let end = if is_batch {
                count.min(next + BATCH_ENTRIES)
            } else {
                next + 1
            };
            match act(&self.fd, next, end, is_batch) {
                Ok(()) => (next, waits) = (end, 0),
                Err((0, errno)) if is_batch && is_batch_unsupported(errno) => {
                    // EINVAL means either that batch operations are unsupported or that this entry
                    // is invalid. Retry the entry on its own to find out which.
                    self.has_batches = errno.0 == libc::EINVAL;
                    match act(&self.fd, next, next + 1, false) {
                        Ok(()) => self.has_batches = false,
                        Err((_, errno)) => failures.record(next, errno),
                    }
                    next += 1;
                }
                Err((done, Errno(libc::ENOMEM))) if done > 0 || waits < MAX_REFILL_WAITS => {
                    waits = if done > 0 { 0 } else { waits + 1 };
                    next += done;
                    #[allow(clippy::disallowed_methods, reason = "the kernel signals no refill")]
                    std::thread::sleep(REFILL_WAIT);
                }
                Err((done, errno)) => {
                    failures.record(next + done, errno);
                    next += done + 1;
                }
            }
        }
    }

    /// Reads all entries of the BPF map. The result is complete only if the map is not modified
    /// during the dump.
    ///
    /// # Errors
    /// Returns [`BpfError::Map`].
    pub fn dump(&mut self) -> Result<PackedMapEntries, BpfError> {
        let mut walk = MapIterator::start(self, BATCH_ENTRIES);
        let mut entries = PackedMapEntries::default();
        while let Some((keys, values)) = walk.next(self)? {
            entries.keys.extend_from_slice(keys);
            entries.values.extend_from_slice(values);
        }
        Ok(entries)
    }
}

pub(super) fn is_batch_unsupported(errno: Errno) -> bool {
    [libc::EINVAL, libc::EOPNOTSUPP, ENOTSUPP].contains(&errno.0)
}

/// The errno of each entry in a bulk map operation. The list stays empty until the first failure.
struct Failures {
    count: usize,
    errnos: Vec<i32>,
}

impl Failures {
    fn new(count: usize) -> Self {
        Self {
            count,
            errnos: Vec::new(),
        }
    }

    fn record(&mut self, index: usize, errno: Errno) {
        self.errnos.resize(self.count, 0);
        if let Some(slot) = self.errnos.get_mut(index) {
            *slot = errno.0;
        }
    }
}
