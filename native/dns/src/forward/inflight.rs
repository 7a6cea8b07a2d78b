//! Resolves one DNS question by querying several upstream servers in parallel.
//!
//! The two fastest upstreams are queried first. More are added when those fail or time out, and the
//! first good answer wins. Concurrent clients with the same question share the result.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::MonotonicClockFn;
use super::answer::{CacheableDnsAnswer, UpstreamResponseKind};
use super::cache::{CachedDnsAnswer, DnsCacheKey};
use super::exchange::{FIRST_RETRANSMIT_DELAY, UpstreamQuerySender};
use super::question::UpstreamQueryPacket;
use super::upstream::{UpstreamQueryOutcome, UpstreamServer, UpstreamServerList};
use crate::query::{DnsQuery, Rcode};

/// The number of upstream servers to which a query is sent at first. Whenever a retransmission
/// timeout passes without an answer, this many additional servers are queried.
const PARALLEL_UPSTREAMS: usize = 2;

/// The time limit for resolving a question through the upstreams. It is below the five seconds
/// after which clients time out by default. **Source:** `resolv.conf(5)`, timeout
const RACE_TIMEOUT: Duration = Duration::from_millis(4500);
const ALL_DOWN_TIMEOUT: Duration = FIRST_RETRANSMIT_DELAY;

/// The maximum length of the error text in a SERVFAIL response (Extended DNS Error). With this
/// limit, the response fits into 512 bytes even for the longest domain name.
const REASON_MAX_BYTES: usize = 200;

/// Diagnostic details of one query to one upstream. The field names are part of the control
/// socket's JSON.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct UpstreamQueryAttempt {
    /// The upstream's IP address and port.
    pub server: SocketAddr,
    /// The response time, or the time elapsed so far.
    pub took_ms: u64,
    /// The result of the query to this upstream, or `None` if it had not yet responded when another
    /// upstream answered.
    pub outcome: Option<UpstreamQueryOutcome>,
    #[serde(skip)]
    question: UpstreamQueryPacket,
    #[serde(skip)]
    sent: Instant,
}

/// A DNS question that has been forwarded to the upstream servers and is awaiting an answer.
/// Clients that ask the same question in the meantime wait for the same answer.
pub struct InflightQuery {
    pub key: DnsCacheKey,
    pub started: Instant,
    attempts: Mutex<Vec<UpstreamQueryAttempt>>,
    result: watch::Sender<Option<Arc<CachedDnsAnswer>>>,
}

impl InflightQuery {
    pub fn new(key: DnsCacheKey, started: Instant) -> Self {
        Self {
            key,
            started,
            attempts: Mutex::default(),
            result: watch::Sender::new(None),
        }
    }

    /// Delivers the result to all waiting clients.
    pub fn complete(&self, entry: Arc<CachedDnsAnswer>) {
        self.result.send_replace(Some(entry));
    }

    pub fn is_complete(&self) -> bool {
        self.result.borrow().is_some()
    }

