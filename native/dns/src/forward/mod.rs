//! The caching DNS forwarder, which resolves non-local names through upstream servers.
//!
//! The threads that receive queries first call [`CachingForwarder::cached`], which never blocks. On
//! a cache miss, [`CachingForwarder::resolve`] queries the upstream servers. Clients that ask the
//! same question at the same time share one upstream query.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::clock::MonotonicClockFn;
use crate::name::DomainName;
use crate::query::{self, DnsQuery, Rcode, Transport};

mod answer;
mod cache;
mod exchange;
mod inflight;
mod question;
mod race;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod upstream;

use crate::client_quota::PerClientQuota;
use answer::CacheableDnsAnswer;
use cache::{CacheFreshness, CachedDnsAnswer, DnsAnswerCache, DnsCacheKey};
use inflight::InflightQuery;
pub use inflight::UpstreamQueryAttempt;
use question::ForwardedQuestion;
pub use status::DnsForwarderStats;
use upstream::{DEFAULT_UPSTREAM_TIMEOUT, UpstreamServer};
pub use upstream::{UpstreamQueryOutcome, UpstreamServerList, UpstreamServerStats};

/// How long a client waits for the upstreams to refresh an expired cache entry. After that, it
/// receives the stale answer.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// How often [`CachingForwarder::resolve_unless_down`] checks the state of the upstreams.
const DOWN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The forwarder's resource limits.
#[derive(Debug, Clone, Copy)]
pub struct ForwarderLimits {
    /// The maximum memory use of the cache.
    pub cache_bytes: usize,
    /// The maximum number of distinct questions being forwarded at once. The limit on open upstream
    /// sockets is twice this number.
    pub max_inflight: usize,
}

/// The result of a cache lookup. The variant names appear in the control socket's JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CacheLookupResult {
    /// The answer came from the cache, within its TTL.
    Fresh,
    /// An expired answer was served, because no upstream provided a new one in time.
    Stale,
    /// The cache had no usable answer.
    Miss,
}

/// A DNS response, with diagnostic details of how it was resolved.
#[derive(Debug)]
pub struct TracedResponse {
    /// The complete DNS message for the client.
    pub answer: Vec<u8>,
    /// Whether the answer came from the cache.
    pub cache: CacheLookupResult,
    /// The queries that were sent to upstream servers for this response.
    pub attempts: Vec<UpstreamQueryAttempt>,
}

/// Forwards queries to upstreams and caches their answers.
pub struct CachingForwarder {
    clock: MonotonicClockFn,
    limits: ForwarderLimits,
    runtime: Handle,
    cache: DnsAnswerCache,
    clients: PerClientQuota,
    inflight_queries: Mutex<HashMap<DnsCacheKey, Arc<InflightQuery>>>,
    upstreams: Mutex<HashMap<SocketAddr, Arc<UpstreamServer>>>,
    configured_timeout: Mutex<Option<Duration>>,
    sockets: Arc<Semaphore>,
    hits: [AtomicU64; 3],
    refused: AtomicU64,
}

impl CachingForwarder {
    /// Creates a forwarder. Call it within the Tokio runtime that will run the upstream queries.
    #[must_use]
    pub fn new(limits: ForwarderLimits, clock: MonotonicClockFn) -> Arc<Self> {
        Arc::new(Self {
            clock,
            limits,
            runtime: Handle::current(),
            cache: DnsAnswerCache::new(limits.cache_bytes),
            clients: PerClientQuota::new(limits.max_inflight),
            inflight_queries: Mutex::default(),
            upstreams: Mutex::default(),
            configured_timeout: Mutex::default(),
            sockets: Arc::new(Semaphore::new(2 * limits.max_inflight)),
            hits: Default::default(),
            refused: AtomicU64::new(0),
        })
    }

    /// Sets how long new questions wait for the upstreams. `None` restores the default.
    pub fn set_timeout(&self, timeout: Option<Duration>) {
        *self.configured_timeout.lock() = timeout;
    }

    /// Returns the value last passed to [`Self::set_timeout`].
    #[must_use]
    pub fn configured_timeout(&self) -> Option<Duration> {
        *self.configured_timeout.lock()
    }

    /// Builds the list of upstream servers for one forwarding rule (a domain and the servers that
    /// resolve it). A server that appears in several rules has a single set of latency statistics.
    /// `transport` is TCP if the servers must never be queried over UDP.
    #[must_use]
    pub fn upstreams(
        &self,
        addresses: &[SocketAddr],
        transport: Transport,
    ) -> Arc<UpstreamServerList> {
        let mut known = self.upstreams.lock();
        known.retain(|_, server| Arc::strong_count(server) > 1);
        let mut id = DefaultHasher::new();
        addresses.hash(&mut id);
        let server = |address: &SocketAddr| {
            let new = || Arc::new(UpstreamServer::new(*address, (self.clock)()));
            Arc::clone(known.entry(*address).or_insert_with(new))
        };
        Arc::new(UpstreamServerList {
            id: id.finish(),
            transport,
            all: addresses.iter().map(server).collect(),
            is_volatile: false,
        })
    }

