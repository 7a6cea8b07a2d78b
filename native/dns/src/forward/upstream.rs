//! Ranks upstream servers by their recent response time, and detects those that are down.
//!
//! A server's recorded response time decays exponentially towards zero, so a server that was slow
//! or down is soon tried again. That does not delay clients, because two servers are queried in
//! parallel.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;

/// An upstream server's recorded response time is halved for each such interval without a new
/// measurement. A slow server is therefore eventually tried again.
const HALF_LIFE: Duration = Duration::from_secs(10);

/// Upstream servers are ranked by response time. A failed query counts as a response that took this
/// long.
const FAILURE_PENALTY: Duration = Duration::from_secs(1);

/// An upstream that has been unresponsive for this long is considered down.
const DOWN_AFTER: Duration = Duration::from_millis(800);

/// How long an upstream is still considered down after its last failure.
const DOWN_FOR: Duration = Duration::from_secs(30);

/// The result of a query to one upstream. The variant names appear in the control socket's JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum UpstreamQueryOutcome {
    /// The upstream returned a positive or negative answer.
    Answered,
    /// The upstream returned an error, a referral or a truncated answer.
    Failed,
    /// The upstream did not respond in time.
    Silent,
    /// The upstream server sent this server's query back to it (a forwarding loop).
    Loop,
}

/// Tracks the response time of one upstream DNS server, and whether it is down.
#[derive(Debug)]
pub struct UpstreamLatencyTracker {
    /// An exponentially weighted moving average of the response time.
    latency: Duration,
    updated_at: Instant,
    /// The time since which the upstream has not responded, or `None` if it is responding.
    unresponsive_since: Option<Instant>,
    last: Option<UpstreamQueryOutcome>,
    outcomes: BTreeMap<UpstreamQueryOutcome, u64>,
}

impl UpstreamLatencyTracker {
    /// Creates the statistics for a newly configured upstream server. Its response time starts at
    /// zero, so it ranks as the fastest and is tried at once.
    pub fn new(now: Instant) -> Self {
        let latency = Duration::ZERO;
        Self {
            latency,
            updated_at: now,
            unresponsive_since: None,
            last: None,
            outcomes: BTreeMap::new(),
        }
    }

    /// Updates the upstream server's average response time with a new measurement, and marks the
    /// server as responding. Error responses count too.
    pub fn record_response(&mut self, now: Instant, latency: Duration) {
        let is_first = self.latency.is_zero() || self.latency >= FAILURE_PENALTY;
        self.latency = if is_first {
            latency
        } else {
            (self.latency * 3 + latency) / 4
        };
        self.updated_at = now;
        self.unresponsive_since = None;
    }

    /// Records a failed query as a response time of [`FAILURE_PENALTY`], which lowers the
    /// upstream's rank.
    pub fn record_failure(&mut self, now: Instant) {
        self.latency = FAILURE_PENALTY;
        self.updated_at = now;
    }

    /// Records that the upstream has not responded since `since`.
    pub fn record_timeout(&mut self, now: Instant, since: Instant) {
        self.record_failure(now);
        self.unresponsive_since.get_or_insert(since);
    }

    /// Marks the upstream server as up, because it has answered a test query for the root NS
    /// records. This shows that the server works even if it is slow to answer a client's query.
    pub fn record_liveness(&mut self) {
        self.unresponsive_since = None;
    }

    /// Counts the outcome of a finished query.
    pub fn count(&mut self, outcome: UpstreamQueryOutcome) {
        self.last = Some(outcome);
        *self.outcomes.entry(outcome).or_default() += 1;
    }

    /// Returns the value by which upstream servers are ranked, lowest first. It is the average
    /// response time, halved for every `HALF_LIFE` since the last measurement.
    pub fn cost(&self, now: Instant) -> Duration {
        let age = now.saturating_duration_since(self.updated_at);
        self.latency
            .mul_f64(0.5_f64.powf(age.div_duration_f64(HALF_LIFE)))
    }

    /// Returns true if the upstream is unresponsive, so that clients should not wait for it.
    pub fn is_down(&self, now: Instant) -> bool {
        let has_elapsed = |since: Instant, time| now.saturating_duration_since(since) >= time;
        self.unresponsive_since
            .is_some_and(|since| has_elapsed(since, DOWN_AFTER))
            && !has_elapsed(self.updated_at, DOWN_FOR)
    }
}

/// An upstream DNS server and its statistics. There is one instance per address, even if several
/// domains are forwarded to that address.
#[derive(Debug)]
pub struct UpstreamServer {
    pub address: SocketAddr,
    pub score: Mutex<UpstreamLatencyTracker>,
    /// Whether queries to this server use randomized letter case (0x20 encoding) against spoofing.
    /// It becomes false once the server returns a question in a different case.
    pub preserves_case: AtomicBool,
}

/// The statistics of one upstream, as reported on the control socket.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct UpstreamServerStats {
    /// The upstream's IP address and port.
    pub address: SocketAddr,
    /// The upstream server's average response time in milliseconds. A failed query sets it to 1000.
    pub took_ms: f64,
    /// The outcome of the most recent query.
    pub last: Option<UpstreamQueryOutcome>,
    /// The number of queries to this upstream server, by result: answered, failed, timed out or
    /// looped.
    pub outcomes: BTreeMap<UpstreamQueryOutcome, u64>,
}

impl UpstreamServer {
    pub fn new(address: SocketAddr, now: Instant) -> Self {
        Self {
            address,
            score: Mutex::new(UpstreamLatencyTracker::new(now)),
            preserves_case: AtomicBool::new(true),
        }
    }

    pub fn status(&self) -> UpstreamServerStats {
        let score = self.score.lock();
        UpstreamServerStats {
            address: self.address,
            took_ms: score.latency.as_secs_f64() * 1000.0,
            last: score.last,
            outcomes: score.outcomes.clone(),
        }
    }
}

/// The upstream DNS servers to which the queries for one domain are forwarded.
#[derive(Debug)]
pub struct UpstreamServerList {
    /// A hash of the servers' addresses, used in DNS cache keys. It keeps answers from different
    /// sets of upstream servers apart.
    pub(super) id: u64,
    pub(super) all: Vec<Arc<UpstreamServer>>,
}

impl UpstreamServerList {
    /// Returns the upstreams sorted by recent response time, fastest first.
    pub(super) fn ranked(&self, now: Instant) -> Vec<Arc<UpstreamServer>> {
        let mut ranked = self.all.clone();
        ranked.sort_by_cached_key(|server| server.score.lock().cost(now));
        ranked
    }

    /// Returns the addresses of the upstreams that are not down.
    pub(super) fn available(&self, now: Instant) -> Vec<SocketAddr> {
        let up = self
            .all
            .iter()
            .filter(|server| !server.score.lock().is_down(now));
        up.map(|server| server.address).collect()
    }
}
