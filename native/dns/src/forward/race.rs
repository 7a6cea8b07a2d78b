//! Resolves one DNS question with hedged queries to a list of upstream servers.
//!
//! As in the C library, the configured order decides: only an earlier upstream may know a company's
//! internal names, and a later one should not see them. The next upstream is therefore queried only
//! if the earlier ones have failed, are down, or have been silent for a short time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{CacheableDnsAnswer, UpstreamResponseKind};
use super::exchange::UpstreamQuerySender;
use super::inflight::InflightQuery;
use super::upstream::{
    FIRST_RETRANSMIT_DELAY, RESOLVED_STUB, UpstreamQueryOutcome, UpstreamServer, UpstreamServerList,
};
use crate::clock::MonotonicClockFn;
use crate::query::{Rcode, Transport};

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

/// Queries one upstream server and returns its answer. There is no answer if
/// the server did not respond, or if the limit on open sockets prevented the query.
async fn query_upstream(
    inflight: Arc<InflightQuery>,
    (server, transport): (Arc<UpstreamServer>, Transport),
    sockets: Arc<Semaphore>,
    clock: MonotonicClockFn,
) -> Option<CacheableDnsAnswer> {
    let exchange = UpstreamQuerySender {
        inflight: &inflight,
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
    inflight.record_outcome(&server, clock(), outcome);
    answer
}

/// Queries the upstream servers and returns the complete, successful answer (NXDOMAIN counts as
/// one) that [`choose_answer`] selects. If none arrives in time, returns a truncated answer or
/// an error from an upstream, or else SERVFAIL.
pub async fn race(
    inflight: Arc<InflightQuery>,
    servers: Arc<UpstreamServerList>,
    sockets: Arc<Semaphore>,
    clock: MonotonicClockFn,
) -> CacheableDnsAnswer {
    let mut contenders: Vec<_> = servers.all.iter().map(Contender::new).collect();
    let mut open = JoinSet::new();
    let (mut started_count, mut hedge_at) = (0, inflight.started);
    loop {
        let elapsed = clock() - inflight.started;
        if choose_answer(&contenders, inflight.started, clock()).is_some() {
            break;
        }
        let has_answer = contenders.iter().any(Contender::has_good_answer);
        while let Some((started, [next, ..])) = contenders.split_at_checked(started_count)
            && !has_answer
            && (clock() >= hedge_at || !started.iter().any(|it| it.is_promising(clock())))
        {
            let (index, upstream) = (started_count, (Arc::clone(next.server), servers.transport));
            let query =
                query_upstream(Arc::clone(&inflight), upstream, Arc::clone(&sockets), clock);
            open.spawn(async move { (index, query.await) });
            started_count += 1;
            hedge_at = clock() + next.server.score.lock().hedge_delay();
        }
        let left = time_limit(&contenders, clock(), inflight.timeout).saturating_sub(elapsed);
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
    answer.reason = Some(inflight.give_up(clock()));
    answer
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
