//! Tests which upstreams are queried and which answer is used.

use std::time::Duration;

use super::messages::{build_query, build_upstream_response, format_edns, format_response};
use super::{ADDRESS, Fixture, advance, elapse, now};
use crate::forward::UpstreamQueryOutcome;

/// The answer of a later upstream, as it sends it and as clients receive it.
const PUBLIC: &str = "NOERROR: web.example. 60 IN A 203.0.113.1";
const PROVISIONAL: &str = "NOERROR: web.example. 5 IN A 203.0.113.1";

#[tokio::test(start_paused = true)]
async fn queries_the_next_upstream_at_once_after_a_failure() {
    let fixture = Fixture::with(3).await;
    let pending = fixture.ask("web.example. A");
    fixture.upstreams[0].answer("SERVFAIL").await;
    let referral = "NOERROR lame:  / example. 60 IN NS ns.example.";
    fixture.upstreams[1].answer(referral).await;
    fixture.upstreams[2].answer(PUBLIC).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), PROVISIONAL);
    advance(5001).await;
    assert_eq!(
        fixture.resolve_with("web.example. A", ADDRESS).await,
        ADDRESS
    );
}

#[tokio::test(start_paused = true)]
async fn a_later_upstream_does_not_see_a_name_that_the_first_answers_in_time() {
    let fixture = Fixture::with(2).await;
    let pending = fixture.ask("web.example. A");
    let question = fixture.upstreams[0].next_query().await;
    elapse(250).await;
    let answer = build_upstream_response(&question.packet, ADDRESS);
    fixture.upstreams[0].send(&question, &answer).await;
    let found = pending.await.unwrap();
    assert_eq!(format_response(&found.answer), ADDRESS);
    assert_eq!(found.attempts.len(), 1);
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
    elapse(400).await;
    dead_too.next_query().await;
    elapse(400).await;
    good.answer(PUBLIC).await;
    fixture.until(2, UpstreamQueryOutcome::Answered).await;
    elapse(500).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), PROVISIONAL);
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
        elapse(400).await;
        company.answer_probe().await;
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
async fn a_positive_answer_waits_two_seconds_for_an_earlier_upstream_that_is_up() {
    for (probes, expected) in [(1, ADDRESS), (3, PROVISIONAL)] {
        let fixture = Fixture::with(2).await;
        let company = &fixture.upstreams[0];
        let pending = fixture.ask("web.example. A");
        let question = company.next_query().await;
        elapse(400).await;
        fixture.upstreams[1].answer(PUBLIC).await;
        fixture.until(1, UpstreamQueryOutcome::Answered).await;
        for _ in 0..probes {
            company.answer_probe().await;
            elapse(600).await;
        }
        let answer = build_upstream_response(&question.packet, ADDRESS);
        company.send(&question, &answer).await;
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
    let provisional = negative.replace("60 IN", "1 IN");
    assert_eq!(format_response(&pending.await.unwrap().answer), provisional);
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
async fn returns_an_error_at_once_if_the_other_upstream_is_down() {
    let fixture = Fixture::with(2).await;
    let [server, dead] = &fixture.upstreams[..] else {
        panic!()
    };
    let pending = fixture.ask("a.example. A");
    server.answer("SERVFAIL").await;
    dead.next_query().await;
    elapse(1000).await;
    pending.await.unwrap();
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
