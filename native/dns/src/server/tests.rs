//! Tests which names each client sees, and which configuration survives a change or a restart.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use tempfile::TempDir;
use tokio::net::UdpSocket;

use super::DnsServer;
use crate::control::bind_control_socket;
use crate::entries::{DnsConfigEntry, format_rtype};
use crate::forward::tests::messages::{build_query, build_upstream_response, format_response};
use crate::forward::{CacheLookupResult, TracedResponse};
use crate::journal::ConfigSource;
use crate::listeners::DnsListeners;
use crate::name::{DomainName, format_domain_name};
use crate::query::{Transport, parse_query};
use crate::resolver::Immediate;
use crate::shared_zones::choose_response;
use crate::socket_handoff::{InheritedSockets, RestartSocketHandoff, SpareUdpSockets};

const ZONE: &str = "5 AAAAAAABAAAAPAAAALQAAVGAAAAAAQ== complete";
const HOST: &str = "127.0.0.1";
const IN_SHOP: &str = "10.56.0.9";

const CLUSTER_DB: &str = "11.0.0.1";
const SHOP_DB: &str = "10.56.0.2";
const AGENT: &str = "10.0.0.1";
const OUTSIDE: &str = "192.0.2.1";

/// A server on which `db` is the short name of `db.my-app`, and the project `shop` has its own
/// `db`. Its upstream knows every name in `corp.example`.
struct Fixture {
    server: Arc<DnsServer>,
    upstream: String,
    directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let fixture = Self {
            server: start_server(&directory),
            upstream: start_upstream(|question| {
                question.contains(".corp.example ").then_some(OUTSIDE)
            })
            .await,
            directory,
        };
        fixture.put("rule", ".", &fixture.upstream);
        fixture.put("zone", "internal", ZONE);
        fixture.put("search", "cluster", "internal search.internal");
        fixture.put_record("db.my-app.internal A", &[11, 0, 0, 1]);
        fixture.put_record("db.internal CNAME", &wire("db.my-app.internal"));
        fixture.put_record("db.shop.internal A", &[10, 56, 0, 2]);
        fixture.put(
            "view",
            "10.56.0.0/20",
            "shop.internal forward corp.example db",
        );
        fixture
    }

    /// The shared zone `mesos` has the names `web` and `new`.
    async fn with_site(lookup: impl Fn(&str) -> Option<&'static str> + Send + 'static) -> Self {
        let fixture = Self::start().await;
        fixture.put("rule", ".", &start_upstream(lookup).await);
        fixture.put("zone", "mesos", &format!("{ZONE} shared"));
        fixture.put_record("web.mesos A", &[10, 0, 0, 1]);
        fixture.put_record("new.mesos A", &[10, 0, 0, 1]);
        fixture
    }

    fn apply(&self, table: &str, key: &str, value: Option<&str>) {
        let entry = DnsConfigEntry {
            table: table.to_owned(),
            key: key.to_owned(),
            value: value.map(str::to_owned),
        };
        assert_eq!(self.server.apply(vec![entry]), [None]);
    }

    fn put(&self, table: &str, key: &str, value: &str) {
        self.apply(table, key, Some(value));
    }

    fn put_record(&self, key: &str, data: &[u8]) {
        self.put(
            "record",
            key,
            &format!("5 {}", BASE64_STANDARD.encode(data)),
        );
    }

    fn remove(&self, table: &str, key: &str) {
        self.apply(table, key, None);
    }

    /// Returns the address in the response, or else its response code.
    async fn ask(&self, client: &str, question: &str) -> String {
        let (server, client) = (&self.server, client.parse().unwrap());
        let (packet, mut response) = (build_query(question), Vec::new());
        let outcome = server.resolver.respond(
            &server.resolver.records(),
            &packet,
            (client, Transport::Udp),
            &mut response,
        );
        if let Immediate::Deferred(lookup) = outcome {
            let resolved =
                server
                    .resolver
                    .resolve_upstream(&packet, Transport::Udp, client, &lookup);
            response = resolved.await.answer;
        }
        let text = format_response(&response);
        let rest = text.rsplit(" IN A ").next().unwrap();
        rest.split([' ', ':']).next().unwrap().to_owned()
    }
}

fn wire(name: &str) -> Vec<u8> {
    DomainName::parse(name).unwrap().wire().to_vec()
}