    /// Looks `query` up in the cache without blocking. On a hit, writes the response to `out`. On a
    /// miss, the contents of `out` must not be sent.
    pub fn cached(
        self: &Arc<Self>,
        query: &DnsQuery<'_>,
        upstreams: &Arc<UpstreamServerList>,
        out: &mut Vec<u8>,
    ) -> CacheLookupResult {
        DnsCacheKey::write(query, upstreams.id, out);
        let Some(entry) = self.cache.get(out) else {
            return CacheLookupResult::Miss;
        };
        let now = (self.clock)();
        let hit = match entry.state(now) {
            CacheFreshness::Fresh => CacheLookupResult::Fresh,
            CacheFreshness::Expiring => {
                if !entry.is_backing_off(now) {
                    self.start_or_join(query, out, upstreams);
                }
                CacheLookupResult::Fresh
            }
            CacheFreshness::Stale if self.should_serve_stale(&entry, query, out) => {
                CacheLookupResult::Stale
            }
            CacheFreshness::Stale | CacheFreshness::Expired => return CacheLookupResult::Miss,
        };
        self.write(&entry, hit, query, out);
        hit
    }

    /// Resolves a client's query from the cache or through the upstream servers. Returns the DNS
    /// response, which is SERVFAIL or REFUSED on failure, and details for diagnostics. If `packet`
    /// is not a valid query, the response is zero bytes long.
    pub async fn resolve(
        self: &Arc<Self>,
        packet: &[u8],
        transport: Transport,
        client: IpAddr,
        upstreams: &Arc<UpstreamServerList>,
    ) -> TracedResponse {
        let mut traced = TracedResponse {
            answer: Vec::new(),
            cache: CacheLookupResult::Miss,
            attempts: Vec::new(),
        };
        let Ok(query) = query::parse_query(packet, transport) else {
            return traced;
        };
        traced.cache = self.cached(&query, upstreams, &mut traced.answer);
        if traced.cache != CacheLookupResult::Miss {
            return traced;
        }
        let Some(_slot) = self.clients.acquire(client) else {
            return self.refuse(&query, "too many queries in flight from this client");
        };
        DnsCacheKey::write(&query, upstreams.id, &mut traced.answer);
        let old = self.cache.get(&traced.answer);
        let Some(inflight) = self.start_or_join(&query, &traced.answer, upstreams) else {
            return self.refuse(&query, "too many queries in flight");
        };
        if inflight.is_looped(&query, Some(client)) {
            return self.refuse(&query, "forwarding loop: an upstream sent our query back");
        }
        let started = (self.clock)();
        let old = old.filter(|old| old.state(started) == CacheFreshness::Stale);
        let max_wait = match old {
            None => Duration::MAX,
            Some(_) if upstreams.available(started).is_empty() => Duration::ZERO,
            Some(_) => REFRESH_TIMEOUT,
        };
        let result = timeout(max_wait, inflight.result()).await.ok().flatten();
        let Some(entry) = result.or(old) else {
            return self.refuse(&query, "upstream query was aborted");
        };
        let now = (self.clock)();
        if entry.state(now) == CacheFreshness::Stale {
            entry.back_off(now);
            traced.cache = CacheLookupResult::Stale;
        }
        self.write(&entry, traced.cache, &query, &mut traced.answer);
        traced.attempts = inflight.attempts(now);
        traced
    }

    /// Like [`Self::resolve`], but does not wait for upstreams that are down. It then returns the last
    /// cached answer of any age, or an empty message.
    pub async fn resolve_unless_down(
        self: &Arc<Self>,
        packet: &[u8],
        client: IpAddr,
        upstreams: &Arc<UpstreamServerList>,
    ) -> Vec<u8> {
        let mut lookup = pin!(self.resolve(packet, Transport::Tcp, client, upstreams));
        loop {
            if let Ok(found) = timeout(DOWN_CHECK_INTERVAL, &mut lookup).await {
                return found.answer;
            }
            if !upstreams.is_responsive((self.clock)()) {
                break;
            }
        }
        let (mut key, mut answer) = (Vec::new(), Vec::new());
        if let Ok(query) = query::parse_query(packet, Transport::Tcp) {
            DnsCacheKey::write(&query, upstreams.id, &mut key);
            if let Some(entry) = self.cache.get(&key) {
                self.write(&entry, CacheLookupResult::Stale, &query, &mut answer);
            }
        }
        answer
    }

