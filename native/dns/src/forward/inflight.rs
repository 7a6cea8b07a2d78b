//! The state of a forwarded question: the queries sent for it, and the result that concurrent
//! clients with the same question share.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use super::cache::{CachedDnsAnswer, DnsCacheKey};
use super::question::{ForwardedQuestion, UpstreamQueryPacket};
use super::upstream::{UpstreamQueryOutcome, UpstreamServer};
use crate::query::DnsQuery;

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
    #[serde(skip)]
    is_local: bool,
}

/// A DNS question that has been forwarded to the upstream servers and is awaiting an answer.
/// Clients that ask the same question in the meantime wait for the same answer.
pub struct InflightQuery {
    pub key: DnsCacheKey,
    pub question: ForwardedQuestion,
    pub started: Instant,
    /// The longest time for which this question waits for the upstreams.
    pub timeout: Duration,
    attempts: Mutex<Vec<UpstreamQueryAttempt>>,
    result: watch::Sender<Option<Arc<CachedDnsAnswer>>>,
}

impl InflightQuery {
    pub fn new(
        key: DnsCacheKey,
        question: ForwardedQuestion,
        started: Instant,
        timeout: Duration,
    ) -> Self {
        Self {
            key,
            question,
            started,
            timeout,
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
        server: &UpstreamServer,
        question: &UpstreamQueryPacket,
        sent: Instant,
    ) {
        let mut attempts = self.attempts.lock();
        attempts.retain(|other| other.server != server.address);
        let (outcome, question) = (None, question.clone());
        attempts.push(UpstreamQueryAttempt {
            server: server.address,
            is_local: server.is_local,
            took_ms: 0,
            outcome,
            question,
            sent,
        });
    }

    /// Detects a forwarding loop: returns true if the incoming `query` is one that this server
    /// itself sent to an upstream server, or if `client` is a remote upstream that has yet to
    /// answer this question. That upstream is then recorded as causing a loop.
    pub fn is_looped(&self, query: &DnsQuery<'_>, client: Option<IpAddr>) -> bool {
        let mut attempts = self.attempts.lock();
        let own = attempts.iter_mut().find(|attempt| {
            let is_open = matches!(attempt.outcome, None | Some(UpstreamQueryOutcome::Loop));
            attempt.question.is_looped(query)
                || is_open && client == Some(attempt.server.ip()) && !attempt.is_local
        });
        own.map(|attempt| attempt.outcome = Some(UpstreamQueryOutcome::Loop))
            .is_some()
    }

    pub fn record_outcome(
        &self,
        server: &UpstreamServer,
        now: Instant,
        outcome: UpstreamQueryOutcome,
    ) {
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
    pub fn give_up(&self, now: Instant) -> String {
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
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