fn start_server(directory: &TempDir) -> Arc<DnsServer> {
    let listeners = DnsListeners::new(
        InheritedSockets::default(),
        SpareUdpSockets::default(),
        RestartSocketHandoff::Systemd,
        tokio::runtime::Handle::current(),
    );
    DnsServer::start(directory.path().join("dns.journal"), listeners).unwrap()
}

/// `lookup` gets a question such as `web.example A`. It returns the record's data, or a response
/// code, or `DROP`; `None` means NXDOMAIN.
async fn start_upstream(lookup: impl Fn(&str) -> Option<&'static str> + Send + 'static) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut packet = [0; 1500];
        while let Ok((size, client)) = socket.recv_from(&mut packet).await {
            let query = parse_query(&packet[..size], Transport::Udp).unwrap();
            let name = format_domain_name(query.name());
            let answer = match lookup(&format!("{name} {}", format_rtype(query.rtype))) {
                None => "NXDOMAIN".to_owned(),
                Some("DROP") => continue,
                Some(OUTSIDE) => format!("NOERROR: {name}. 60 IN A {OUTSIDE}"),
                Some("navstar") => format!("NOERROR: {name}. 5 IN TXT navstar"),
                Some(rcode) => rcode.to_owned(),
            };
            let response = build_upstream_response(&packet[..size], &answer);
            socket.send_to(&response, client).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn only_the_clients_in_a_projects_ranges_see_its_names() {
    let dns = Fixture::start().await;
    dns.put("view", "fd56::/64", "shop.internal forward  ");
    for client in [
        "10.56.0.0",
        "10.56.15.255",
        "::ffff:10.56.0.9",
        "fd56::ffff:0:0:1",
    ] {
        assert_eq!(dns.ask(client, "db. A").await, SHOP_DB, "{client}");
    }
    for client in ["10.55.255.255", "10.56.16.0", "fd56:0:0:1::", HOST] {
        assert_eq!(dns.ask(client, "db. A").await, CLUSTER_DB, "{client}");
    }
    dns.remove("view", "10.56.0.0/20");
    assert_eq!(dns.ask(IN_SHOP, "db. A").await, CLUSTER_DB);
}

#[tokio::test]
async fn the_name_of_a_stopped_service_leads_nowhere_else() {
    let dns = Fixture::start().await;
    assert_eq!(dns.ask(IN_SHOP, "db.corp.example. A").await, OUTSIDE);
    dns.remove("record", "db.shop.internal A");
    assert_eq!(dns.ask(IN_SHOP, "db. A").await, "NXDOMAIN");
    assert_eq!(dns.ask(IN_SHOP, "db.corp.example. A").await, "NXDOMAIN");
    assert_eq!(dns.ask(IN_SHOP, "wiki.corp.example. A").await, OUTSIDE);
    assert_eq!(dns.ask(IN_SHOP, "db.eu.corp.example. A").await, OUTSIDE);
}

#[tokio::test]
async fn an_internal_network_resolves_no_outside_name_even_from_the_cache() {
    let dns = Fixture::start().await;
    dns.put("view", "10.56.0.0/20", "shop.internal refuse  db");
    assert_eq!(dns.ask(HOST, "wiki.corp.example. A").await, OUTSIDE);
    assert_eq!(dns.ask(IN_SHOP, "wiki.corp.example. A").await, "REFUSED");
    assert_eq!(dns.ask(IN_SHOP, "db. A").await, SHOP_DB);
}

#[tokio::test]
async fn a_short_name_is_withheld_while_another_local_project_has_that_name() {
    let dns = Fixture::start().await;
    dns.put("view", "10.57.0.0/20", "wiki.internal forward  ");
    for (project, names, expected) in [
        ("blog", "web,db", "NXDOMAIN"),
        ("shop", "web", "NXDOMAIN"),
        ("blog", "web", CLUSTER_DB),
        ("my_app", "db", CLUSTER_DB),
    ] {
        dns.put("scope", project, names);
        assert_eq!(dns.ask(HOST, "db. A").await, expected, "{project}");
        assert_eq!(dns.ask("10.57.0.9", "db. A").await, CLUSTER_DB);
        dns.remove("scope", project);
    }
}

#[tokio::test]
async fn a_short_name_hides_no_name_in_a_search_domain() {
    let dns = Fixture::start().await;
    for (domain, expected) in [
        ("corp.example", "NXDOMAIN"),
        ("shop.internal", "NXDOMAIN"),
        ("empty.example", CLUSTER_DB),
        ("empty.internal", CLUSTER_DB),
    ] {
        dns.put(
            "search",
            "cluster",
            &format!("internal search.internal {domain}"),
        );
        for question in ["db. A", "db.search.internal. A"] {
            assert_eq!(dns.ask(HOST, question).await, expected, "{domain}");
        }
    }
    for question in ["db. MX", "db.example. A"] {
        assert_eq!(dns.ask(HOST, question).await, "NXDOMAIN", "{question}");
    }
}

#[tokio::test]
async fn a_zone_and_a_forwarding_rule_survive_the_removal_of_the_one_that_they_replace() {
    let dns = Fixture::start().await;
    let ask = || dns.ask(HOST, "wiki.corp.example. A");
    dns.put("zone", "corp.example", ZONE);
    dns.remove("rule", "corp.example");
    assert_eq!(ask().await, "NXDOMAIN");
    dns.remove("zone", "corp.example");
    assert_eq!(ask().await, OUTSIDE);
    dns.remove("zone", ".");
    assert_eq!(ask().await, OUTSIDE);
    dns.remove("rule", ".");
    assert_eq!(ask().await, "REFUSED");
}

#[tokio::test]
async fn a_name_exists_until_its_last_record_and_descendant_are_removed() {
    let dns = Fixture::start().await;
    dns.put_record("db.shop.internal AAAA", &[0xfd; 16]);
    dns.put_record("web.shop.internal A", &[10, 56, 0, 3]);
    for key in [
        "web.shop.internal A",
        "db.shop.internal A",
        "db.shop.internal AAAA",
    ] {
        assert_eq!(dns.ask(HOST, "shop.internal. A").await, "NOERROR", "{key}");
        dns.remove("record", key);
    }
    assert_eq!(dns.ask(HOST, "shop.internal. A").await, "NXDOMAIN");
}

#[tokio::test]
async fn a_zone_denies_names_only_while_it_is_complete() {
    let dns = Fixture::start().await;
    assert_eq!(dns.ask(HOST, "new.internal. A").await, "NXDOMAIN");
    dns.put("zone", "internal", &ZONE.replace("complete", "filling"));
    assert_eq!(dns.ask(HOST, "new.internal. A").await, "SERVFAIL");
}

#[tokio::test]
async fn the_configuration_survives_restarts_and_a_torn_journal() {
    let mut dns = Fixture::start().await;
    dns.put("scope", "blog", "web,cache");
    dns.put("view", "10.57.0.0/20", "wiki.internal refuse  ");
    let path = dns.directory.path().join("dns.journal");
    let torn = std::fs::read_to_string(&path).unwrap() + r#"{"table":"rec"#;
    std::fs::write(&path, torn).unwrap();

    dns.server = start_server(&dns.directory);
    dns.remove("record", "db.shop.internal A");
    dns.server = start_server(&dns.directory);

    assert_eq!(dns.server.entries().len(), 8);
    assert_eq!(dns.ask(HOST, "db. A").await, CLUSTER_DB);
    assert_eq!(dns.ask(IN_SHOP, "db. A").await, "NXDOMAIN");
    assert_eq!(dns.ask("10.57.0.9", "a.corp.example. A").await, "REFUSED");
}

#[tokio::test]
async fn only_its_owner_can_use_the_control_socket() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("dns.sock");
    let _listener = bind_control_socket(&path).unwrap();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

fn mesos_dns(question: &str) -> Option<&'static str> {
    match question {
        "web.mesos A" | "db.mesos A" => Some(OUTSIDE),
        "db.mesos AAAA" => Some("NOERROR"),
        _ => None,
    }
}