    /// Returns true if the last response to this query, of any age, had no answer records. An
    /// expired one is refreshed in the background.
    pub fn had_no_records(
        self: &Arc<Self>,
        query: &DnsQuery<'_>,
        upstreams: &Arc<UpstreamServerList>,
    ) -> bool {
        let mut key = Vec::new();
        DnsCacheKey::write(query, upstreams.id, &mut key);
        let Some(entry) = self
            .cache
            .get(&key)
            .filter(|entry| !entry.answer.has_records())
        else {
            return false;
        };
        let now = (self.clock)();
        if entry.state(now) != CacheFreshness::Fresh && !entry.is_backing_off(now) {
            self.start_or_join(query, &key, upstreams);
        }
        true
    }

    /// Removes a DNS name and all its subdomains from the cache, and returns the number of removed
    /// entries.
    pub fn flush(&self, name: &DomainName) -> usize {
        self.cache.flush(name)
    }

    /// Starts forwarding the DNS question in `key` to the upstream servers. If the same question is
    /// already in flight, returns that query instead. Returns `None` if too many queries are in
    /// flight.
    fn start_or_join(
        self: &Arc<Self>,
        query: &DnsQuery<'_>,
        key: &[u8],
        upstreams: &Arc<UpstreamServerList>,
    ) -> Option<Arc<InflightQuery>> {
        let mut inflight_queries = self.inflight_queries.lock();
        if let Some(inflight) = inflight_queries.get(key) {
            return Some(Arc::clone(inflight));
        }
        if inflight_queries.len() >= self.limits.max_inflight {
            return None;
        }
        let question = ForwardedQuestion::new(query);
        let limit = self
            .configured_timeout()
            .unwrap_or(DEFAULT_UPSTREAM_TIMEOUT);
        let inflight = Arc::new(InflightQuery::new(
            key.into(),
            question,
            (self.clock)(),
            limit,
        ));
        inflight_queries.insert(key.into(), Arc::clone(&inflight));
        let (upstreams, sockets) = (Arc::clone(upstreams), Arc::clone(&self.sockets));
        // Query the upstream servers in one Tokio task, and clean up in a second task. The cleanup
        // then removes the question from `inflight_queries` even if the first task panics.
        let race = race::race(Arc::clone(&inflight), upstreams, sockets, self.clock);
        let race = self.runtime.spawn(race);
        let (forwarder, completing) = (Arc::clone(self), Arc::clone(&inflight));
        self.runtime.spawn(async move {
            let failure =
                || CacheableDnsAnswer::empty(Rcode::ServFail, "upstream query was aborted");
            let answer = race.await.unwrap_or_else(|_| failure());
            let now = (forwarder.clock)();
            // A case-sensitive upstream may know the name in lowercase. One client's spelling must
            // not hide it from the other clients.
            completing.complete(if answer.is_negative && completing.question.has_capitals {
                CachedDnsAnswer::new(answer, now)
            } else {
                forwarder.cache.store(completing.key.clone(), answer, now)
            });
            forwarder.inflight_queries.lock().remove(&completing.key);
        });
        Some(inflight)
    }

    /// Returns true if an expired cached answer should be served without asking the upstream
    /// servers. That is the case if a recent attempt to refresh the answer failed, or if too many
    /// queries are in flight.
    ///
    /// Returns false in a forwarding loop, where `query` is this server's own query coming back.
    /// The server would otherwise receive its own expired answer and cache it as fresh.
    fn should_serve_stale(
        &self,
        entry: &CachedDnsAnswer,
        query: &DnsQuery<'_>,
        key: &[u8],
    ) -> bool {
        let inflight_queries = self.inflight_queries.lock();
        let is_full = inflight_queries.len() >= self.limits.max_inflight;
        (is_full || entry.is_backing_off((self.clock)()))
            && !inflight_queries
                .get(key)
                .is_some_and(|inflight| inflight.is_looped(query, None))
    }

    fn write(
        &self,
        entry: &CachedDnsAnswer,
        hit: CacheLookupResult,
        query: &DnsQuery<'_>,
        out: &mut Vec<u8>,
    ) {
        if let Some(count) = self.hits.get(hit as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let age = (hit != CacheLookupResult::Stale).then(|| entry.seconds((self.clock)()));
        entry.answer.write(query, age, out);
    }

    fn refuse(&self, query: &DnsQuery<'_>, reason: &str) -> TracedResponse {
        self.refused.fetch_add(1, Ordering::Relaxed);
        let mut answer = Vec::new();
        CacheableDnsAnswer::empty(Rcode::Refused, reason).write(query, Some(0), &mut answer);
        TracedResponse {
            answer,
            cache: CacheLookupResult::Miss,
            attempts: Vec::new(),
        }
    }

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
