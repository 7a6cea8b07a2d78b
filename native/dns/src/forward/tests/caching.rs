//! Tests which answers are served from the cache, and for how long.

use super::messages::{build_query, format_edns, format_response};
use super::{ADDRESS, CLIENT, Fixture, advance};
use crate::forward::CacheLookupResult;
use crate::name::DomainName;
use crate::query::{Transport, parse_query};

const SOA: &str = "example. 3600 IN SOA ns.example. admin.example. 1 60 60 60 20";

impl Fixture {
    /// Waits until no query is in flight.
    async fn settled(&self) {
        while self.forwarder.status().open > 0 {
            tokio::task::yield_now().await;
        }
    }

    /// Looks up a question in the cache without blocking, as the UDP server threads do.
    fn cached(&self, question: &str) -> (CacheLookupResult, String) {
        let packet = build_query(question);
        let mut answer = Vec::new();
        let query = parse_query(&packet, Transport::Udp).unwrap();
        let hit = self.forwarder.cached(&query, &self.servers, &mut answer);
        let text = if hit == CacheLookupResult::Miss {
            String::new()
        } else {
            format_response(&answer)
        };
        (hit, text)
    }
}

#[tokio::test(start_paused = true)]
async fn caches_an_answer_and_decrements_its_ttl() {
    let fixture = Fixture::with(2).await;
    assert_eq!(
        fixture.resolve_with("web.example. A", ADDRESS).await,
        ADDRESS
    );
    advance(10_000).await;
    assert_eq!(
        fixture.cached("WEB.example. A"),
        (CacheLookupResult::Fresh, ADDRESS.replace("60", "50"))
    );
    advance(50_000).await;
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Miss);
}

#[tokio::test(start_paused = true)]
async fn caches_negative_answers_for_the_negative_ttl() {
    let fixture = Fixture::with(1).await;
    let cases = [
        ("gone.example. A", format!("NXDOMAIN:  / {SOA}"), 20),
        ("web.example. AAAA", format!("NOERROR:  / {SOA}"), 20),
        (
            "www.example. A",
            format!("NOERROR: www.example. 9 IN CNAME web.example. / {SOA}"),
            9,
        ),
        ("old.example. A", "NXDOMAIN".to_owned(), 1),
        ("bad.example. A", "SERVFAIL".to_owned(), 5),
    ];
    for (question, answer, seconds) in cases {
        assert_eq!(fixture.resolve_with(question, &answer).await, answer);
        advance(seconds * 800).await;
        assert_eq!(
            fixture.cached(question).0,
            CacheLookupResult::Fresh,
            "{question}"
        );
        advance(seconds * 200).await;
        assert_eq!(
            fixture.cached(question).0,
            CacheLookupResult::Miss,
            "{question}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn coalesces_identical_queries() {
    let fixture = Fixture::with(1).await;
    let pending: Vec<_> = (0..20).map(|_| fixture.ask("web.example. A")).collect();
    fixture.upstreams[0].answer(ADDRESS).await;
    for pending in pending {
        assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
    }
    assert!(fixture.upstreams[0].is_idle());
}

#[tokio::test(start_paused = true)]
async fn serves_stale_only_while_the_refresh_fails() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    fixture.resolve_with("web.example. A", ADDRESS).await;
    advance(100_000).await;
    let newer = ADDRESS.replace("2.1", "2.2");
    assert_eq!(fixture.resolve_with("web.example. A", &newer).await, newer);
    advance(100_000).await;
    // When the upstream server returns an error, the client must get the expired cached answer,
    // with a TTL of 30 s. The forwarder must also pause before it asks the upstream again.
    let outdated = newer.replace("60", "30");
    assert_eq!(
        fixture.resolve_with("web.example. A", "SERVFAIL").await,
        outdated
    );
    assert_eq!(
        fixture.cached("web.example. A"),
        (CacheLookupResult::Stale, outdated.clone())
    );
    advance(5_000).await;
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Miss);
    // The cached answer has expired and the upstream server does not respond. The first client gets
    // the expired answer after 500 ms, and later clients get it immediately.
    let pending = fixture.ask("web.example. A edns");
    let question = server.next_query().await;
    advance(501).await;
    let answer = pending.await.unwrap().answer;
    assert_eq!(format_response(&answer), outdated);
    assert!(
        format_edns(&answer).unwrap().contains("Stale"),
        "{:?}",
        format_edns(&answer)
    );
    // Simulate a forwarding loop by sending the forwarder's upstream query back to it. The
    // forwarder must not answer that query from its expired cache entry.
    let returned = fixture.ask_as(CLIENT, question.packet).await.unwrap();
    assert_eq!(format_response(&returned.answer), "REFUSED");
    advance(5_000).await;
    fixture.settled().await;
    advance(6_000).await;
    while !server.is_idle() {}
    let pending = fixture.ask("web.example. A");
    server.next_query().await;
    assert_eq!(format_response(&pending.await.unwrap().answer), outdated);
    assert_eq!(fixture.forwarder.status().stale, 4);
    advance(24 * 3_600_000).await;
    while !server.is_idle() {}
    assert_eq!(
        fixture.resolve_with("web.example. A", "SERVFAIL").await,
        "SERVFAIL"
    );
}

