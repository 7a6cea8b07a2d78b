use base64::prelude::{BASE64_STANDARD, Engine};

use super::{CnameTargetAnswer, LocalLookup, answer_locally};
use crate::entries::{DnsConfigChange, DnsConfigEntry};
use crate::forward::tests::messages;
use crate::name::DomainName;
use crate::query::{self, Transport};
use crate::records::{DomainResolutionRule, LocalDnsRecordStore};

mod fuzz;

const ORIGIN: &str = "l4lb.thisdcos.directory";

/// The simulated upstream server's response for any CNAME target outside the local zones.
const UPSTREAM_ANSWER: &str = "NOERROR: www.example. 60 IN CNAME cdn.example., cdn.example. 9 IN A 192.0.2.1, cdn.example. 9 IN A 192.0.2.2";

/// The DNS record store used in these tests. Upstream server addresses are plain strings in it.
type TestRecords = LocalDnsRecordStore<String>;

fn put(records: &mut TestRecords, table: &str, key: &str, value: &str) {
    let entry = DnsConfigEntry::new(table, key.to_owned(), value.to_owned());
    match entry.parse().unwrap() {
        DnsConfigChange::Records(name, rtype, set) => records.put(name, rtype, set, 7),
        DnsConfigChange::Zone(name, zone) => {
            records.set_suffix(name, zone.map(DomainResolutionRule::Zone), 7);
        }
        DnsConfigChange::Alias(name, to) => {
            records.set_suffix(name, to.map(DomainResolutionRule::Alias), 7);
        }
        DnsConfigChange::Rule(name, servers) => {
            records.set_rule(name, servers.map(|(servers, _)| format!("{servers:?}")));
        }
        _ => unreachable!(),
    }
}

