//! Comparing a map with what it should hold: the kernel tells nobody when a map is written.
//!
//! The map is read in slices, so that writes need not wait for a large one. Each slice is
//! compared at once, so our own writes between two slices do not disturb it.
//!
//! Reading a large map takes as long as it has buckets, however few are in use. While few are, most
//! audits only ask for the entries that should be there: what was changed or deleted is found at
//! once, what was added by the next full one. Of very many entries they ask for some: when all are
//! gone that is found at once, when one is, by the next full audit.
//!
//! From Linux 6.4 on, the size that the kernel reports of a map follows the number of its entries.
//! A map with few entries that has them all, and its size of the last full audit, has no others:
//! it is read as a whole only after that size changed.

use super::BpfError;
use super::map::Map;
use super::pin::fd_number;
use super::walk::Walk;
use crate::errno::Errno;

/// Entries of one slice: a tenth of a millisecond. One change waits for up to six slices.
const SLICE: usize = 256;
/// Maps with fewer entries are always read as a whole: that takes a fifth of a millisecond.
const LARGE: u32 = 131_072;
/// So many entries take ten milliseconds to read.
const MANY: usize = 32_768;
/// Of so many audits of a large map with few entries, or of one with many, one reads it as a whole.
pub const AUDITS_PER_FULL_ONE: u32 = 16;

/// An audit in progress. Those of one map run one after the other.
#[derive(Debug)]
pub struct Audit {
    /// Nothing: only entries that should be there are asked for, all or some of them.
    walk: Option<Walk>,
    has_begun: bool,
    /// As [`size_bytes`] at the start.
    size_bytes: Option<u64>,
}

impl Audit {
    /// Starts one. Nothing when the map was never dumped: there is nothing to compare with.
    #[must_use]
    pub fn start(map: &mut Map) -> Option<Self> {
        let is_large = map.shape().max_entries >= LARGE;
        let size_bytes = size_bytes(map);
        let record = map.record.as_mut()?;
        let is_due = record.partial_audits >= AUDITS_PER_FULL_ONE - 1;
        let is_dear = is_large && record.few_keys().is_some() || record.entry_count() >= MANY;
        let is_full = match record.audited_bytes {
            Some(before) if record.few_keys().is_some() => size_bytes != Some(before),
            _ => is_due || !is_dear,
        };
        record.partial_audits = if is_full {
            0
        } else {
            record.partial_audits.saturating_add(1)
        };
        Some(Self {
            walk: is_full.then(|| Walk::start(map, SLICE)),
            has_begun: false,
            size_bytes,
        })
    }

    /// Reads the next slice. Tells at the end whether the map holds exactly what the last dump and
    /// our own confirmed writes since then say.
    ///
    /// # Errors
    /// [`BpfError::Map`].
    pub fn step(&mut self, map: &mut Map) -> Result<Option<bool>, BpfError> {
        let verdict = self.read_slice(map);
        if let Some(record) = &mut map.record
            && !matches!(verdict, Ok(None | Some(true)))
        {
            record.audited_bytes = None;
        }
        verdict
    }

    fn read_slice(&mut self, map: &mut Map) -> Result<Option<bool>, BpfError> {
        let Some(walk) = &mut self.walk else {
            return ask(map).map(Some);
        };
        let shape = map.shape();
        let slice = walk.next(map)?;
        let Some(record) = &mut map.record else {
            return Ok(Some(false));
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            record.begin_round();
            record.audited_bytes = self.size_bytes;
        }
        let Some((keys, values)) = slice else {
            return Ok(Some(record.is_all_confirmed()));
        };
        let is_same = keys
            .chunks_exact(shape.key_size)
            .zip(values.chunks_exact(shape.value_size))
            .all(|(key, value)| record.confirm(key, value));
        Ok((!is_same).then_some(false))
    }
}

/// The memory that a map takes; nothing where it says nothing about the number of entries. Older
/// kernels and preallocated maps report that of a full map.
///
/// **Source:** `kernel/bpf/hashtab.c` (`htab_map_mem_usage`)
fn size_bytes(map: &Map) -> Option<u64> {
    let shape = map.shape();
    let full = u64::from(shape.max_entries) * (shape.key_size + shape.value_size) as u64;
    fd_number(map.fd.as_fd(), "memlock:").filter(|bytes| (1..full).contains(bytes))
}

/// Asks for entries that should be there. No write of ours comes in between.
fn ask(map: &Map) -> Result<bool, BpfError> {
    let Some(record) = &map.record else {
        return Ok(true);
    };
    let mut value = vec![0; map.shape().value_size];
    for key in record.some_keys() {
        match map.fd.lookup(key, &mut value) {
            Ok(()) if record.has(key, &value) => {}
            Ok(()) | Err(Errno(libc::ENOENT)) => return Ok(false),
            Err(errno) => return Err(map.failure("audit", errno)),
        }
    }
    Ok(true)
}
