//! Sends one query to one upstream and retransmits it until a response arrives.
//!
//! Each query uses a new UDP socket, and thus a random source port. A truncated response is retried
//! over TCP. The query is repeated without EDNS if the upstream rejects EDNS.
//!
//! **Source:** RFC 5452 §9.2 (ports), RFC 6891 §7 (servers without EDNS), RFC 7766 §5 (TC → TCP)

use std::io;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::answer::{CacheableDnsAnswer, UpstreamResponseKind};
use super::inflight::InflightQuery;
use super::question::{ResponseMatch, UpstreamEdns, UpstreamQueryPacket};
use super::upstream::{FIRST_RETRANSMIT_DELAY, UpstreamServer};
use crate::address::wildcard_bind_address_for;
use crate::clock::MonotonicClockFn;
use crate::query::{Rcode, Transport};

/// The interval at which an unanswered query is resent to an upstream server, after the first
/// retransmission. Each retransmission is accompanied by a probe that tests whether the server is
/// alive. The interval must be shorter than `DOWN_AFTER`, or a live server would be marked down
/// between two probes.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(600);

/// A truncated UDP answer makes this server repeat the query over TCP. If that takes longer than
/// this timeout, the truncated answer is used.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

/// The buffer size for an upstream's UDP response. It is larger than the EDNS payload size that
/// this server advertises.
const DATAGRAM_BYTES: usize = 4096;

/// An upstream's response, with the query that it matches.
struct Reply {
    message: Vec<u8>,
    question: UpstreamQueryPacket,
    kind: ResponseMatch,
}

/// The state needed to send one forwarded query to one upstream server and await its response.
pub struct UpstreamQuerySender<'a> {
    pub inflight: &'a InflightQuery,
    pub server: &'a UpstreamServer,
    pub transport: Transport,
    pub clock: MonotonicClockFn,
}

