//! The forwarder's statistics. The field names are part of the control socket's JSON.

use serde::Serialize;

use super::upstream::UpstreamServerStats;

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