#[tokio::test(start_paused = true)]
async fn serves_stale_at_the_inflight_limit() {
    let fixture = Fixture::with(1).await;
    for number in 0..65 {
        fixture
            .resolve_with(&format!("{number}.example. A"), "NXDOMAIN")
            .await;
    }
    advance(1_000).await;
    for round in [0..32, 32..64] {
        let pending: Vec<_> = round
            .map(|number| fixture.ask(&format!("{number}.example. A")))
            .collect();
        tokio::task::yield_now().await;
        advance(501).await;
        for pending in pending {
            assert_eq!(pending.await.unwrap().cache, CacheLookupResult::Stale);
        }
    }
    assert_eq!(fixture.forwarder.status().open, 64);
    assert_eq!(fixture.cached("64.example. A").0, CacheLookupResult::Stale);
    assert_eq!(
        format_response(&fixture.ask("new.example. A").await.unwrap().answer),
        "REFUSED"
    );
}

#[tokio::test(start_paused = true)]
async fn prefetches_a_name_in_use_before_it_expires() {
    let fixture = Fixture::with(1).await;
    fixture.resolve_with("web.example. A", ADDRESS).await;
    advance(53_000).await;
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Fresh);
    tokio::task::yield_now().await;
    assert!(fixture.upstreams[0].is_idle());
    // The forwarder refreshes a cached answer shortly before it expires. The first refresh gets
    // SERVFAIL, so the second must wait for the 5-second backoff.
    for (wait, answer) in [(1_000, "SERVFAIL"), (5_000, ADDRESS)] {
        advance(wait).await;
        assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Fresh);
        fixture.upstreams[0].answer(answer).await;
        fixture.settled().await;
        assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Fresh);
        assert_eq!(fixture.forwarder.status().open, 0);
    }
    advance(10_000).await;
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Fresh);
}

#[tokio::test(start_paused = true)]
async fn keys_the_cache_by_dnssec_flags_and_upstreams() {
    let mut fixture = Fixture::with(1).await;
    fixture.resolve_with("web.example. A", ADDRESS).await;
    for other in [
        "web.example. A do",
        "web.example. A cd",
        "web.example. AAAA",
    ] {
        assert_eq!(fixture.cached(other).0, CacheLookupResult::Miss);
    }
    assert_eq!(
        fixture.cached("web.example. A edns").0,
        CacheLookupResult::Fresh
    );
    fixture.servers = fixture
        .forwarder
        .upstreams(&["192.0.2.1:53".parse().unwrap()], Transport::Udp);
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Miss);
}

#[tokio::test(start_paused = true)]
async fn flushes_a_name_and_its_subdomains() {
    let fixture = Fixture::with(1).await;
    for name in ["example", "web.example", "other", "anexample"] {
        fixture
            .resolve_with(&format!("{name}. A"), "SERVFAIL")
            .await;
    }
    assert_eq!(
        fixture
            .forwarder
            .flush(&DomainName::parse("example").unwrap()),
        2
    );
    assert_eq!(fixture.cached("web.example. A").0, CacheLookupResult::Miss);
    assert_eq!(fixture.cached("other. A").0, CacheLookupResult::Fresh);
    assert_eq!(fixture.forwarder.flush(&DomainName::parse(".").unwrap()), 2);
}

#[tokio::test(start_paused = true)]
async fn keeps_the_cache_within_its_size_limit() {
    let fixture = Fixture::with(1).await;
    for number in 0..1_000 {
        fixture
            .resolve_with(
                &format!("{number}.example. A"),
                &format!("NXDOMAIN:  / {SOA}"),
            )
            .await;
    }
    let status = fixture.forwarder.status();
    assert!(
        status.cached_bytes > 200_000 && status.cached_bytes <= 1 << 18,
        "{status:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn asks_the_authority_for_a_volatile_name_again_after_a_second() {
    let mut fixture = Fixture::with(1).await;
    fixture.servers = fixture.servers.to_volatile();
    for (question, head, expected) in [
        ("a.example. A", "NXDOMAIN aa", CacheLookupResult::Miss),
        ("b.example. A", "NXDOMAIN", CacheLookupResult::Fresh),
    ] {
        fixture
            .resolve_with(question, &format!("{head}:  / {SOA}"))
            .await;
        advance(1000).await;
        assert_eq!(fixture.cached(question).0, expected, "{head}");
    }
}
