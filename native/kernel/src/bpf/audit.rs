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
//! Since Linux 6.4, a map's reported memory usage reflects its number of entries. If all expected
//! entries exist and the memory usage is unchanged, no entry was added. A map with few entries then
//! needs a full audit only after its memory usage has changed.

use super::BpfError;
use super::map::BpfMapHandle;
use super::pin::read_fdinfo_number;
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
pub const DRIFT_CHECKS_BETWEEN_FULL_SCANS: u32 = 16;

/// A running check of one BPF map for changes made by other programs.
#[derive(Debug)]
pub struct BpfMapDriftCheck {
    /// The iterator that reads the BPF map during a full scan. `None` for a partial check, which
    /// only looks up the keys that should exist.
    walk: Option<MapIterator>,
    has_begun: bool,
    /// The BPF map's memory usage at the start of this check, if the kernel reports it.
    size_bytes: Option<u64>,
}

impl BpfMapDriftCheck {
    /// Starts checking a map for external changes. Returns `None` if the map was never dumped,
    /// because its expected content is then unknown.
    #[must_use]
    pub fn start(map: &mut BpfMapHandle) -> Option<Self> {
        let is_large = map.layout().max_entries >= LARGE_MAP_CAPACITY;
        let size_bytes = size_bytes(map);
        let baseline = map.baseline.as_mut()?;
        let is_due = baseline.partial_audits >= DRIFT_CHECKS_BETWEEN_FULL_SCANS - 1;
        let is_expensive =
            is_large && baseline.all_keys().is_some() || baseline.entry_count() >= MANY_ENTRIES;
        let is_full = match baseline.audited_bytes {
            Some(before) if baseline.all_keys().is_some() => size_bytes != Some(before),
            _ => is_due || !is_expensive,
        };
        baseline.partial_audits = if is_full {
            0
        } else {
            baseline.partial_audits.saturating_add(1)
        };
        Some(Self {
            walk: is_full.then(|| MapIterator::start(map, SLICE_ENTRIES)),
            has_begun: false,
            size_bytes,
        })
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
        if let Some(baseline) = &mut map.baseline
            && !matches!(result, Ok(None | Some(true)))
        {
            baseline.audited_bytes = None;
        }
        result
    }

    fn read_slice(&mut self, map: &mut BpfMapHandle) -> Result<Option<bool>, BpfError> {
        let Some(walk) = &mut self.walk else {
            return check_expected_keys(map).map(Some);
        };
        let layout = map.layout();
        let slice = walk.next(map)?;
        let Some(baseline) = &mut map.baseline else {
            return Ok(Some(false));
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            baseline.begin_round();
            baseline.audited_bytes = self.size_bytes;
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

/// Returns the map's memory usage, or `None` if that does not reflect the number of entries. Older
/// kernels and preallocated maps always report the size of a full map.
///
/// **Source:** `kernel/bpf/hashtab.c` (`htab_map_mem_usage`)
fn size_bytes(map: &BpfMapHandle) -> Option<u64> {
    let layout = map.layout();
    let full = u64::from(layout.max_entries) * (layout.key_size + layout.value_size) as u64;
    read_fdinfo_number(map.fd.as_fd(), "memlock:").filter(|bytes| (1..full).contains(bytes))
}

/// Looks up keys that the BPF map should contain, and returns true if all have the expected values.
/// This is cheaper than reading the whole map, but does not notice added entries.
fn check_expected_keys(map: &BpfMapHandle) -> Result<bool, BpfError> {
    let Some(baseline) = &map.baseline else {
        return Ok(true);
    };
    let mut value = vec![0; map.layout().value_size];
    for key in baseline.sample_keys() {
        match map.fd.lookup(key, &mut value) {
            Ok(()) if baseline.has(key, &value) => {}
            Ok(()) | Err(Errno(libc::ENOENT)) => return Ok(false),
            Err(errno) => return Err(map.failure("audit", errno)),
        }
    }
    Ok(true)
}
