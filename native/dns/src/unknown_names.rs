//! Counts repeated lookups of names that do not exist, in bounded memory. The first lookup of a name
//! only leaves a fingerprint, so a flood of random names takes no counter and wakes nobody.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use crate::name::DomainName;

const FINGERPRINTS: usize = 32_768;
/// Further names are ignored until a counter expires. A new name never evicts another.
const MAX_COUNTERS: usize = 256;
const EXPIRY: Duration = Duration::from_secs(20);

struct Counter {
    /// The A and AAAA queries that have not been reported yet.
    queries: [u64; 2],
    last: Instant,
}

/// The counters of the names that clients keep looking up.
#[derive(Default)]
pub struct UnknownNames {
    hasher: RandomState,
    /// A direct-mapped table, which is allocated on first use.
    fingerprints: Vec<u64>,
    counters: HashMap<DomainName, Counter>,
}

impl UnknownNames {
    /// Records an A or AAAA query. Returns true if it was counted.
    pub fn add(&mut self, name: DomainName, is_aaaa: bool, now: Instant) -> bool {
        let is_new = !self.counters.contains_key(&name);
        if is_new && (!self.is_repeated(&name, is_aaaa) || self.counters.len() >= MAX_COUNTERS) {
            return false;
        }
        let counter = self.counters.entry(name).or_insert(Counter {
            queries: [0, 0],
            last: now,
        });
        let [a, aaaa] = &mut counter.queries;
        *(if is_aaaa { aaaa } else { a }) += if is_new { 2 } else { 1 };
        counter.last = now;
        true
    }

    /// Returns and resets the lookups per name, and removes the expired counters.
    pub fn take(&mut self, now: Instant) -> Vec<(String, u64)> {
        self.counters.retain(|_, each| now - each.last < EXPIRY);
        let counts = self.counters.iter_mut().filter_map(|(name, counter)| {
            let [a, aaaa] = std::mem::take(&mut counter.queries);
            (a + aaaa > 0).then(|| (name.to_string(), a.max(aaaa)))
        });
        counts.collect()
    }

    fn is_repeated(&mut self, name: &DomainName, is_aaaa: bool) -> bool {
        self.fingerprints.resize(FINGERPRINTS, 0);
        let hash = self.hasher.hash_one((name, is_aaaa));
        let index = usize::try_from(hash % FINGERPRINTS as u64).unwrap_or(0);
        let slot = self.fingerprints.get_mut(index);
        slot.is_some_and(|slot| std::mem::replace(slot, hash) == hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::monotonic_now;

    fn add(names: &mut UnknownNames, text: &str, now: Instant) {
        for is_aaaa in [false, true] {
            names.add(DomainName::parse(text).unwrap(), is_aaaa, now);
        }
    }

    #[test]
    fn ignores_a_flood_of_random_names() {
        let (mut names, now) = (UnknownNames::default(), monotonic_now());
        for index in 0..100_000 {
            add(&mut names, &format!("r{index}.zone"), now);
        }
        for _ in 0..3 {
            add(&mut names, "typo.zone", now);
        }
        let counts = names.take(now);
        assert!(matches!(&counts[..], [(name, 3)] if name == "typo.zone"));
    }

    #[test]
    fn keeps_a_counter_while_repeated_names_fill_the_table() {
        let (mut names, now) = (UnknownNames::default(), monotonic_now());
        for index in 0..10_000 {
            add(&mut names, &format!("r{}.zone", index / 2), now);
        }
        assert_eq!(names.take(now).len(), MAX_COUNTERS);
        add(&mut names, "r0.zone", now + EXPIRY);
        assert_eq!(names.take(now + EXPIRY), [("r0.zone".to_owned(), 1)]);
        assert_eq!(names.counters.len(), 1);
    }
}
