//! Counts the failed address lookups of selected names. The daemon selects the names of services that
//! have lost their last backend, because their clients fail here and never reach the dataplane.
//! It also selects the VIP zones, written as `*.ZONE`, in which every nonexistent name is counted.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock::monotonic_now;
use crate::name::{DomainName, iter_name_suffixes, read_lowercase_name};
use crate::query::{DNS_HEADER_BYTES, read_u16_be, rtype};
use crate::unknown_names::UnknownNames;

/// Further names of a request are ignored.
const MAX_NAMES: usize = 4096;
const NXDOMAIN: u16 = 3;

#[derive(Default)]
struct WatchList {
    /// Increases with each request, so that the request of a closed connection takes no counts.
    generation: u64,
    /// The failed A and AAAA queries for each name that have not been reported yet.
    counts: HashMap<DomainName, [AtomicU64; 2]>,
    zones: Vec<DomainName>,
}

/// The counters of the watched names.
#[derive(Default)]
pub struct FailedLookups {
    list: RwLock<WatchList>,
    unknown: Mutex<UnknownNames>,
    changes: watch::Sender<()>,
}

impl FailedLookups {
    /// Counts a response with an error code if it answers an address query for a watched name.
    pub fn count(&self, response: &[u8]) -> Option<()> {
        let list = self.list.read();
        if list.counts.is_empty() && list.zones.is_empty() {
            return None;
        }
        let name = read_lowercase_name(response.get(DNS_HEADER_BYTES..)?)?;
        let is_aaaa = match read_u16_be(response, DNS_HEADER_BYTES + name.wire().len())? {
            rtype::A => false,
            rtype::AAAA => true,
            _ => return None,
        };
        if let Some(counts) = list.counts.get(&name) {
            counts
                .get(usize::from(is_aaaa))?
                .fetch_add(1, Ordering::Relaxed);
        } else {
            let is_zone = |suffix| list.zones.iter().any(|zone| zone.wire() == suffix);
            let is_counted = read_u16_be(response, 2)? & 15 == NXDOMAIN
                && iter_name_suffixes(name.wire()).any(is_zone)
                && self.unknown.lock().add(name, is_aaaa, monotonic_now());
            is_counted.then_some(())?;
        }
        self.changes.send_replace(());
        Some(())
    }

    /// Replaces the watched names, and waits at most `limit` until a lookup of one has failed. Returns
    /// the failures since the previous call. An A and an AAAA query together count as one lookup.
    pub async fn watch(&self, names: &[String], limit: Duration) -> BTreeMap<String, u64> {
        let generation = self.replace_names(names);
        let mut changes = self.changes.subscribe();
        let wait = async {
            loop {
                match self.take(generation) {
                    Some(failures) if failures.is_empty() => changes.changed().await.ok()?,
                    result => return result,
                }
            }
        };
        timeout(limit, wait)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    fn replace_names(&self, names: &[String]) -> u64 {
        let mut list = self.list.write();
        let mut before = std::mem::take(&mut list.counts);
        let zones = names.iter().filter_map(|name| name.strip_prefix("*."));
        list.zones = zones.filter_map(DomainName::parse).collect();
        for name in names
            .iter()
            .filter(|name| !name.starts_with("*."))
            .take(MAX_NAMES)
            .filter_map(|name| DomainName::parse(name))
        {
            let counts = before.remove(&name).unwrap_or_default();
            list.counts.entry(name).or_insert(counts);
        }
        list.generation += 1;
        self.changes.send_replace(());
        list.generation
    }

    /// Returns and resets the counts that are not zero, or `None` if a later request has arrived.
    fn take(&self, generation: u64) -> Option<BTreeMap<String, u64>> {
        let list = self.list.read();
        let failures = list.counts.iter().filter_map(|(name, [a, aaaa])| {
            let count = a
                .swap(0, Ordering::Relaxed)
                .max(aaaa.swap(0, Ordering::Relaxed));
            (count > 0).then(|| (name.to_string(), count))
        });
        (list.generation == generation).then(|| {
            let unknown = self.unknown.lock().take(monotonic_now());
            failures.chain(unknown).collect()
        })
    }
}