fn encoded(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn name(text: &str) -> Vec<u8> {
    DomainName::parse(text).unwrap().wire().to_vec()
}

fn records() -> TestRecords {
    let mut records = TestRecords::default();
    let soa = [
        name("ns"),
        name("mail"),
        [1_u32, 60, 180, 86400, 1].map(u32::to_be_bytes).concat(),
    ];
    let soa = encoded(&soa.concat());
    put(&mut records, "zone", ORIGIN, &format!("5 {soa} complete"));
    put(&mut records, "zone", "dcos", &format!("5 {soa} filling"));
    put(&mut records, "alias", "dclb", ORIGIN);
    put(&mut records, "rule", ".", "10.0.0.2:53");
    put(&mut records, "rule", "corp.dcos", "10.0.0.3:53");
    let web = format!("web.marathon.{ORIGIN}");
    let addresses = [1, 2, 3].map(|last| encoded(&[11, 0, 0, last]));
    let [one, two, three] = &addresses;
    put(
        &mut records,
        "record",
        &format!("{web} A"),
        &format!("5 {one},{two} {three}"),
    );
    let target = encoded(&name(&web));
    let port = encoded(&[&[0, 1, 0, 1, 0, 80], &name(&web)[..]].concat());
    put(
        &mut records,
        "record",
        &format!("_80._tcp.{web} SRV"),
        &format!("5 {port}"),
    );
    put(
        &mut records,
        "record",
        &format!("api.{ORIGIN} CNAME"),
        &format!("5 {target}"),
    );
    for (key, to) in [
        ("lost", format!("nobody.{ORIGIN}")),
        ("round", format!("round.{ORIGIN}")),
        ("shop", "www.example".to_owned()),
    ] {
        let to = encoded(&name(&to));
        put(
            &mut records,
            "record",
            &format!("{key}.{ORIGIN} CNAME"),
            &format!("5 {to}"),
        );
    }
    put(
        &mut records,
        "record",
        "1.0.0.11.in-addr.arpa PTR",
        &format!("5 {target}"),
    );
    records
}

/// Answers `question` from `records` and returns the response as text. The zone's name is shortened
/// to `@`, as in a zone file.
fn ask(records: &TestRecords, question: &str, transport: Transport) -> String {
    let packet = messages::build_query(&question.replace('@', &format!("{ORIGIN}.")));
    let query = query::parse_query(&packet, transport).unwrap();
    let mut out = Vec::new();
    let upstream_answer = match answer_locally(records, &query, None, &mut out) {
        LocalLookup::Forward(servers) => return format!("ask {servers}"),
        LocalLookup::Answered(_) => None,
        LocalLookup::ChaseCname(_, name) => {
            let question = messages::build_query(&format!("{name}. A"));
            let message = messages::build_upstream_response(&question, UPSTREAM_ANSWER);
            Some(CnameTargetAnswer::parse(name, query.rtype, &message))
        }
    };
    if upstream_answer.is_some() {
        let resolution = answer_locally(records, &query, upstream_answer.as_ref(), &mut out);
        assert!(matches!(resolution, LocalLookup::Answered(_)));
    }
    messages::format_response(&out).replace(&format!("{ORIGIN}."), "@")
}

#[test]
fn answers_local_names_and_denies_unknown_ones() {
    let records = records();
    // The zone's SOA serial starts at 7, the fake Unix time in this test. Each later change to the
    // zone during setup adds 1, which gives 13.
    let soa = "1 IN SOA ns. mail. 13 60 180 86400 1";
    let a = "web.marathon.@ 5 IN A 11.0.0";
    for (question, expected) in [
        // This name has three A records. For load balancing, the server swaps the first two if the
        // query ID is odd. The third always stays last. This test's query ID is even, so the order
        // is unchanged.
        (
            "web.marathon.@ A",
            format!("NOERROR aa: {a}.1, {a}.2, {a}.3"),
        ),
        ("web.marathon.@ AAAA", format!("NOERROR aa:  / @ {soa}")),
        ("marathon.@ A", format!("NOERROR aa:  / @ {soa}")),
        ("nope.@ A", format!("NXDOMAIN aa:  / @ {soa}")),
        ("nope.dclb. A", format!("NXDOMAIN aa:  / dclb. {soa}")),
        (
            "@ SOA",
            format!("NOERROR aa: @ 5 {}", soa.trim_start_matches("1 ")),
        ),
        (
            "web.marathon.dclb. A",
            format!(
                "NOERROR aa: {}",
                [1, 2, 3]
                    .map(|last| format!("web.marathon.dclb. 5 IN A 11.0.0.{last}"))
                    .join(", ")
            ),
        ),
        (
            "api.@ A",
            format!("NOERROR aa: api.@ 5 IN CNAME web.marathon.@, {a}.1, {a}.2, {a}.3"),
        ),
        (
            "lost.@ A",
            format!("NXDOMAIN aa: lost.@ 5 IN CNAME nobody.@ / @ {soa}"),
        ),
        // The upstream's CNAME chain is flattened into address records, which get the chain's
        // lowest TTL.
        (
            "shop.@ A",
            "NOERROR aa: shop.@ 5 IN CNAME www.example., www.example. 9 IN A 192.0.2.1, www.example. 9 IN A 192.0.2.2".to_owned(),
        ),
        (
            "shop.@ SRV",
            "NOERROR aa: shop.@ 5 IN CNAME www.example.".to_owned(),
        ),
        (
            "_80._tcp.web.marathon.@ SRV",
            format!(
                "NOERROR aa: _80._tcp.web.marathon.@ 5 IN SRV 1 1 80 web.marathon.{ORIGIN} /  / {a}.1, {a}.2, {a}.3"
            ),
        ),
        // This zone has not received all of its records yet, so an unknown name gets SERVFAIL
        // rather than NXDOMAIN.
        ("nope.dcos. A", "SERVFAIL aa".to_owned()),
        ("x.corp.dcos. A", "ask [10.0.0.3:53]".to_owned()),
        ("example. A", "ask [10.0.0.2:53]".to_owned()),
        (
            "1.0.0.11.in-addr.arpa. PTR",
            "NOERROR: 1.0.0.11.in-addr.arpa. 5 IN PTR web.marathon.@".to_owned(),
        ),
        ("2.0.0.11.in-addr.arpa. PTR", "ask [10.0.0.2:53]".to_owned()),
        ("@ AXFR", "REFUSED".to_owned()),
    ] {
        assert_eq!(
            ask(&records, question, Transport::Udp),
            expected,
            "{question}"
        );
    }
    let round = ask(&records, "round.@ A", Transport::Udp);
    assert_eq!(round, "NOERROR aa: round.@ 5 IN CNAME round.@");
}

#[test]
fn truncates_a_long_answer_at_a_record_boundary() {
    let mut records = records();
    let all = (0..128)
        .map(|last| encoded(&[11, 0, 1, last]))
        .collect::<Vec<_>>()
        .join(",");
    put(
        &mut records,
        "record",
        &format!("many.{ORIGIN} A"),
        &format!("5 {all}"),
    );
    let cut = ask(&records, "many.@ A", Transport::Udp);
    assert!(cut.starts_with("NOERROR aa tc: "), "{cut}");
    // After the 12-byte header and the 34-byte question, a 512-byte response has room for 29 A
    // records of 16 bytes each.
    assert_eq!(cut.matches(" IN A ").count(), 29);
    let whole = ask(&records, "many.@ A", Transport::Tcp);
    assert!(whole.starts_with("NOERROR aa: "), "{whole}");
    assert_eq!(whole.matches(" IN A ").count(), 128);
}

#[test]
fn removes_a_name_and_its_empty_ancestors_with_the_last_record() {
    let mut records = records();
    put(
        &mut records,
        "record",
        &format!("a.b.{ORIGIN} A"),
        "5 CwAAAQ==",
    );
    assert!(ask(&records, "b.@ A", Transport::Udp).starts_with("NOERROR"));
    records.put(
        DomainName::parse(&format!("a.b.{ORIGIN}")).unwrap(),
        1,
        None,
        9,
    );
    for question in ["a.b.@ A", "b.@ A"] {
        let denied = ask(&records, question, Transport::Udp);
        assert_eq!(
            denied, "NXDOMAIN aa:  / @ 1 IN SOA ns. mail. 15 60 180 86400 1",
            "{question}"
        );
    }
}
