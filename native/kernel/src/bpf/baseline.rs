//! The expected content of a BPF map, used to detect changes by other programs. To save memory, it
//! stores two hashes per entry instead of the bytes: one of the key and one of the whole entry.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use super::audit::AuditHistory;

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// A hash over both the key and the value of the map entry.
    hash: u32,
    /// The number of the latest full scan of the BPF map during which this entry was read or
    /// written. If a scan ends and this number is still older, the entry has disappeared from the
    /// map.
    round: u32,
}

/// The maximum number of a BPF map's keys that are copied into memory, so that they can be looked
/// up later to detect changes by other programs. For further keys, only a hash is stored. Looking
/// up this many keys in the kernel takes less than a millisecond.
const MAX_STORED_KEYS: usize = 1024;

/// The entries that a BPF map should contain: those found by the last dump, updated with this
/// process's successful writes since.
#[derive(Debug, Default)]
pub(super) struct Baseline {
    /// The expected entries, indexed by a 64-bit hash of the map key. Collisions are ignored: with
    /// a million entries their probability is about one in 10^7.
    entries: HashMap<u64, Entry, BuildHasherDefault<IdentityHasher>>,
    /// Up to [`MAX_STORED_KEYS`] keys of the BPF map, indexed by their hash. Looking up these keys
    /// in the kernel is a quick way to check for changes without reading the whole map.
    keys: HashMap<u64, Box<[u8]>, BuildHasherDefault<IdentityHasher>>,
    pub(super) history: AuditHistory,
    /// The number of the current full scan of the BPF map. It is incremented when a scan starts.
    round: u32,
}

impl Baseline {
    pub(super) fn with_capacity(entries: usize) -> Self {
        Self {
            entries: HashMap::with_capacity_and_hasher(entries, BuildHasherDefault::default()),
            ..Self::default()
        }
    }

    pub(super) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Returns a sample of at most [`MAX_STORED_KEYS`] keys that the map should contain.
    pub(super) fn sample_keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.keys.values().map(AsRef::as_ref)
    }

    /// True if the map should contain this key with this value.
    pub(super) fn has(&self, key: &[u8], value: &[u8]) -> bool {
        let (key_hash, hash) = hashes(key, value);
        self.entries
            .get(&key_hash)
            .is_some_and(|entry| entry.hash == hash)
    }

    /// Starts a full scan of the map. Each expected entry counts as missing until it is read back
    /// from the kernel or written again.
    pub(super) fn begin_round(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Records that a scan of the BPF map has found this key. Returns true if the key was expected
    /// and has the expected value.
    pub(super) fn confirm(&mut self, key: &[u8], value: &[u8]) -> bool {
        let (key_hash, hash) = hashes(key, value);
        self.entries.get_mut(&key_hash).is_some_and(|entry| {
            entry.round = self.round;
            entry.hash == hash
        })
    }

    pub(super) fn is_all_confirmed(&self) -> bool {
        self.entries.values().all(|entry| entry.round == self.round)
    }

    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let (key_hash, hash) = hashes(key, value);
        let round = self.round;
        self.entries.insert(key_hash, Entry { hash, round });
        if self.keys.len() < MAX_STORED_KEYS {
            self.keys.entry(key_hash).or_insert_with(|| key.into());
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let key_hash = hash(SEED, key);
        self.entries.remove(&key_hash);
        self.keys.remove(&key_hash);
    }
}

/// Returns the hash of the key and the hash of the whole entry.
fn hashes(key: &[u8], value: &[u8]) -> (u64, u32) {
    let key_hash = hash(SEED, key);
    (key_hash, (hash(key_hash, value) >> 32) as u32)
}

/// A pass-through hasher for keys that are already hashes.
#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash(self.0, bytes);
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}

const SEED: u64 = 0x6e61_7673_7461_7231;
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Folds the 128 bits of a product into 64, so that every input bit reaches every output bit.
fn fold(left: u64, right: u64) -> u64 {
    let product = u128::from(left) * u128::from(right);
    let [low, high] = [product, product >> 64].map(|half| half & u128::from(u64::MAX));
    u64::try_from(low ^ high).unwrap_or_default()
}

/// Hashes a map key or value. The length is ignored, because it is constant within a BPF map.
fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut state = seed;
    for word in words {
        state = fold(state ^ u64::from_le_bytes(*word), MULTIPLIER).wrapping_add(SEED);
    }
    let mut last = [0_u8; 8];
    for (to, from) in last.iter_mut().zip(rest) {
        *to = *from;
    }
    fold(state ^ u64::from_le_bytes(last), MULTIPLIER ^ SEED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_completes_once_each_entry_is_read_written_or_removed() {
        let mut baseline = Baseline::default();
        for key in [b"a", b"b", b"c"] {
            baseline.insert(key, key);
        }
        baseline.begin_round();
        assert!(baseline.confirm(b"a", b"a"));
        baseline.insert(b"b", b"2");
        assert!(!baseline.is_all_confirmed());
        baseline.remove(b"c");
        assert!(baseline.is_all_confirmed());
        assert!(!baseline.confirm(b"a", b"2") && !baseline.confirm(b"c", b"c"));
    }

    #[test]
    fn stores_all_keys_up_to_the_limit_and_a_sample_beyond() {
        let mut baseline = Baseline::with_capacity(0);
        baseline.insert(b"a", b"1");
        baseline.insert(b"b", b"2");
        baseline.insert(b"a", b"3");
        baseline.remove(b"b");
        let keys: Vec<_> = baseline.sample_keys().collect();
        assert_eq!(keys, [b"a"]);
        for number in 0..MAX_STORED_KEYS {
            baseline.insert(&number.to_ne_bytes(), b"1");
        }
        assert!(baseline.entry_count() > MAX_STORED_KEYS);
        assert_eq!(baseline.sample_keys().count(), MAX_STORED_KEYS);
        assert!(baseline.has(b"a", b"3") && !baseline.has(b"a", b"1") && !baseline.has(b"b", b"2"));
    }

    #[test]
    fn every_bit_of_an_entry_affects_its_hash() {
        let mut seen = std::collections::HashSet::new();
        for bit in 0..60 * 8 {
            let mut entry = [0_u8; 60];
            entry[bit / 8] = 1 << (bit % 8);
            assert!(seen.insert(hashes(&entry[..40], &entry[40..]).1));
        }
    }
}
