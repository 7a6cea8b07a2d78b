//! Tests the exchange with an upstream, and which parts of its response reach the client.

use std::collections::HashSet;
use std::net::IpAddr;

use tokio::net::UdpSocket;

use super::messages::{build_query, build_upstream_response, format_edns, format_response};
use super::upstream::FakeUpstream;
use super::{ADDRESS, CLIENT, Fixture};
use crate::forward::UpstreamQueryOutcome;
use crate::query::Transport;

#[tokio::test(start_paused = true)]
async fn ignores_forged_responses() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let pending = fixture.ask("web.example. A");
    let question = server.next_query().await;
    let forged = build_upstream_response(
        &question.packet,
        "NOERROR: web.example. 60 IN A 203.0.113.66",
    );
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    attacker.send_to(&forged, question.from).await.unwrap();
    // Both bytes of the id, the opcode, the number of questions, the name, the type and the class.
    for offset in [0, 1, 2, 5, 13, 26, 28] {
        let mut mismatched = forged.clone();
        mismatched[offset] ^= 8;
        server.send(&question, &mismatched).await;
    }
    server.send(&question, &question.packet).await;
    server
        .send(
            &question,
            &build_upstream_response(&question.packet, ADDRESS),
        )
        .await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn randomizes_source_port_and_id() {
    let fixture = Fixture::with(1).await;
    let (mut ports, mut ids) = (HashSet::new(), HashSet::new());
    for number in 10..42 {
        let pending = fixture.ask(&format!("{number}.example. A"));
        let question = fixture.upstreams[0].answer("NXDOMAIN").await;
        ports.insert(question.from.port());
        ids.insert(question.packet[..2].to_vec());
        pending.await.unwrap();
    }
    assert!(ports.len() > 16 && ids.len() > 16);
}

#[tokio::test(start_paused = true)]
async fn keeps_the_letter_case_for_a_case_sensitive_upstream() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let pending = fixture.ask("WeB.example. A");
    let question = server.next_query().await;
    assert_eq!(question.packet[13..24], *b"WeB\x07example");
    // This upstream also changes the case of the question in its response.
    let mut answer = build_upstream_response(&question.packet, "NXDOMAIN");
    answer[12..].make_ascii_lowercase();
    server.send(&question, &answer).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), "NXDOMAIN");
    let pending = fixture.ask("web.example. A");
    let question = server.answer(ADDRESS).await;
    assert_eq!(question.packet[13..24], *b"web\x07example");
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn sends_no_datagram_to_an_upstream_that_is_queried_over_tcp() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let servers = fixture
        .forwarder
        .upstreams(&[server.address], Transport::Tcp);
    let pending = fixture.ask_of(&servers, CLIENT, build_query("web.example. A"));
    server.answer_by_tcp(ADDRESS).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
    assert!(server.is_idle());
}

