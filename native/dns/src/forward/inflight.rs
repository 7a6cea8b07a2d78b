//! Resolves one DNS question with hedged queries to a list of upstream servers.
//!
//! As in the C library, the configured order decides: only an earlier upstream may know a company's
//! internal names, and a later one should not see them. The next upstream is therefore queried only
//! if the earlier ones have failed, are down, or have been silent for a short time. Concurrent
//! clients with the same question share the result.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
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
use super::question::{ForwardedQuestion, UpstreamQueryPacket};
use super::upstream::{UpstreamQueryOutcome, UpstreamServer, UpstreamServerList};
use crate::query::{DnsQuery, Rcode, Transport};

const ALL_DEAD_TIMEOUT: Duration = FIRST_RETRANSMIT_DELAY;

/// For this long after the start of a query, a positive answer waits for the earlier upstreams that
/// are up, which may have a different address for the name (split horizon).
const POSITIVE_ANSWER_DELAY: Duration = Duration::from_secs(2);

/// For this long, any answer waits for an earlier upstream that forwards to this server. That
/// upstream answers its own names at once, and may itself be waiting for all other answers.
const LOOPING_UPSTREAM_DELAY: Duration = Duration::from_millis(100);

/// The interval at which a waiting question checks whether its upstreams are still up.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest TTL of a positive answer that an earlier upstream might have given differently.
const SPARE_ANSWER_SECONDS: u32 = 5;

/// The cache time of an answer that can become wrong before its TTL ends.
const PROVISIONAL_SECONDS: u32 = 1;

/// The stub listener of systemd-resolved. Its answers change when a VPN connects, and it has its
/// own cache.
pub const RESOLVED_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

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

    /// Queries one upstream server and returns its answer. There is no answer if
    /// the server did not respond, or if the limit on open sockets prevented the query.
    async fn query_upstream(
        self: Arc<Self>,
        (server, transport): (Arc<UpstreamServer>, Transport),
        sockets: Arc<Semaphore>,
        clock: MonotonicClockFn,
    ) -> Option<CacheableDnsAnswer> {
        let exchange = UpstreamQuerySender {
            inflight: &self,
            server: &server,
            transport,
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
        answer
    }

    /// Queries the upstream servers and returns the complete, successful answer (NXDOMAIN counts as
    /// one) that [`choose_answer`] selects. If none arrives in time, returns a truncated answer or
    /// an error from an upstream, or else SERVFAIL.
    pub async fn race(
        self: Arc<Self>,
        servers: Arc<UpstreamServerList>,
        sockets: Arc<Semaphore>,
        clock: MonotonicClockFn,
    ) -> CacheableDnsAnswer {
        let mut contenders: Vec<_> = servers.all.iter().map(Contender::new).collect();
        let mut open = JoinSet::new();
        let (mut started_count, mut hedge_at) = (0, self.started);
        loop {
            let elapsed = clock() - self.started;
            if choose_answer(&contenders, self.started, clock()).is_some() {
                break;
            }
            let has_answer = contenders.iter().any(Contender::has_good_answer);
            while let Some((started, [next, ..])) = contenders.split_at_checked(started_count)
                && !has_answer
                && (clock() >= hedge_at || !started.iter().any(|it| it.is_promising(clock())))
            {
                let (index, upstream) =
                    (started_count, (Arc::clone(next.server), servers.transport));
                let query = Arc::clone(&self).query_upstream(upstream, Arc::clone(&sockets), clock);
                open.spawn(async move { (index, query.await) });
                started_count += 1;
                hedge_at = clock() + next.server.score.lock().hedge_delay();
            }
            let left = time_limit(&contenders, clock(), self.timeout).saturating_sub(elapsed);
            match timeout(RECHECK_INTERVAL.min(left), open.join_next()).await {
                Ok(Some(Ok((index, answer)))) => {
                    if let Some(contender) = contenders.get_mut(index) {
                        (contender.is_pending, contender.answer) = (false, answer);
                    }
                }
                Ok(Some(Err(_))) => {}
                Err(_) if RECHECK_INTERVAL < left => {}
                Ok(None) | Err(_) => break,
            }
        }
        open.detach_all(); // The slower exchanges continue, to measure those upstreams.
        let first_good = contenders.iter().position(Contender::has_good_answer);
        if let Some(index) = first_good
            && let Some(Contender { server, answer, .. }) = contenders.get_mut(index)
            && let Some(mut answer) = answer.take()
        {
            if server.address.ip() == RESOLVED_STUB {
                answer.seconds = PROVISIONAL_SECONDS;
                answer.keep_authoritative_flag();
            } else if servers.is_volatile && answer.is_authoritative {
                answer.seconds = PROVISIONAL_SECONDS;
            } else if index > 0 {
                // An earlier upstream may know the name as soon as it has recovered.
                answer.limit_ttl(if answer.is_negative {
                    PROVISIONAL_SECONDS
                } else {
                    SPARE_ANSWER_SECONDS
                });
            }
            return answer;
        }
        let best = contenders
            .into_iter()
            .rev()
            .filter_map(|contender| contender.answer)
            .filter(CacheableDnsAnswer::is_informative)
            .max_by_key(|answer| answer.quality);
        let mut answer = best.unwrap_or_else(|| CacheableDnsAnswer::empty(Rcode::ServFail, ""));
        answer.reason = Some(self.give_up(clock()));
        answer
    }
}

