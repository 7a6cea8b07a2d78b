//! Detects changes that other programs make to a BPF map, by comparing the map with its expected
//! content. Such a check is called an audit. It has to be repeated periodically, because the kernel
//! sends no notification when a map is written.
//!
//! A full audit reads the whole map in chunks, so that writes do not have to wait for a large map.
//! Each chunk is compared immediately, so this process's writes between chunks cause no false
//! alarm.
//!
//! Reading a whole map is slow if it has many hash buckets, even empty ones. Most audits of a large
//! map are therefore partial: they only look up the keys that should exist. This finds changed and
//! deleted entries, while added entries are found by the next full audit. If a map has very many
//! entries, a partial audit looks up only a sample, which is enough to notice a flushed map.
//!
//! Since Linux 6.4, an audit costs the same for any number of entries, because two signals stand in
//! for the generation counter that maps lack:
//!
//! - A map's reported memory usage reflects its number of entries, so it reveals every addition and
//!   deletion.
//! - The access time of a map's pin reveals that another program has opened the map by its path.
//!
//! Either signal causes a full audit. A write that keeps the number of entries and uses another
//! handle, such as the map's id, raises neither. A small rotating sample and a full audit at an
//! interval proportional to the map's size detect such a write.

use std::ops::Range;

use super::BpfError;
use super::map::BpfMapHandle;
use super::pin::{read_fdinfo_number, take_was_opened};
use super::walk::MapIterator;
use crate::errno::Errno;

/// The number of entries read at a time when a BPF map is checked for external changes. One such
/// read takes about 0.1 ms, and map writes can run between reads.
const SLICE_ENTRIES: usize = 256;
/// The `max_entries` from which a BPF map counts as large. Reading a smaller map in full is cheap
/// (about 0.2 ms).
const LARGE_MAP_CAPACITY: u32 = 131_072;
/// A BPF map with at least this many entries is expensive to read in full (about 10 ms).
const MANY_ENTRIES: usize = 32_768;
/// Large BPF maps are checked for changes by other programs in two ways. One in this many checks
/// reads the whole map. The remaining checks are cheaper, and only look up keys that the map should
/// contain.
pub const CHECKS_PER_SCAN: u32 = 16;

/// The number of full audits after another program has opened the map's pin. That program may write
/// some time after it has opened the map.
const FULL_SCANS_AFTER_OPEN: u32 = 4;
/// Without a signal of a change, a map is read in full once in as many audits as it has multiples
/// of this many entries. The average cost of an audit is therefore constant.
const SCANNED_ENTRIES_PER_AUDIT: usize = 256;
/// Reading this many hash buckets takes as long as reading one entry.
const BUCKETS_PER_ENTRY: usize = 32;
/// Without a signal of a change, an audit looks up all keys of a map that has at most this many.
const FEW_KEYS: usize = 128;
/// The number of keys of a larger map that such an audit looks up.
const ROTATING_SAMPLE_KEYS: usize = 8;

/// A map's memory usage, and the number of entries that it had at that time.
#[derive(Debug, Clone, Copy)]
struct MapSize {
    bytes: u64,
    entries: usize,
}

/// The results of earlier audits of a map, which determine the extent of the next one.
#[derive(Debug, Default)]
pub(super) struct AuditHistory {
    /// The number of partial audits since the last full one.
    partial_audits: u32,
    /// The number of full audits that must still follow an access to the pin.
    forced_scans: u32,
    /// The size at the last full audit. `None` if a later audit has failed.
    verified: Option<MapSize>,
    /// The memory usage of one entry, known once two full audits have seen different sizes.
    bytes_per_entry: Option<u64>,
}

impl AuditHistory {
    /// Returns whether the memory usage matches the expected number of entries, or `None` if the
    /// memory usage is no evidence. Older kernels and preallocated maps always report at least
    /// `full_bytes`, the size of a full map.
    ///
    /// **Source:** `kernel/bpf/hashtab.c` (`htab_map_mem_usage`)
    fn matches(&self, now: MapSize, full_bytes: u64) -> Option<bool> {
        let before = self.verified?;
        if self.bytes_per_entry.is_none() && !(1..full_bytes).contains(&now.bytes) {
            return None;
        }
        let Some(per_entry) = self.bytes_per_entry else {
            return Some(now.entries == before.entries && now.bytes == before.bytes);
        };
        let overhead = |size: MapSize| size.bytes.wrapping_sub(size.entries as u64 * per_entry);
        Some(overhead(now) == overhead(before))
    }

    fn verify(&mut self, now: MapSize) {
        if let Some(before) = self.verified.replace(now) {
            let entries = now.entries.abs_diff(before.entries) as u64;
            let per_entry = now.bytes.abs_diff(before.bytes).checked_div(entries);
            self.bytes_per_entry = per_entry
                .filter(|bytes| *bytes > 0)
                .or(self.bytes_per_entry);
        }
    }
}