#[tokio::test]
async fn a_shared_zone_adds_to_the_answers_of_the_site_and_changes_none() {
    let mut dns = Fixture::with_site(mesos_dns).await;
    dns.server = start_server(&dns.directory);
    let expected = [
        ("web.mesos. A", OUTSIDE),
        ("db.mesos. A", OUTSIDE),
        ("db.mesos. AAAA", "NOERROR"),
        ("new.mesos. A", AGENT),
        ("new.mesos. AAAA", "NOERROR"),
        ("other.mesos. A", "NXDOMAIN"),
    ];
    for (question, answer) in expected.iter().chain(&expected) {
        assert_eq!(dns.ask(HOST, question).await, *answer, "{question}");
    }
    dns.put("search", "cluster", "internal search.internal mesos");
    assert_eq!(dns.ask(HOST, "db. A").await, "NXDOMAIN");
    dns.put("zone", "mesos", ZONE);
    assert_eq!(dns.ask(HOST, "web.mesos. A").await, AGENT);
}

#[tokio::test]
async fn a_shared_zone_asks_its_own_rule_or_the_upstreams_of_systemd_resolved() {
    for suffix in ["mesos", "resolved-bypass.navstar.invalid"] {
        let dns = Fixture::with_site(|_| None).await;
        dns.put("rule", ".", "127.0.0.53:9");
        assert_eq!(dns.ask(HOST, "web.mesos. A").await, AGENT);
        dns.put("rule", suffix, &start_upstream(mesos_dns).await);
        assert_eq!(dns.ask(HOST, "web.mesos. A").await, OUTSIDE, "{suffix}");
        assert_eq!(dns.ask(HOST, "new.mesos. A").await, AGENT, "{suffix}");
    }
}

