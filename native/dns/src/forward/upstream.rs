//! Tracks the response time of upstream servers, and detects those that are down.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;

use crate::address::is_local;
use crate::query::Transport;

/// The stub listener of systemd-resolved. Its answers change when a VPN connects, and it has its
/// own cache.
pub const RESOLVED_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// The delay before the first retransmission.
pub const FIRST_RETRANSMIT_DELAY: Duration = Duration::from_millis(300);

/// A failed query counts as a response that took this long.
const FAILURE_PENALTY: Duration = Duration::from_secs(1);

/// An upstream that has been unresponsive for this long is considered down.
const DOWN_AFTER: Duration = Duration::from_millis(800);

/// The default time limit for resolving a question through the upstreams. It is below the five
/// seconds after which clients time out by default. **Source:** `resolv.conf(5)`, timeout
pub const DEFAULT_UPSTREAM_TIMEOUT: Duration = Duration::from_millis(4500);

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
pub struct LatencyTracker {
    /// An exponentially weighted moving average of the response time.
    latency: Duration,
    updated_at: Instant,
    /// The time since which the upstream has not responded, or `None` if it is responding.
    unresponsive_since: Option<Instant>,
    /// Whether the kernel has reported the upstream as unreachable since its last response.
    pub is_unreachable: bool,
    last: Option<UpstreamQueryOutcome>,
    outcomes: BTreeMap<UpstreamQueryOutcome, u64>,
}

impl LatencyTracker {
    /// Creates the statistics for a newly configured upstream server.
    pub fn new(now: Instant) -> Self {
        let latency = Duration::ZERO;
        Self {
            latency,
            updated_at: now,
            unresponsive_since: None,
            is_unreachable: false,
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
        self.record_liveness();
    }

    /// Records that the upstream has not responded since `since`.
    pub fn record_timeout(&mut self, now: Instant, since: Instant) {
        self.latency = FAILURE_PENALTY;
        self.updated_at = now;
        self.unresponsive_since.get_or_insert(since);
    }

    /// Records an ICMP error, a refused connection or a missing route.
    pub fn record_unreachable(&mut self, now: Instant, since: Instant) {
        self.record_timeout(now, since);
        self.is_unreachable = true;
    }

    /// Marks the upstream server as up, because it has answered a test query for the root NS
    /// records. This shows that the server works even if it is slow to answer a client's query.
    pub fn record_liveness(&mut self) {
        self.unresponsive_since = None;
        self.is_unreachable = false;
    }

    /// Counts the outcome of a finished query.
    pub fn count(&mut self, outcome: UpstreamQueryOutcome) {
        self.last = Some(outcome);
        *self.outcomes.entry(outcome).or_default() += 1;
    }

    /// Returns true if the upstream has ever sent a query back to this server.
    pub fn has_looped(&self) -> bool {
        self.outcomes.contains_key(&UpstreamQueryOutcome::Loop)
    }

    /// Returns true unless the upstream is unreachable, or has been silent for [`DOWN_AFTER`].
    pub fn is_responsive(&self, now: Instant) -> bool {
        let is_recent = |since| now.saturating_duration_since(since) < DOWN_AFTER;
        !self.is_unreachable && self.unresponsive_since.is_none_or(is_recent)
    }

    /// Returns how long a query waits for this upstream before it is also sent to the next one.
    pub fn hedge_delay(&self) -> Duration {
        if self.latency >= FAILURE_PENALTY {
            return FIRST_RETRANSMIT_DELAY;
        }
        (self.latency * 2).clamp(FIRST_RETRANSMIT_DELAY, DOWN_AFTER)
    }

    /// Returns true if the upstream is down and cannot be merely slow. Clients then do not wait for
    /// it even if it is the only upstream.
    pub fn is_dead(&self, now: Instant, timeout: Duration) -> bool {
        let is_overdue = |since| now.saturating_duration_since(since) >= timeout;
        self.is_down(now)
            && (self.is_unreachable || self.unresponsive_since.is_some_and(is_overdue))
    }

    /// Returns true if the upstream is unresponsive, so that other upstreams answer in its place.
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
    pub score: Mutex<LatencyTracker>,
    /// Whether the server runs on this host.
    pub is_local: bool,
    /// Held by the one exchange that waits for a late response while the server is down.
    pub late_listener: tokio::sync::Mutex<()>,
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
            score: Mutex::new(LatencyTracker::new(now)),
            is_local: is_local(address),
            late_listener: tokio::sync::Mutex::default(),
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
    /// TCP if the servers must never be queried over UDP, as with `options use-vc`.
    pub transport: Transport,
    /// The servers in order of preference.
    pub(super) all: Vec<Arc<UpstreamServer>>,
    /// If true, an authoritative answer is cached for a second, whatever its TTL.
    pub(super) is_volatile: bool,
}

impl UpstreamServerList {
    /// Returns the same servers, for names whose changes at the source clients must see at once.
    #[must_use]
    pub fn to_volatile(&self) -> Arc<Self> {
        Arc::new(Self {
            all: self.all.clone(),
            is_volatile: true,
            ..*self
        })
    }

    /// Returns true if the only upstream is the stub listener of systemd-resolved.
    #[must_use]
    pub fn is_resolved_stub(&self) -> bool {
        matches!(&self.all[..], [only] if only.address.ip() == RESOLVED_STUB)
    }

    /// Returns true if any upstream is the stub listener of systemd-resolved.
    #[must_use]
    pub fn has_resolved_stub(&self) -> bool {
        self.all
            .iter()
            .any(|server| server.address.ip() == RESOLVED_STUB)
    }

    /// Returns true if the kernel reports every upstream as unreachable.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.all
            .iter()
            .all(|server| server.score.lock().is_unreachable)
    }

    /// Returns true if any upstream is reachable and has not fallen silent.
    #[must_use]
    pub fn is_responsive(&self, now: Instant) -> bool {
        self.all
            .iter()
            .any(|server| server.score.lock().is_responsive(now))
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
