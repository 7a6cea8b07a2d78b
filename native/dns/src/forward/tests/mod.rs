//! Tests the forwarder against scripted upstreams on loopback. Tests advance the clock explicitly.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::{
    CachingForwarder, ForwarderLimits, TracedResponse, UpstreamQueryOutcome, UpstreamServerList,
};
use crate::query::Transport;
use messages::{build_query, format_response};
use upstream::FakeUpstream;

mod caching;
mod exchange;
mod fuzz;
pub(crate) mod messages;
mod selection;
mod upstream;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 99));

/// The DNS response, in text form, that the fake upstream servers return in most tests.
const ADDRESS: &str = "NOERROR: web.example. 60 IN A 192.0.2.1";

/// The forwarder under test and the fake upstream DNS servers that it queries.
struct Fixture {
    forwarder: Arc<CachingForwarder>,
    upstreams: Vec<FakeUpstream>,
    servers: Arc<UpstreamServerList>,
    /// Keeps a dummy blocking task running until the fixture is dropped. Without such a task, Tokio
    /// would advance the paused test clock while packets are still in transit.
    clock: mpsc::Sender<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let stood_still = self.clock.send(()).is_ok();
        assert!(
            stood_still || std::thread::panicking(),
            "the test timed out waiting for an event"
        );
    }
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Fixture {
    async fn with(count: usize) -> Self {
        let (clock, dropped) = mpsc::channel::<()>();
        // Run a blocking task, because Tokio does not auto-advance its paused clock while one is
        // running. The task ends after 20 seconds, so that a stuck test times out.
        tokio::task::spawn_blocking(move || dropped.recv_timeout(Duration::from_secs(20)));
        let mut upstreams = Vec::new();
        for _ in 0..count {
            upstreams.push(FakeUpstream::start("127.0.0.1:0").await);
        }
        let limits = ForwarderLimits {
            cache_bytes: 1 << 18,
            max_inflight: 64,
        };
        let forwarder = CachingForwarder::new(limits, now);
        let addresses: Vec<_> = upstreams.iter().map(|upstream| upstream.address).collect();
        let servers = forwarder.upstreams(&addresses, Transport::Udp);
        Self {
            forwarder,
            upstreams,
            servers,
            clock,
        }
    }

    /// Sends a client query such as `web.example. A`.
    fn ask(&self, question: &str) -> JoinHandle<TracedResponse> {
        self.ask_as(CLIENT, build_query(question))
    }

    fn ask_as(&self, client: IpAddr, packet: Vec<u8>) -> JoinHandle<TracedResponse> {
        self.ask_of(&self.servers, client, packet)
    }

    fn ask_of(
        &self,
        servers: &Arc<UpstreamServerList>,
        client: IpAddr,
        packet: Vec<u8>,
    ) -> JoinHandle<TracedResponse> {
        let (forwarder, servers) = (Arc::clone(&self.forwarder), Arc::clone(servers));
        tokio::spawn(async move {
            forwarder
                .resolve(&packet, Transport::Udp, client, &servers)
                .await
        })
    }

    /// Waits until the forwarder has recorded `outcome` for its latest query to upstream number
    /// `server`.
    async fn until(&self, server: usize, outcome: UpstreamQueryOutcome) {
        let address = self.upstreams[server].address;
        let is_over = || {
            let servers = self.forwarder.status().servers;
            servers
                .iter()
                .any(|one| one.address == address && one.last == Some(outcome))
        };
        while !is_over() {
            tokio::task::yield_now().await;
        }
    }

    /// Resolves `question` with the first upstream returning `answer`, and returns the response as
    /// text.
    async fn resolve_with(&self, question: &str, answer: &str) -> String {
        let pending = self.ask(question);
        self.upstreams[0].answer(answer).await;
        format_response(&pending.await.unwrap().answer)
    }
}

/// Advances the clock in small steps, so that the forwarder's timers fire in order.
async fn elapse(milliseconds: u64) {
    for _ in 0..milliseconds / 10 {
        advance(10).await;
        tokio::task::yield_now().await;
    }
}

async fn advance(milliseconds: u64) {
    tokio::time::advance(Duration::from_millis(milliseconds)).await;
}
