//! Tests which upstreams are queried and which answer is used.

use std::time::Duration;

use super::messages::{build_query, build_upstream_response, format_edns, format_response};
use super::{ADDRESS, Fixture, advance, now};
use crate::forward::UpstreamQueryOutcome;

#[tokio::test(start_paused = true)]
async fn queries_two_upstreams_and_returns_the_first_good_answer() {
    let fixture = Fixture::with(3).await;
    let pending = fixture.ask("web.example. A");
    let [first, second, third] = &fixture.upstreams[..] else {
        panic!()
    };
    first.answer("SERVFAIL").await;
    let late = second.next_query().await;
    third
        .answer("NOERROR lame:  / example. 60 IN NS ns.example.")
        .await;
    second
        .send(&late, &build_upstream_response(&late.packet, ADDRESS))
        .await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn returns_an_error_if_all_upstreams_fail() {
    let fixture = Fixture::with(2).await;
    let pending = fixture.ask("web.example. A edns");
    fixture.upstreams[0].answer("REFUSED").await;
    let question = fixture.upstreams[1].next_query().await;
    // Build a malformed response: a valid header and question, followed by a garbage byte.
    let unreadable = [
        &build_upstream_response(&question.packet, "NOERROR")[..],
        b"?",
    ]
    .concat();
    let unreadable = [&unreadable[..7], &[9], &unreadable[8..]].concat();
    fixture.upstreams[1].send(&question, &unreadable).await;
    let answer = pending.await.unwrap().answer;
    assert!(["REFUSED", "SERVFAIL"].contains(&format_response(&answer).as_str()));
    let [first, second] = [0, 1].map(|at| fixture.upstreams[at].address);
    let reason = format_edns(&answer).unwrap();
    assert!(
        reason.contains(&format!("{first} could not answer")),
        "{reason}"
    );
    assert!(
        reason.contains(&format!("{second} could not answer")),
        "{reason}"
    );
}

#[tokio::test(start_paused = true)]
async fn waits_for_dead_upstreams_only_once() {
    let fixture = Fixture::with(3).await;
    let [dead, dead_too, good] = &fixture.upstreams[..] else {
        panic!()
    };
    let pending = fixture.ask("web.example. A");
    dead.next_query().await;
    dead_too.next_query().await;
    advance(301).await;
    good.answer(ADDRESS).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
    advance(600).await;
    // The forwarder must not wait for the dead upstreams. The test clock is paused, so any wait
    // would hang the test.
    for name in ["a", "b", "c"] {
        let pending = fixture.ask(&format!("{name}.example. A"));
        good.answer("NXDOMAIN").await;
        assert_eq!(format_response(&pending.await.unwrap().answer), "NXDOMAIN");
    }
}

#[tokio::test(start_paused = true)]
async fn a_negative_answer_waits_for_an_earlier_upstream_that_is_up() {
    for negative in ["NXDOMAIN", "NOERROR"] {
        let fixture = Fixture::with(2).await;
        let [company, public] = &fixture.upstreams[..] else {
            panic!()
        };
        let pending = fixture.ask("web.example. A");
        let question = company.next_query().await;
        public.answer(negative).await;
        fixture.until(1, UpstreamQueryOutcome::Answered).await;
        for _ in 0..4 {
            advance(601).await;
            company.answer_probe().await;
        }
        let answer = build_upstream_response(&question.packet, ADDRESS);
        company.send(&question, &answer).await;
        assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
    }
}

#[tokio::test(start_paused = true)]
async fn a_positive_answer_waits_only_briefly_for_an_earlier_upstream() {
    const PUBLIC: &str = "NOERROR: web.example. 60 IN A 203.0.113.1";
    for (delay_ms, expected) in [(50, ADDRESS), (101, PUBLIC)] {
        let fixture = Fixture::with(2).await;
        let pending = fixture.ask("web.example. A");
        fixture.upstreams[1].answer(PUBLIC).await;
        fixture.until(1, UpstreamQueryOutcome::Answered).await;
        advance(delay_ms).await;
        if expected == ADDRESS {
            fixture.upstreams[0].answer(ADDRESS).await;
        }
        assert_eq!(format_response(&pending.await.unwrap().answer), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn caches_a_negative_answer_briefly_if_an_earlier_upstream_failed() {
    let fixture = Fixture::with(2).await;
    let pending = fixture.ask("web.example. A");
    fixture.upstreams[0].answer("SERVFAIL").await;
    let negative = "NXDOMAIN:  / example. 60 IN SOA ns.example. root.example. 1 60 60 60 60";
    fixture.upstreams[1].answer(negative).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), negative);
    advance(1001).await;
    assert_eq!(
        fixture.resolve_with("web.example. A", ADDRESS).await,
        ADDRESS
    );
}

#[tokio::test(start_paused = true)]
async fn waits_for_an_only_upstream_that_is_slow_even_for_probes() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let pending = fixture.ask("web.example. A");
    let question = server.next_query().await;
    for _ in 0..200 {
        advance(10).await;
    }
    let answer = build_upstream_response(&question.packet, ADDRESS);
    server.send(&question, &answer).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn detects_a_dead_upstream_even_if_another_answers_first() {
    let fixture = Fixture::with(3).await;
    let [good, dead, good_too] = &fixture.upstreams[..] else {
        panic!()
    };
    let pending = fixture.ask("a.example. A");
    dead.next_query().await;
    good.answer("NXDOMAIN").await;
    let asked = pending.await.unwrap().attempts;
    assert_eq!(
        (asked.len(), asked[0].outcome),
        (2, Some(UpstreamQueryOutcome::Answered))
    );
    assert_eq!(asked[1].outcome, None);
    advance(301).await;
    fixture.until(1, UpstreamQueryOutcome::Silent).await;
    let pending = fixture.ask("b.example. A");
    good_too.next_query().await; // It is queried at once, in place of the dead upstream.
    good.answer("NXDOMAIN").await;
    assert_eq!(format_response(&pending.await.unwrap().answer), "NXDOMAIN");
}

#[tokio::test(start_paused = true)]
async fn returns_an_error_at_once_if_the_other_upstream_is_down() {
    let fixture = Fixture::with(2).await;
    let [server, dead] = &fixture.upstreams[..] else {
        panic!()
    };
    let pending = fixture.ask("a.example. A");
    dead.next_query().await;
    server.answer("NXDOMAIN").await;
    pending.await.unwrap();
    advance(1000).await;
    fixture.until(1, UpstreamQueryOutcome::Silent).await;
    // The forwarder must return one upstream's error without waiting for the other, dead upstream.
    // The test clock is paused, so any wait would hang the test.
    let pending = fixture.ask("b.example. A");
    server.answer("SERVFAIL").await;
    assert_eq!(format_response(&pending.await.unwrap().answer), "SERVFAIL");
    // From here on, neither upstream responds. The first query cannot tell that from slowness.
    for (name, most) in [("c", 4500), ("d", 300)] {
        let asked = now();
        let pending = fixture.ask(&format!("{name}.example. A"));
        while !pending.is_finished() {
            advance(10).await;
        }
        let waited = now() - asked;
        assert!(waited < Duration::from_millis(most + 50), "{waited:?}");
        assert_eq!(format_response(&pending.await.unwrap().answer), "SERVFAIL");
        while !server.is_idle() {}
    }
}

#[tokio::test(start_paused = true)]
async fn waits_for_a_slow_upstream_that_responds_to_probes() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let pending = fixture.ask("slow.example. A");
    let question = server.next_query().await;
    for _ in 0..6 {
        advance(601).await;
        server.answer_probe().await;
    }
    assert!(!pending.is_finished());
    let answer = build_upstream_response(&question.packet, "NXDOMAIN");
    server.send(&question, &answer).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), "NXDOMAIN");
}

