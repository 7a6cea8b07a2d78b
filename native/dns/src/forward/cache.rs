//! Caches upstream answers, including negative answers and failures. A good answer is retained
//! after it expires, so that it can be served stale while the upstreams are unavailable.
//!
//! **Source:** RFC 2308 (negative caching), RFC 8767 (serve-stale), RFC 9520 (failure caching)

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quick_cache::{Weighter, sync};

use super::answer::{CacheableDnsAnswer, UpstreamResponseKind};
use crate::name::{DomainName, iter_name_suffixes};
use crate::query::{DnsQuery, flag};

/// An expired answer may still be served for this long if the upstream servers are unavailable
/// (serve-stale, RFC 8767).
const MAX_STALE: Duration = Duration::from_hours(24);

/// After an attempt to refresh a cached answer fails, no new attempt is made for this long.
const REFRESH_BACKOFF: Duration = Duration::from_secs(5);

/// The measured memory overhead of one DNS cache entry, in addition to its key and records.
const ENTRY_BYTES: usize = 300;

/// The key of a cached DNS answer: the lowercased question, the DNSSEC bits DO and CD, and a hash
/// of the upstream servers' addresses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DnsCacheKey(Box<[u8]>);

/// The number of bytes that follow the DNS question in a cache key: one for the DNSSEC bits DO and
/// CD, and eight for the hash of the upstream servers' addresses.
const KEY_SUFFIX_BYTES: usize = 9;

impl DnsCacheKey {
    /// Writes the cache key for `query` into the reusable buffer `out`, so that a cache lookup
    /// needs no allocation.
    pub fn write(query: &DnsQuery<'_>, servers: u64, out: &mut Vec<u8>) {
        out.clear();
        out.extend(query.name());
        out.extend(query.rtype.to_be_bytes());
        out.extend(query.class.to_be_bytes());
        let is_dnssec_ok = query.edns.is_some_and(|edns| edns.is_dnssec_ok);
        out.push(u8::from(is_dnssec_ok) << 1 | u8::from(query.flags & flag::CD != 0));
        out.extend(servers.to_be_bytes());
    }

    pub fn question(&self) -> &[u8] {
        self.0
            .split_last_chunk::<KEY_SUFFIX_BYTES>()
            .map_or(&[], |(question, _)| question)
    }
}

impl Borrow<[u8]> for DnsCacheKey {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for DnsCacheKey {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

/// The freshness of a cache entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheFreshness {
    Fresh,
    /// The cached answer is still valid, but less than 10% of its TTL remains. The next cache hit
    /// refreshes it in the background.
    Expiring,
    /// The cached answer has expired, but may be served if no upstream provides a new one.
    Stale,
    Expired,
}

/// A cached answer with the time at which it was stored.
pub struct CachedDnsAnswer {
    pub answer: CacheableDnsAnswer,
    stored: Instant,
    /// After a failed attempt to refresh this cached answer, the earliest time for the next
    /// attempt.
    backoff_until: Mutex<Instant>,
}

impl CachedDnsAnswer {
    pub fn new(answer: CacheableDnsAnswer, now: Instant) -> Arc<Self> {
        Arc::new(Self {
            answer,
            stored: now,
            backoff_until: Mutex::new(now),
        })
    }

    pub fn state(&self, now: Instant) -> CacheFreshness {
        let age = now.saturating_duration_since(self.stored);
        let ttl = Duration::from_secs(self.answer.seconds.into());
        let is_good = self.answer.quality == UpstreamResponseKind::Good;
        if age >= ttl {
            let is_useful = is_good && age < ttl + MAX_STALE;
            return if is_useful {
                CacheFreshness::Stale
            } else {
                CacheFreshness::Expired
            };
        }
        if is_good && age * 10 >= ttl * 9 {
            CacheFreshness::Expiring
        } else {
            CacheFreshness::Fresh
        }
    }

    pub fn seconds(&self, now: Instant) -> u32 {
        let age = now.saturating_duration_since(self.stored).as_secs();
        age.try_into().unwrap_or(u32::MAX)
    }

    /// Suspends attempts to refresh this cached answer for `REFRESH_BACKOFF`. It is called after an
    /// attempt has failed or taken too long.
    pub fn back_off(&self, now: Instant) {
        *self.backoff_until.lock() = now + REFRESH_BACKOFF;
    }

    pub fn is_backing_off(&self, now: Instant) -> bool {
        now < *self.backoff_until.lock()
    }
}

/// A thread-safe cache of DNS answers with a memory limit. Frequently used answers are evicted
/// last.
pub struct DnsAnswerCache(sync::Cache<DnsCacheKey, Arc<CachedDnsAnswer>, Size>);

#[derive(Clone)]
struct Size;

impl Weighter<DnsCacheKey, Arc<CachedDnsAnswer>> for Size {
    fn weight(&self, key: &DnsCacheKey, entry: &Arc<CachedDnsAnswer>) -> u64 {
        (key.0.len() + entry.answer.size_bytes() + ENTRY_BYTES) as u64
    }
}

impl DnsAnswerCache {
    pub fn new(bytes: usize) -> Self {
        Self(sync::Cache::with_weighter(
            bytes / (2 * ENTRY_BYTES),
            bytes as u64,
            Size,
        ))
    }

    /// Returns the entry for a key, even if it has expired.
    pub fn get(&self, key: &[u8]) -> Option<Arc<CachedDnsAnswer>> {
        self.0.get(key)
    }

    /// Caches an upstream server's answer and returns the cache entry to send to clients. If the
    /// new answer is an error or truncated, and the cache still has an earlier successful answer
    /// that may be served, the earlier one is kept and returned.
    pub fn store(
        &self,
        key: DnsCacheKey,
        answer: CacheableDnsAnswer,
        now: Instant,
    ) -> Arc<CachedDnsAnswer> {
        if answer.quality != UpstreamResponseKind::Good
            && let Some(older) = self.get(key.borrow())
            && older.answer.quality == UpstreamResponseKind::Good
            && older.state(now) != CacheFreshness::Expired
        {
            older.back_off(now);
            return older;
        }
        let entry = CachedDnsAnswer::new(answer, now);
        self.0.insert(key, Arc::clone(&entry));
        entry
    }

    /// Removes the entries for a name and all its subdomains, and returns their number.
    pub fn flush(&self, name: &DomainName) -> usize {
        let flushed = AtomicUsize::new(0);
        self.0.retain(|key, _| {
            let is_below =
                iter_name_suffixes(key.question()).any(|suffix| suffix.starts_with(name.wire()));
            flushed.fetch_add(is_below.into(), Ordering::Relaxed);
            !is_below
        });
        flushed.into_inner()
    }

    pub fn answers(&self) -> usize {
        self.0.len()
    }

    pub fn bytes(&self) -> u64 {
        self.0.weight()
    }
}
