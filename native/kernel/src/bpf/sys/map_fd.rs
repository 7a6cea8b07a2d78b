//! Safe wrappers around the map commands of `bpf(2)`. A map's descriptor is stored with the key and
//! value sizes that the kernel reports, and every buffer is checked against them.
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::{
    BatchRequest, Command, ElementRequest, MapInfo, Plain, address, address_mut, call, descriptor,
    object_info,
};
use crate::bpf::find_errno;
use crate::errno::Errno;

const PERCPU_HASH: u32 = 5;
const PERCPU_ARRAY: u32 = 6;
const LRU_PERCPU_HASH: u32 = 10;
/// The supported values of `enum bpf_map_type`, which have one fixed-size value per key: hash,
/// array, LRU hash, their per-CPU variants, and LPM trie.
const SUPPORTED_MAP_TYPES: [u32; 7] = [1, 2, PERCPU_HASH, PERCPU_ARRAY, 9, LRU_PERCPU_HASH, 11];

/// A map's type and sizes, as reported by the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MapShape {
    /// `enum bpf_map_type`, e.g. 1 for a hash.
    pub map_type: u32,
    /// The kernel's id of the map.
    pub identifier: u32,
    /// The key size in bytes.
    pub key_size: usize,
    /// The value size in bytes as seen by user space. A per-CPU map has one value per possible CPU,
    /// each rounded up to 8 bytes.
    pub value_size: usize,
    /// The map's capacity.
    pub max_entries: u32,
}

/// The position at which the next batch lookup continues.
#[derive(Debug, Clone)]
pub(in crate::bpf) struct Cursor {
    next: Vec<u8>,
    is_started: bool,
}

/// The result of one batch lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::bpf) struct Batch {
    /// The number of map entries that the lookup returned.
    pub(in crate::bpf) count: usize,
    /// True if the end of the map was reached.
    pub(in crate::bpf) is_last: bool,
}

/// An owned map descriptor with the map's sizes.
#[derive(Debug)]
pub(in crate::bpf) struct MapFd {
    fd: OwnedFd,
    layout: MapShape,
}

impl MapFd {
    /// Takes ownership of a map descriptor and queries its sizes.
    ///
    /// # Errors
    /// Returns `EOPNOTSUPP` for a kind of map whose values have no fixed size.
    pub(in crate::bpf) fn new(fd: OwnedFd) -> Result<Self, Errno> {
        let info = object_info(fd.as_fd(), MapInfo::zeroed())?;
        if !SUPPORTED_MAP_TYPES.contains(&info.map_type) {
            return Err(Errno(libc::EOPNOTSUPP));
        }
        let is_per_cpu = [PERCPU_HASH, PERCPU_ARRAY, LRU_PERCPU_HASH].contains(&info.map_type);
        let value_size = info.value_size as usize;
        let layout = MapShape {
            map_type: info.map_type,
            identifier: info.identifier,
            key_size: info.key_size as usize,
            value_size: if is_per_cpu {
                value_size.next_multiple_of(8) * possible_cpus()?
            } else {
                value_size
            },
            max_entries: info.max_entries,
        };
        Ok(Self { fd, layout })
    }

    pub(in crate::bpf) fn layout(&self) -> MapShape {
        self.layout
    }

    pub(in crate::bpf) fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    fn element(&self, key: &[u8], value: u64) -> Result<ElementRequest, Errno> {
        if key.len() != self.layout.key_size {
            return Err(Errno(libc::EINVAL));
        }
        Ok(ElementRequest {
            map_fd: descriptor(self.fd.as_fd()),
            key: address(key),
            value,
            ..ElementRequest::zeroed()
        })
    }

    pub(in crate::bpf) fn lookup(&self, key: &[u8], value: &mut [u8]) -> Result<(), Errno> {
        self.expect_values(value.len(), 1)?;
        let mut request = self.element(key, address_mut(value))?;
        // SAFETY: the key and value buffers have the map's key and value sizes.
        unsafe { call(Command::MapLookupElement, &mut request) }.map(drop)
    }

    pub(in crate::bpf) fn update(&self, key: &[u8], value: &[u8]) -> Result<(), Errno> {
        self.expect_values(value.len(), 1)?;
        let mut request = self.element(key, address(value))?;
        // SAFETY: key and value have the map's sizes and are only read.
        unsafe { call(Command::MapUpdateElement, &mut request) }.map(drop)
    }

    pub(in crate::bpf) fn delete(&self, key: &[u8]) -> Result<(), Errno> {
        let mut request = self.element(key, 0)?;
        // SAFETY: the key has the map's size and is only read.
        unsafe { call(Command::MapDeleteElement, &mut request) }.map(drop)
    }

    /// Reads the key after `key`, or the first key for `None`. Fails with `ENOENT` after the last.
    pub(in crate::bpf) fn next_key(
        &self,
        key: Option<&[u8]>,
        next: &mut [u8],
    ) -> Result<(), Errno> {
        if next.len() != self.layout.key_size
            || key.is_some_and(|key| key.len() != self.layout.key_size)
        {
            return Err(Errno(libc::EINVAL));
        }
        let mut request = ElementRequest {
            map_fd: descriptor(self.fd.as_fd()),
            key: key.map_or(0, address),
            value: address_mut(next),
            ..ElementRequest::zeroed()
        };
        // SAFETY: both key buffers have the map's key size, and the kernel writes only to `next`.
        unsafe { call(Command::MapGetNextKey, &mut request) }.map(drop)
    }

