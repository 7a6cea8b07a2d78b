//! Tests which names each client sees, and which configuration survives a change or a restart.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use tempfile::TempDir;
use tokio::net::UdpSocket;

use super::{DnsServer, Immediate};
use crate::control::bind_control_socket;
use crate::entries::DnsConfigEntry;
use crate::forward::tests::messages::{build_query, build_upstream_response, format_response};
use crate::journal::ConfigSource;
use crate::listeners::{DnsListeners, SpareUdpSockets};
use crate::name::DomainName;
use crate::query::{DNS_HEADER_BYTES, Transport};
use crate::socket_handoff::{InheritedSockets, RestartSocketHandoff};

const ZONE: &str = "5 AAAAAAABAAAAPAAAALQAAVGAAAAAAQ== complete";
const HOST: &str = "127.0.0.1";
const IN_SHOP: &str = "10.56.0.9";

const CLUSTER_DB: &str = "11.0.0.1";
const SHOP_DB: &str = "10.56.0.2";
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
            upstream: start_upstream().await,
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
        let outcome = server.respond(
            &server.records(),
            &packet,
            (client, Transport::Udp),
            &mut response,
        );
        if let Immediate::Deferred(lookup) = outcome {
            let resolved = server.resolve_upstream(&packet, Transport::Udp, client, &lookup);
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

async fn start_upstream() -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut packet = [0; 1500];
        while let Ok((size, client)) = socket.recv_from(&mut packet).await {
            let name = crate::name::read_lowercase_name(&packet[DNS_HEADER_BYTES..]).unwrap();
            let answer = if name.to_string().ends_with(".corp.example") {
                format!("NOERROR: {name}. 60 IN A {OUTSIDE}")
            } else {
                "NXDOMAIN".to_owned()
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
