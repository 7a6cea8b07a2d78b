//! Iterates over all entries of a map in chunks. It uses batch lookups and falls back to reading
//! key by key where the kernel or the map type does not support them.

use super::BpfError;
use super::map::{BpfMapHandle, MapShape, is_batch_unsupported};
use super::sys;
use crate::errno::Errno;

/// A chunk of BPF map entries: one buffer of concatenated keys and one of concatenated values.
pub(super) type Packed<'a> = (&'a [u8], &'a [u8]);

/// An iterator that reads all entries of a BPF map, one chunk at a time.
#[derive(Debug)]
pub(super) struct MapIterator {
    cursor: sys::Cursor,
    last_key: Option<Vec<u8>>,
    keys: Vec<u8>,
    values: Vec<u8>,
    is_finished: bool,
}

impl MapIterator {
    /// Starts reading all entries, `chunk` at a time.
    pub(super) fn start(map: &BpfMapHandle, chunk: usize) -> Self {
        let MapShape {
            key_size,
            value_size,
            ..
        } = map.layout();
        Self {
            cursor: map.fd.cursor(),
            last_key: None,
            keys: vec![0; chunk * key_size],
            values: vec![0; chunk * value_size],
            is_finished: false,
        }
    }

    /// Returns the next chunk of entries, or `None` after the last.
    pub(super) fn next(&mut self, map: &mut BpfMapHandle) -> Result<Option<Packed<'_>>, BpfError> {
        if self.is_finished {
            return Ok(None);
        }
        let MapShape {
            key_size,
            value_size,
            ..
        } = map.layout();
        let count = self.fill(map).map_err(|errno| map.failure("dump", errno))?;
        let keys = self.keys.get(..count * key_size).unwrap_or_default();
        let values = self.values.get(..count * value_size).unwrap_or_default();
        Ok(Some((keys, values)))
    }

    fn fill(&mut self, map: &mut BpfMapHandle) -> Result<usize, Errno> {
        while map.has_batches {
            match map
                .fd
                .lookup_batch(&mut self.cursor, &mut self.keys, &mut self.values)
            {
                Ok(batch) => {
                    self.is_finished = batch.is_last;
                    return Ok(batch.count);
                }
                Err(Errno(libc::ENOSPC)) => {
                    // A hash bucket has more entries than the buffers can hold.
                    self.keys.resize(self.keys.len() * 2, 0);
                    self.values.resize(self.values.len() * 2, 0);
                }
                Err(errno) if is_batch_unsupported(errno) => map.has_batches = false,
                Err(errno) => return Err(errno),
            }
        }
        self.fill_one_by_one(map)
    }

    /// Reads the next chunk of map entries key by key, for map types and kernels without batch
    /// lookups.
    fn fill_one_by_one(&mut self, map: &BpfMapHandle) -> Result<usize, Errno> {
        let MapShape {
            key_size,
            value_size,
            ..
        } = map.layout();
        let keys = self.keys.chunks_exact_mut(key_size);
        let values = self.values.chunks_exact_mut(value_size);
        let mut count = 0;
        for (key, value) in keys.zip(values) {
            loop {
                match map.fd.next_key(self.last_key.as_deref(), key) {
                    Ok(()) => self.last_key = Some(key.to_vec()),
                    Err(Errno(libc::ENOENT)) => {
                        self.is_finished = true;
                        return Ok(count);
                    }
                    Err(errno) => return Err(errno),
                }
                match map.fd.lookup(key, value) {
                    Ok(()) => break,
                    // The map entry was deleted after its key was read and before its value was
                    // looked up.
                    Err(Errno(libc::ENOENT)) => {}
                    Err(errno) => return Err(errno),
                }
            }
            count += 1;
        }
        Ok(count)
    }
}