    fn expect_values(&self, length: usize, count: usize) -> Result<(), Errno> {
        if self.layout.value_size.checked_mul(count) == Some(length) {
            Ok(())
        } else {
            Err(Errno(libc::EINVAL))
        }
    }

    fn batch(&self, keys: &[u8]) -> Result<(BatchRequest, usize), Errno> {
        let key_size = self.layout.key_size;
        if key_size == 0 || !keys.len().is_multiple_of(key_size) {
            return Err(Errno(libc::EINVAL));
        }
        let count = keys.len() / key_size;
        let request = BatchRequest {
            count: u32::try_from(count).map_err(|_| Errno(libc::EINVAL))?,
            map_fd: descriptor(self.fd.as_fd()),
            ..BatchRequest::zeroed()
        };
        Ok((request, count))
    }

    /// Writes entries in order. An error includes the number of entries written before it.
    pub(in crate::bpf) fn update_batch(
        &self,
        keys: &[u8],
        values: &[u8],
    ) -> Result<(), (usize, Errno)> {
        let (mut request, count) = self.batch(keys).map_err(|errno| (0, errno))?;
        self.expect_values(values.len(), count)
            .map_err(|errno| (0, errno))?;
        request.keys = address(keys);
        request.values = address(values);
        // SAFETY: the buffers hold `count` keys and values of the map's sizes, and are only read.
        let outcome = unsafe { call(Command::MapUpdateBatch, &mut request) };
        outcome
            .map(drop)
            .map_err(|errno| (done_before_failure(&request, count), errno))
    }

    /// Deletes entries in order. An error includes the number of entries deleted before it.
    pub(in crate::bpf) fn delete_batch(&self, keys: &[u8]) -> Result<(), (usize, Errno)> {
        let (mut request, count) = self.batch(keys).map_err(|errno| (0, errno))?;
        request.keys = address(keys);
        // SAFETY: the buffer holds `count` keys of the map's key size, and is only read.
        let outcome = unsafe { call(Command::MapDeleteBatch, &mut request) };
        outcome
            .map(drop)
            .map_err(|errno| (done_before_failure(&request, count), errno))
    }

    /// Returns the position from which a batch lookup reads the BPF map from its start. The kernel
    /// updates this cursor after each batch: with a 4-byte bucket index for hash maps, and with a
    /// key for other map types.
    pub(in crate::bpf) fn cursor(&self) -> Cursor {
        Cursor {
            next: vec![0; self.layout.key_size.max(4)],
            is_started: false,
        }
    }

    /// Reads the next batch of BPF map entries into `keys` and `values`, and advances `cursor`. The
    /// kernel returns only whole hash buckets, so the call fails with `ENOSPC` if the buffers are
    /// too small for the next bucket.
    pub(in crate::bpf) fn lookup_batch(
        &self,
        cursor: &mut Cursor,
        keys: &mut [u8],
        values: &mut [u8],
    ) -> Result<Batch, Errno> {
        let (mut request, count) = self.batch(keys)?;
        self.expect_values(values.len(), count)?;
        if cursor.next.len() < self.layout.key_size.max(4) {
            return Err(Errno(libc::EINVAL));
        }
        let from = cursor.next.clone();
        request.in_batch = if cursor.is_started { address(&from) } else { 0 };
        request.out_batch = address_mut(&mut cursor.next);
        request.keys = address_mut(keys);
        request.values = address_mut(values);
        // SAFETY: the buffers have room for `count` keys and values, and the cursor has room for a
        // key or a 4-byte bucket index.
        let outcome = unsafe { call(Command::MapLookupBatch, &mut request) };
        let is_last = match outcome {
            Ok(_) => false,
            Err(Errno(libc::ENOENT)) => true,
            Err(errno) => return Err(errno),
        };
        cursor.is_started = true;
        Ok(Batch {
            count: (request.count as usize).min(count),
            is_last,
        })
    }
}

/// Returns the number of map entries that a failed batch command processed before its error. The
/// kernel reports this in the request's `count` field. If it rejects the whole request, it leaves
/// that field unchanged, so an unchanged value means zero.
fn done_before_failure(request: &BatchRequest, count: usize) -> usize {
    let done = request.count as usize;
    if done < count { done } else { 0 }
}

/// Returns the number of possible CPUs, which is the number of values in a per-CPU entry.
fn possible_cpus() -> Result<usize, Errno> {
    let text = std::fs::read_to_string("/sys/devices/system/cpu/possible")
        .map_err(|error| find_errno(&error))?;
    count_cpus(&text).ok_or(Errno(libc::EINVAL))
}

/// Counts the CPUs in a list, e.g. 5 for `0-3,6`.
fn count_cpus(list: &str) -> Option<usize> {
    list.trim().split(',').try_fold(0_usize, |count, range| {
        let (from, to) = range.split_once('-').unwrap_or((range, range));
        let (from, to) = (from.parse::<usize>().ok()?, to.parse::<usize>().ok()?);
        count.checked_add(to.checked_sub(from)?.checked_add(1)?)
    })
}

#[cfg(test)]
mod tests {
    use super::count_cpus;

    #[test]
    fn counts_the_cpus_in_a_list() {
        for (list, count) in [("0\n", 1), ("0-1\n", 2), ("0-3,6", 5), ("0,2,4-5", 4)] {
            assert_eq!(count_cpus(list), Some(count), "{list}");
        }
        for list in ["", "a", "3-1", "0-"] {
            assert_eq!(count_cpus(list), None, "{list}");
        }
    }
}