#[tokio::test]
async fn local_records_survive_an_upstream_that_fails_or_invents_addresses() {
    for answer in ["SERVFAIL", "REFUSED", "NOERROR", "DROP", OUTSIDE] {
        let dns = Fixture::with_site(move |_| Some(answer)).await;
        assert_eq!(dns.ask(HOST, "web.mesos. A").await, AGENT, "{answer}");
    }
    let wildcard = Fixture::with_site(|question| question.ends_with(".mesos A").then_some(OUTSIDE));
    assert_eq!(wildcard.await.ask(HOST, "web.mesos. A").await, OUTSIDE);
}

#[tokio::test]
async fn an_upstream_that_forwards_the_zone_to_navstar_is_not_asked() {
    let dns = Fixture::with_site(|question| match question {
        "_navstar.mesos TXT" => Some("navstar"),
        _ => mesos_dns(question),
    })
    .await;
    assert_eq!(dns.ask(HOST, "web.mesos. A").await, AGENT);
    assert_eq!(dns.ask(HOST, "db.mesos. A").await, "NXDOMAIN");
}

#[tokio::test]
async fn a_name_that_the_site_lacks_waits_for_it_only_once() {
    let dns = Fixture::with_site(mesos_dns).await;
    let is_immediate = || {
        let (packet, client) = (build_query("new.mesos. A"), HOST.parse().unwrap());
        let outcome = dns.server.resolver.respond(
            &dns.server.resolver.records(),
            &packet,
            (client, Transport::Udp),
            &mut Vec::new(),
        );
        matches!(outcome, Immediate::Ready)
    };
    assert!(!is_immediate());
    dns.ask(HOST, "new.mesos. A").await;
    assert!(is_immediate());
}

#[tokio::test]
async fn an_internal_network_sees_only_the_local_records_of_a_shared_zone() {
    let dns = Fixture::with_site(mesos_dns).await;
    dns.put("view", "10.56.0.0/20", "shop.internal refuse  db");
    assert_eq!(dns.ask(IN_SHOP, "web.mesos. A").await, AGENT);
    assert_eq!(dns.ask(IN_SHOP, "db.mesos. A").await, "REFUSED");
}

#[test]
fn an_expired_answer_of_the_site_yields_only_to_local_records() {
    let respond = |text| build_upstream_response(&build_query("web.mesos. A"), text);
    let site = respond("NOERROR: web.mesos. 30 IN A 192.0.2.1");
    let local = respond("NOERROR: web.mesos. 5 IN A 10.0.0.1");
    let stale = || TracedResponse {
        answer: site.clone(),
        cache: CacheLookupResult::Stale,
        attempts: Vec::new(),
    };
    assert_eq!(choose_response(stale(), local.clone()).answer, local);
    assert_eq!(choose_response(stale(), respond("NXDOMAIN")).answer, site);
}

#[tokio::test]
async fn the_status_omits_an_upstream_that_was_replaced() {
    let dns = Fixture::start().await;
    dns.put("rule", ".", "127.0.0.1:9");
    let servers = dns.server.resolver.forwarder.status().servers;
    let ports: Vec<_> = servers.iter().map(|server| server.address.port()).collect();
    assert_eq!(ports, [9]);
}