/// One upstream's part in resolving a question.
struct Contender<'a> {
    server: &'a Arc<UpstreamServer>,
    /// True until the exchange with the server has ended.
    is_pending: bool,
    answer: Option<CacheableDnsAnswer>,
}

impl<'a> Contender<'a> {
    fn new(server: &'a Arc<UpstreamServer>) -> Self {
        Self {
            server,
            is_pending: true,
            answer: None,
        }
    }

    fn has_good_answer(&self) -> bool {
        let quality = self.answer.as_ref().map(|answer| answer.quality);
        quality == Some(UpstreamResponseKind::Good)
    }

    /// Returns true if an answer from this upstream can be expected soon.
    fn is_promising(&self, now: Instant) -> bool {
        let score = self.server.score.lock();
        self.is_pending && score.is_responsive(now) && !score.has_looped()
    }
}

/// Returns the answer of the earliest upstream that has one, unless it must wait for upstreams
/// before that one. A negative answer waits for all of them that are up, a positive one at most for
/// [`POSITIVE_ANSWER_DELAY`].
fn choose_answer<'a>(
    contenders: &'a [Contender<'_>],
    started: Instant,
    now: Instant,
) -> Option<&'a CacheableDnsAnswer> {
    let index = contenders.iter().position(Contender::has_good_answer)?;
    let answer = contenders.get(index)?.answer.as_ref()?;
    let mut pending = contenders.iter().take(index).filter(|it| it.is_pending);
    let must_wait = pending.any(|earlier| {
        let score = earlier.server.score.lock();
        if score.has_looped() {
            score.is_responsive(now) && now - started < LOOPING_UPSTREAM_DELAY
        } else if answer.is_negative {
            !score.is_down(now)
        } else {
            score.is_responsive(now) && now - started < POSITIVE_ANSWER_DELAY
        }
    });
    (!must_wait).then_some(answer)
}

/// Returns how long after its start a question waits for the upstreams that have not responded.
fn time_limit(contenders: &[Contender<'_>], now: Instant, longest: Duration) -> Duration {
    let has_response = contenders.iter().any(|it| it.answer.is_some());
    let is_worth_waiting = contenders.iter().filter(|it| it.is_pending).any(|it| {
        let score = it.server.score.lock();
        !score.is_down(now) || !(has_response || score.is_dead(now, longest))
    });
    match (is_worth_waiting, has_response) {
        (true, _) => longest,
        (false, false) => ALL_DEAD_TIMEOUT,
        (false, true) => Duration::ZERO,
    }
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