/// A running check of one BPF map for changes made by other programs.
#[derive(Debug)]
pub struct BpfMapDriftCheck {
    /// The iterator that reads the BPF map during a full scan. `None` for a partial check, which
    /// only looks up keys that should exist.
    walk: Option<MapIterator>,
    has_begun: bool,
    /// The BPF map's size at the start of this check, if the kernel reports it.
    size: Option<MapSize>,
    /// The positions of the stored keys that a partial check looks up.
    sample: Range<usize>,
}

impl BpfMapDriftCheck {
    /// Starts checking a map for external changes. Returns `None` if the map was never dumped,
    /// because its expected content is then unknown.
    #[must_use]
    pub fn start(map: &mut BpfMapHandle) -> Option<Self> {
        let layout = map.layout();
        let baseline = map.baseline.as_mut()?;
        let (entries, stored_keys) = (baseline.entry_count(), baseline.sample_keys().len());
        let size = read_fdinfo_number(map.fd.as_fd(), "memlock:");
        let size = size.map(|bytes| MapSize { bytes, entries });
        let history = &mut baseline.history;
        let partial_audits = history.partial_audits as usize;
        let full_bytes =
            u64::from(layout.max_entries) * (layout.key_size + layout.value_size) as u64;
        let size_matches = size.and_then(|size| history.matches(size, full_bytes));
        if map.pin.as_deref().is_some_and(take_was_opened) && size_matches.is_some() {
            history.forced_scans = FULL_SCANS_AFTER_OPEN;
        }
        let mut sample = 0..stored_keys;
        let is_full = if let Some(size_matches) = size_matches {
            if stored_keys > FEW_KEYS {
                let start = partial_audits * ROTATING_SAMPLE_KEYS % stored_keys;
                sample = start..start + ROTATING_SAMPLE_KEYS;
            }
            let scan_cost = entries + layout.max_entries as usize / BUCKETS_PER_ENTRY;
            let is_due =
                sample.len() < entries && partial_audits >= scan_cost / SCANNED_ENTRIES_PER_AUDIT;
            !size_matches || history.forced_scans > 0 || is_due
        } else {
            let is_sparse = layout.max_entries >= LARGE_MAP_CAPACITY && stored_keys == entries;
            let is_expensive = is_sparse || entries >= MANY_ENTRIES;
            !is_expensive || history.partial_audits >= CHECKS_PER_SCAN - 1
        };
        history.forced_scans = history.forced_scans.saturating_sub(1);
        history.partial_audits = if is_full {
            0
        } else {
            history.partial_audits.saturating_add(1)
        };
        Some(Self {
            walk: is_full.then(|| MapIterator::start(map, SLICE_ENTRIES)),
            has_begun: false,
            size,
            sample,
        })
    }

    /// True if this check reads the whole map.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.walk.is_some()
    }

    /// Checks the next chunk of a BPF map for changes by other programs. The map is expected to
    /// contain the entries of its last full read, plus this process's later writes.
    ///
    /// Returns `Some(false)` if the chunk differs, `Some(true)` once the whole map has matched, and
    /// `None` if more chunks remain.
    ///
    /// # Errors
    /// Returns [`BpfError::Map`].
    pub fn step(&mut self, map: &mut BpfMapHandle) -> Result<Option<bool>, BpfError> {
        let result = self.read_slice(map);
        if let Some(baseline) = &mut map.baseline {
            match (&result, self.size) {
                (Ok(Some(true)), Some(size)) if self.is_full() => baseline.history.verify(size),
                (Ok(None | Some(true)), _) => {}
                _ => baseline.history.verified = None,
            }
        }
        result
    }

    fn read_slice(&mut self, map: &mut BpfMapHandle) -> Result<Option<bool>, BpfError> {
        let Some(walk) = &mut self.walk else {
            return check_expected_keys(map, &self.sample).map(Some);
        };
        let layout = map.layout();
        let slice = walk.next(map)?;
        let Some(baseline) = &mut map.baseline else {
            return Ok(Some(false));
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            baseline.begin_round();
        }
        let Some((keys, values)) = slice else {
            return Ok(Some(baseline.is_all_confirmed()));
        };
        let is_same = keys
            .chunks_exact(layout.key_size)
            .zip(values.chunks_exact(layout.value_size))
            .all(|(key, value)| baseline.confirm(key, value));
        Ok((!is_same).then_some(false))
    }
}

/// Looks up keys that the BPF map should contain, and returns true if all have the expected values.
/// This is cheaper than reading the whole map, but does not notice added entries.
fn check_expected_keys(map: &BpfMapHandle, sample: &Range<usize>) -> Result<bool, BpfError> {
    let Some(baseline) = &map.baseline else {
        return Ok(true);
    };
    let mut value = vec![0; map.layout().value_size];
    for key in baseline.sample_keys().take(sample.end).skip(sample.start) {
        match map.fd.lookup(key, &mut value) {
            Ok(()) if baseline.has(key, &value) => {}
            Ok(()) | Err(Errno(libc::ENOENT)) => return Ok(false),
            Err(errno) => return Err(map.failure("audit", errno)),
        }
    }
    Ok(true)
}
