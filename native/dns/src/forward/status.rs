//! The forwarder's statistics. The field names are part of the control socket's JSON.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::Serialize;

use super::{CachingForwarder, UpstreamServerStats};

/// A snapshot of the forwarder's counters and upstreams.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DnsForwarderStats {
    /// The statistics of every configured upstream DNS server, sorted by address.
    pub servers: Vec<UpstreamServerStats>,
    /// The number of queries answered from the cache within the TTL.
    pub fresh: u64,
    /// The number of queries answered with an expired cache entry.
    pub stale: u64,
    /// The number of queries that missed the cache and waited for an upstream.
    pub missed: u64,
    /// The number of queries answered with REFUSED, because too many were in flight or a forwarding
    /// loop was detected.
    pub refused: u64,
    /// The number of upstream queries currently in flight.
    pub open: usize,
    /// The number of cache entries.
    pub cached_answers: usize,
    /// The estimated memory use of the cache.
    pub cached_bytes: u64,
}

impl CachingForwarder {
    /// Returns the current statistics.
    #[must_use]
    pub fn status(&self) -> DnsForwarderStats {
        let servers = self.upstreams.lock();
        // The last answer of a server that no rule uses any more must not hide an outage.
        let used = servers
            .values()
            .filter(|server| Arc::strong_count(server) > 1);
        let mut servers: Vec<_> = used.map(|server| server.status()).collect();
        servers.sort_by_key(|server| server.address);
        let hits = self
            .hits
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed));
        let [fresh, stale, missed] = hits;
        DnsForwarderStats {
            servers,
            fresh,
            stale,
            missed,
            refused: self.refused.load(Ordering::Relaxed),
            open: self.inflight_queries.lock().len(),
            cached_answers: self.cache.answers(),
            cached_bytes: self.cache.bytes(),
        }
    }
}