impl UpstreamQuerySender<'_> {
    /// Sends the query to this upstream server and returns its answer, which may be a DNS error.
    /// Returns `None` if the server is unreachable. Also returns `None` if the answer is no longer
    /// needed, because another upstream has answered or the time limit has passed.
    pub async fn query_upstream(&self) -> Option<CacheableDnsAnswer> {
        let mut edns = match (self.server.is_local, self.inflight.question.has_edns) {
            (true, _) => UpstreamEdns::WithLoopMark,
            (false, true) => UpstreamEdns::Plain,
            (false, false) => UpstreamEdns::Absent,
        };
        loop {
            let question = UpstreamQueryPacket::new(&self.inflight.question, edns).ok()?;
            let sent_at = (self.clock)();
            self.inflight
                .record_attempt(self.server, &question, sent_at);
            let reply = match self.transport {
                Transport::Udp => self.query_udp(question, sent_at).await?,
                Transport::Tcp => self.query_tcp_only(question, sent_at).await?,
            };
            let rcode = reply.message.get(3).map_or(0, |flags| flags & 15);
            if edns == UpstreamEdns::Absent || !matches!(rcode, 1 | 4) {
                return Some(self.read(reply).await);
            }
            edns = UpstreamEdns::Absent;
        }
    }

    async fn read(&self, reply: Reply) -> CacheableDnsAnswer {
        let read = |message: &[u8]| match reply.kind {
            ResponseMatch::HeaderOnly => None,
            ResponseMatch::Answer => CacheableDnsAnswer::parse(message, reply.question.section()),
        };
        let answer =
            read(&reply.message).unwrap_or_else(|| CacheableDnsAnswer::empty(Rcode::ServFail, ""));
        if answer.quality != UpstreamResponseKind::Truncated {
            return answer;
        }
        let retry = async {
            let stream = TcpStream::connect(self.server.address).await?;
            query_tcp(stream, &reply.question).await
        };
        let whole = timeout(TCP_TIMEOUT, retry).await.ok().and_then(Result::ok);
        whole
            .filter(|(_, kind)| *kind == ResponseMatch::Answer)
            .and_then(|(message, _)| read(&message))
            .unwrap_or(answer)
    }

    /// Queries an upstream that must not be queried over UDP. An accepted connection shows that
    /// the upstream is up.
    async fn query_tcp_only(
        &self,
        question: UpstreamQueryPacket,
        sent_at: Instant,
    ) -> Option<Reply> {
        let mut connecting = std::pin::pin!(TcpStream::connect(self.server.address));
        let stream = loop {
            match timeout(FIRST_RETRANSMIT_DELAY, &mut connecting).await {
                Ok(Ok(stream)) => break stream,
                Ok(Err(_)) => {
                    self.record_unreachable(sent_at);
                    return None;
                }
                Err(_) => self.record_timeout(sent_at),
            }
            if self.inflight.is_complete() {
                return None;
            }
        };
        self.server.score.lock().record_liveness();
        let response = timeout(self.inflight.timeout, query_tcp(stream, &question)).await;
        let (message, kind) = response.ok()?.ok()?;
        let now = (self.clock)();
        self.server.score.lock().record_response(now, now - sent_at);
        Some(Reply {
            message,
            question,
            kind,
        })
    }

    async fn query_udp(&self, question: UpstreamQueryPacket, sent_at: Instant) -> Option<Reply> {
        // If no local socket can be opened, give up without marking the upstream server as failed.
        let socket = UdpSocket::bind(wildcard_bind_address_for(self.server.address))
            .await
            .ok()?;
        // Once the socket is connected, the kernel drops datagrams from other sources.
        if socket.connect(self.server.address).await.is_err() {
            self.record_unreachable(sent_at);
            return None;
        }
        let mut max_wait = FIRST_RETRANSMIT_DELAY;
        let mut last_seen = sent_at;
        let mut should_probe = self.server.score.lock().is_down(sent_at);
        // Clients do not wait for a server that is down. One exchange at a time keeps listening,
        // or a server that has recovered but responds slowly would stay down forever.
        let is_unreachable = self.server.score.lock().is_unreachable;
        let late_listener = (should_probe && !is_unreachable)
            .then(|| self.server.late_listener.try_lock().ok())
            .flatten();
        let is_listening =
            || late_listener.is_some() && (self.clock)() - sent_at < self.inflight.timeout;
        while !self.inflight.is_complete() || is_listening() {
            // Ignore send errors. On a connected UDP socket, they report an ICMP error caused by an
            // earlier datagram, and the upstream server may have recovered since.
            if !self.inflight.is_complete() {
                let _ = socket.send(&question.packet).await;
                if should_probe {
                    let _ = socket.send(&question.liveness_probe()).await;
                }
            }
            let received =
                timeout(max_wait, self.receive(&socket, &question, &mut last_seen)).await;
            if let Ok((message, kind)) = received {
                let now = (self.clock)();
                self.server.score.lock().record_response(now, now - sent_at);
                return Some(Reply {
                    message,
                    question,
                    kind,
                });
            }
            self.record_timeout(last_seen);
            max_wait = RETRANSMIT_INTERVAL;
            should_probe = true;
        }
        None
    }

    async fn receive(
        &self,
        socket: &UdpSocket,
        question: &UpstreamQueryPacket,
        last_seen: &mut Instant,
    ) -> (Vec<u8>, ResponseMatch) {
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let Ok(size) = socket.recv(&mut buffer).await else {
                self.record_unreachable(*last_seen);
                continue;
            };
            let message = buffer.get(..size).unwrap_or_default();
            if let Some(kind) = question.match_response(message) {
                buffer.truncate(size);
                return (buffer, kind);
            }
            if question.is_probe_response(message) {
                *last_seen = (self.clock)();
                self.server.score.lock().record_liveness();
            }
        }
    }

    fn record_unreachable(&self, since: Instant) {
        let now = (self.clock)();
        self.server.score.lock().record_unreachable(now, since);
    }

    fn record_timeout(&self, since: Instant) {
        self.server
            .score
            .lock()
            .record_timeout((self.clock)(), since);
    }
}

async fn query_tcp(
    mut stream: TcpStream,
    question: &UpstreamQueryPacket,
) -> io::Result<(Vec<u8>, ResponseMatch)> {
    let size = u16::try_from(question.packet.len()).unwrap_or_default();
    stream
        .write_all(&[&size.to_be_bytes(), &question.packet[..]].concat())
        .await?;
    loop {
        let mut message = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut message).await?;
        if let Some(kind) = question.match_response(&message) {
            return Ok((message, kind));
        }
    }
}