    pub async fn result(&self) -> Option<Arc<CachedDnsAnswer>> {
        let mut result = self.result.subscribe();
        result.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Returns the upstreams queried so far, each with its response time and outcome.
    pub fn attempts(&self, now: Instant) -> Vec<UpstreamQueryAttempt> {
        let mut attempts = self.attempts.lock().clone();
        for pending in attempts
            .iter_mut()
            .filter(|attempt| attempt.outcome.is_none())
        {
            pending.took_ms = milliseconds(now - pending.sent);
        }
        attempts
    }

    pub fn record_attempt(
        &self,
        server: SocketAddr,
        question: &UpstreamQueryPacket,
        sent: Instant,
    ) {
        let mut attempts = self.attempts.lock();
        attempts.retain(|other| other.server != server);
        let (outcome, question) = (None, question.clone());
        attempts.push(UpstreamQueryAttempt {
            server,
            took_ms: 0,
            outcome,
            question,
            sent,
        });
    }

    /// Detects a forwarding loop: returns true if the incoming `query` is one that this server
    /// itself sent to an upstream server. That upstream is then recorded as causing a loop.
    pub fn is_looped(&self, query: &DnsQuery<'_>) -> bool {
        let mut attempts = self.attempts.lock();
        let own = attempts
            .iter_mut()
            .find(|attempt| attempt.question.is_looped(query));
        own.map(|attempt| attempt.outcome = Some(UpstreamQueryOutcome::Loop))
            .is_some()
    }

    fn record_outcome(&self, server: &UpstreamServer, now: Instant, outcome: UpstreamQueryOutcome) {
        let mut attempts = self.attempts.lock();
        if let Some(attempt) = attempts
            .iter_mut()
            .find(|attempt| attempt.server == server.address)
        {
            attempt.took_ms = milliseconds(now - attempt.sent);
            let outcome = attempt
                .outcome
                .filter(|it| *it == UpstreamQueryOutcome::Loop)
                .unwrap_or(outcome);
            attempt.outcome = Some(outcome);
            server.score.lock().count(outcome);
        }
    }

    /// Marks all upstream servers that have not responded as timed out. Returns an error text that
    /// lists each queried server and how it failed.
    fn give_up(&self, now: Instant) -> String {
        let describe = |outcome| match outcome {
            UpstreamQueryOutcome::Silent => "did not answer",
            UpstreamQueryOutcome::Loop => "sent our query back (forwarding loop)",
            UpstreamQueryOutcome::Answered | UpstreamQueryOutcome::Failed => "could not answer",
        };
        let mut attempts = self.attempts.lock();
        let descriptions: Vec<_> = attempts
            .iter_mut()
            .map(|it| {
                let outcome = *it.outcome.get_or_insert_with(|| {
                    it.took_ms = milliseconds(now - it.sent);
                    UpstreamQueryOutcome::Silent
                });
                format!("{} {}", it.server, describe(outcome))
            })
            .collect();
        let mut reason = descriptions.join("; ");
        reason.truncate(REASON_MAX_BYTES);
        reason
    }

    /// Queries one upstream server and returns it together with its answer. There is no answer if
    /// the server did not respond, or if the limit on open sockets prevented the query.
    async fn query_upstream(
        self: Arc<Self>,
        server: Arc<UpstreamServer>,
        sockets: Arc<Semaphore>,
        clock: MonotonicClockFn,
    ) -> (Arc<UpstreamServer>, Option<CacheableDnsAnswer>) {
        let exchange = UpstreamQuerySender {
            inflight: &self,
            server: &server,
            clock,
        };
        let answer = match sockets.try_acquire() {
            Ok(_socket) => exchange.query_upstream().await,
            Err(_) => None,
        };
        let outcome = match &answer {
            None => UpstreamQueryOutcome::Silent,
            Some(answer) if answer.quality == UpstreamResponseKind::Good => {
                UpstreamQueryOutcome::Answered
            }
            Some(_) => UpstreamQueryOutcome::Failed,
        };
        self.record_outcome(&server, clock(), outcome);
        (server, answer)
    }

    /// Queries the upstream servers in parallel and returns the first complete, successful answer
    /// (NXDOMAIN counts as one). If none arrives in time, returns a truncated answer or an error
    /// from an upstream, or else SERVFAIL.
    pub async fn race(
        self: Arc<Self>,
        servers: Arc<UpstreamServerList>,
        sockets: Arc<Semaphore>,
        clock: MonotonicClockFn,
    ) -> CacheableDnsAnswer {
        let mut waiting = servers.ranked(self.started).into_iter();
        let mut unanswered = servers.all.clone();
        let mut failed: Vec<(Arc<UpstreamServer>, CacheableDnsAnswer)> = Vec::new();
        let mut open = JoinSet::new();
        let mut wanted = PARALLEL_UPSTREAMS;
        let good = loop {
            for server in waiting.by_ref().take(wanted.saturating_sub(open.len())) {
                open.spawn(Arc::clone(&self).query_upstream(server, Arc::clone(&sockets), clock));
            }
            let now = clock();
            let is_any_up = unanswered
                .iter()
                .any(|server| !server.score.lock().is_down(now));
            let time_limit = match (is_any_up, failed.is_empty()) {
                (true, _) => RACE_TIMEOUT,
                (false, true) => ALL_DOWN_TIMEOUT,
                (false, false) => Duration::ZERO,
            };
            let left = time_limit.saturating_sub(now - self.started);
            match timeout(FIRST_RETRANSMIT_DELAY.min(left), open.join_next()).await {
                Ok(Some(Ok((_, Some(answer))))) if answer.quality == UpstreamResponseKind::Good => {
                    break Some(answer);
                }
                Ok(Some(Ok((server, answer)))) => {
                    unanswered.retain(|other| other.address != server.address);
                    failed.extend(answer.map(|answer| (server, answer)));
                }
                Ok(Some(Err(_))) => {}
                Err(_) if FIRST_RETRANSMIT_DELAY < left => wanted += PARALLEL_UPSTREAMS,
                Ok(None) | Err(_) => break None,
            }
        };
        open.detach_all(); // The slower exchanges continue, to measure those upstreams.
        if let Some(answer) = good {
            for (server, _) in failed {
                server.score.lock().record_failure(clock());
            }
            return answer;
        }
        let answers = failed.into_iter().map(|(_, answer)| answer);
        let best = answers
            .filter(CacheableDnsAnswer::is_informative)
            .max_by_key(|answer| answer.quality);
        let mut answer = best.unwrap_or_else(|| CacheableDnsAnswer::empty(Rcode::ServFail, ""));
        answer.reason = Some(self.give_up(clock()));
        answer
    }
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