#[tokio::test(start_paused = true)]
async fn retries_without_edns_after_formerr() {
    let fixture = Fixture::with(1).await;
    let pending = fixture.ask("web.example. A");
    let question = fixture.upstreams[0].next_query().await;
    // The FORMERR response has no question section.
    let error = [&question.packet[..2], &[0x80, 1, 0, 0, 0, 0, 0, 0, 0, 0]].concat();
    fixture.upstreams[0].send(&question, &error).await;
    let question = fixture.upstreams[0].answer(ADDRESS).await;
    assert_eq!(format_edns(&question.packet), None);
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn forwards_do_and_cd_but_strips_edns_options() {
    let fixture = Fixture::with(1).await;
    let pending = fixture.ask("web.example. A do cd cookie");
    let signed = ADDRESS.replace(':', " cookie ad:");
    let question = fixture.upstreams[0].answer(&signed).await;
    // The only option is the loop mark, which an upstream on this host receives.
    let edns = format_edns(&question.packet).unwrap();
    assert!(edns.starts_with("1232 do UnknownOptData"), "{edns}");
    assert!(edns.contains("65432") && !edns.contains("Cookie"), "{edns}");
    assert_eq!(question.packet[3] & 0x10, 0x10);
    let answer = pending.await.unwrap().answer;
    assert_eq!(format_edns(&answer).unwrap(), "1232 do");
    assert_eq!(format_response(&answer), ADDRESS.replace(':', " ad cd:"));
    assert_eq!(
        fixture.resolve_with("web.example. A", &signed).await,
        ADDRESS
    );
}

#[tokio::test(start_paused = true)]
async fn retries_a_truncated_response_over_tcp() {
    let fixture = Fixture::with(1).await;
    let server = &fixture.upstreams[0];
    let addresses: Vec<_> = (0..128)
        .map(|at| format!("web.example. 60 IN A 192.0.2.{at}"))
        .collect();
    let whole = format!("NOERROR: {}", addresses.join(", "));
    let pending = fixture.ask("web.example. A");
    server.answer("NOERROR tc").await;
    server.answer_by_tcp(&whole).await;
    let answer = pending.await.unwrap().answer;
    // A truncated response must keep as many whole records as fit. The musl resolver would treat a
    // response without records as "no data".
    assert!(answer.len() > 512 - 27 && answer.len() <= 512);
    let start = format_response(&answer).replace(" tc", "");
    assert!(format_response(&answer).starts_with("NOERROR tc") && whole.starts_with(&start));
    let (forwarder, servers) = (&fixture.forwarder, &fixture.servers);
    let client = IpAddr::from([192, 0, 2, 1]);
    let packet = build_query("web.example. A");
    let found = forwarder
        .resolve(&packet, Transport::Tcp, client, servers)
        .await;
    assert_eq!(format_response(&found.answer), whole);
}

#[tokio::test(start_paused = true)]
async fn drops_authority_records_without_setting_tc() {
    let fixture = Fixture::with(1).await;
    let servers: Vec<_> = (0..30)
        .map(|at| format!("example. 60 IN NS ns{at}.example."))
        .collect();
    let answer = format!("{ADDRESS} / {}", servers.join(", "));
    let cut = fixture.resolve_with("web.example. A", &answer).await;
    assert!(cut.starts_with(ADDRESS) && answer.starts_with(&cut) && cut.len() < answer.len());
    let answer = answer
        .replace("60 IN A", "60 IN CNAME")
        .replace("192.0.2.1", "a.example.");
    assert!(
        fixture
            .resolve_with("web.example. A do", &answer)
            .await
            .starts_with("NOERROR")
    );
}

#[tokio::test(start_paused = true)]
async fn returns_the_truncated_answer_if_tcp_fails() {
    let fixture = Fixture::with(2).await;
    let pending = fixture.ask("web.example. A");
    fixture.upstreams[0]
        .answer(&ADDRESS.replace(':', " tc:"))
        .await;
    drop(fixture.upstreams[0].next_tcp_query().await);
    fixture.until(0, UpstreamQueryOutcome::Failed).await;
    fixture.upstreams[1].answer("SERVFAIL").await;
    assert_eq!(
        format_response(&pending.await.unwrap().answer),
        ADDRESS.replace(':', " tc:")
    );
}

#[tokio::test(start_paused = true)]
async fn supports_ipv6_upstreams() {
    let fixture = Fixture::with(0).await;
    let server = FakeUpstream::start("[::1]:0").await;
    let servers = fixture
        .forwarder
        .upstreams(&[server.address], Transport::Udp);
    let pending = fixture.ask_of(&servers, CLIENT, build_query("web.example. A"));
    server.answer(ADDRESS).await;
    assert_eq!(format_response(&pending.await.unwrap().answer), ADDRESS);
}

#[tokio::test(start_paused = true)]
async fn detects_and_refuses_a_forwarding_loop() {
    // The forwarder must detect a loop in both cases: when its query comes back unchanged, and when
    // it comes back with a new message ID, as happens through dnsmasq.
    for (name, has_own_id) in [("t.co", false), ("a-rather-long-name.example", true)] {
        let fixture = Fixture::with(1).await;
        let pending = fixture.ask(&format!("{name}. A edns"));
        let mut question = fixture.upstreams[0].next_query().await;
        let id = question.packet[..2].to_vec();
        if has_own_id {
            question.packet[1] ^= 1;
        }
        let returned = fixture.ask_as([127, 0, 0, 1].into(), question.packet.clone());
        let mut refused = returned.await.unwrap().answer;
        assert_eq!(format_response(&refused), "REFUSED");
        assert!(format_edns(&refused).unwrap().contains("loop"));
        refused[..2].copy_from_slice(&id);
        fixture.upstreams[0].send(&question, &refused).await;
        let answer = pending.await.unwrap().answer;
        assert_eq!(format_response(&answer), "REFUSED");
        let reason = format!(
            "{} sent our query back (forwarding loop)",
            fixture.upstreams[0].address
        );
        assert!(
            format_edns(&answer).unwrap().contains(&reason),
            "{:?}",
            format_edns(&answer)
        );
    }
}