#[tokio::test(start_paused = true)]
async fn retransmits_a_lost_query() {
    let fixture = Fixture::with(1).await;
    let pending = fixture.ask("web.example. A");
    fixture.upstreams[0].next_query().await;
    advance(301).await;
    fixture.upstreams[0].answer(ADDRESS).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn refuses_only_the_flooding_clients() {
    let fixture = Fixture::with(1).await;
    let flood = |from: u8| {
        (0..64)
            .map(move |number| (from, number))
            .map(|(from, number)| {
                fixture.ask_as(
                    [192, 0, 2, from].into(),
                    build_query(&format!("{number}.{from}.example. A")),
                )
            })
    };
    let mut refused = Vec::new();
    for from in [1, 2] {
        let mut open = 0;
        for pending in flood(from).collect::<Vec<_>>() {
            tokio::task::yield_now().await;
            if pending.is_finished() {
                assert_eq!(format_response(&pending.await.unwrap().answer), "REFUSED");
            } else {
                open += 1;
            }
        }
        refused.push(64 - open);
    }
    assert_eq!(refused, [32, 48]);
    let pending = fixture.ask("web.example. A");
    while fixture.upstreams[0].next_query().await.packet[13..16].to_ascii_lowercase() != *b"web" {}
    assert!(!pending.is_finished());
}
