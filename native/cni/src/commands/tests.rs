//! Tests when the plugin deletes links and releases addresses. Each test has a network namespace
//! for the host and one for the container, and scripts the daemon's responses.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::geteuid;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::run_cni_command;
use crate::call::{CniInvocation, derive_host_veth_name};
use crate::container::open_rtnetlink_socket;
use crate::failure::{CNI_ERR_CHECK_FAILED, CNI_ERR_INVALID_ENVIRONMENT, CNI_ERR_SETUP_FAILED};
use crate::veth::find_link;

const MAC: &str = "02:00:09:00:00:02";
const OTHER_MAC: &str = "02:00:09:00:00:03";
const REFUSAL_CODE: u32 = 100;

struct Fixture {
    directory: TempDir,
    container: File,
    /// The commands that the daemon received in the last run, and whether the veth existed then.
    requests: Vec<String>,
}

fn with_fixture(body: impl FnOnce(&mut Fixture) + Send + 'static) {
    if !geteuid().is_root() {
        println!("SKIPPED {}: needs root", thread::current().name().unwrap());
        return;
    }
    let in_namespace = thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let container = File::open("/proc/thread-self/ns/net").unwrap();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        ip("link add br0 type bridge");
        body(&mut Fixture {
            directory: TempDir::new().unwrap(),
            container,
            requests: Vec::new(),
        });
    });
    in_namespace.join().unwrap();
}

impl Fixture {
    /// Runs a command for a container id. The daemon drops the requests that follow `responses`.
    fn run(&mut self, command: &str, id: &str, responses: &[Value]) -> Result<(), u32> {
        let namespace = format!("/proc/self/fd/{}", self.container.as_raw_fd());
        let environment = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", id),
            ("CNI_IFNAME", "eth0"),
            ("CNI_NETNS", &namespace),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let socket = self.directory.path().join("cni.sock");
        let configuration = json!({ "socket": socket, "queue": self.directory.path() }).to_string();
        let call = CniInvocation::new(environment.into(), configuration.as_bytes()).unwrap();
        let listener = UnixListener::bind(&socket).unwrap();
        thread::scope(|scope| {
            let daemon = scope.spawn(|| serve(&listener, id, responses));
            // The plugin does not leave the container's namespace, so it needs its own thread.
            let outcome = scope.spawn(|| run_cni_command(&call, |_| Ok(()))).join();
            writeln!(UnixStream::connect(&socket).unwrap(), "null").unwrap();
            self.requests = daemon.join().unwrap();
            fs::remove_file(&socket).unwrap();
            outcome.unwrap().map_err(|error| error.code)
        })
    }

    fn attach(&mut self, id: &str) {
        assert_eq!(self.run("ADD", id, &[wiring(MAC, "9.0.0.2")]), Ok(()));
    }

    fn queued_commands(&self) -> Vec<Value> {
        let paths = fs::read_dir(&self.directory)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|each| each == "json"))
            .map(|path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap())
            .map(|request| request["verb"].clone())
            .collect()
    }
}

/// Answers requests until one has no command.
fn serve(listener: &UnixListener, id: &str, responses: &[Value]) -> Vec<String> {
    let mut requests = Vec::new();
    loop {
        let (mut stream, _) = listener.accept().unwrap();
        let line = BufReader::new(&stream).lines().next().unwrap().unwrap();
        let request: Value = serde_json::from_str(&line).unwrap();
        let Some(command) = request["verb"].as_str() else {
            return requests;
        };
        let state = veth_index(id).map_or("detached", |_| "attached");
        if let Some(response) = responses.get(requests.len()) {
            writeln!(stream, "{response}").unwrap();
        }
        requests.push(format!("{command} {state}"));
    }
}

fn ip(arguments: &str) {
    let status = Command::new("ip").args(arguments.split(' ')).status();
    assert!(status.unwrap().success());
}

fn veth_index(id: &str) -> Option<u32> {
    let name = derive_host_veth_name(id, "eth0");
    let link = find_link(&mut open_rtnetlink_socket().unwrap(), &name);
    link.unwrap().map(|link| link.index)
}

fn wiring(mac: &str, address: &str) -> Value {
    let addresses = [json!({ "address": address, "prefixLength": 24, "gateway": "9.0.0.1" })];
    json!({ "kind": "done", "wiring": { "bridge": "br0", "mac": mac, "addresses": addresses } })
}

fn done() -> Value {
    json!({ "kind": "done" })
}

fn refusal() -> Value {
    json!({ "kind": "failed", "error": { "code": REFUSAL_CODE, "msg": "refused" } })
}

#[test]
fn del_removes_the_link_before_it_releases_the_address() {
    with_fixture(|cni| {
        cni.attach("web");
        assert_eq!(cni.run("DEL", "web", &[done()]), Ok(()));
        assert_eq!(cni.requests, ["DEL detached"]);
    });
}

#[test]
fn del_is_queued_only_if_the_daemon_does_not_respond() {
    with_fixture(|cni| {
        assert_eq!(cni.run("DEL", "web", &[refusal()]), Err(REFUSAL_CODE));
        assert!(cni.queued_commands().is_empty());
        assert_eq!(cni.run("DEL", "web", &[]), Ok(()));
        assert_eq!(cni.queued_commands(), ["DEL"]);
    });
}

#[test]
fn a_failed_add_is_rolled_back_if_the_daemon_may_have_allocated_an_address() {
    with_fixture(|cni| {
        let outside_subnet = [wiring(MAC, "9.9.9.2"), done()];
        assert_eq!(
            cni.run("ADD", "web", &outside_subnet),
            Err(CNI_ERR_SETUP_FAILED)
        );
        assert_eq!(cni.requests, ["ADD detached", "DEL detached"]);

        let garbled = [Value::Null, refusal(), done()];
        assert_eq!(cni.run("ADD", "web", &garbled), Err(REFUSAL_CODE));
        assert_eq!(cni.requests.last().unwrap(), "DEL detached");
    });
}

#[test]
fn a_repeated_refused_or_conflicting_add_keeps_the_existing_link() {
    with_fixture(|cni| {
        cni.attach("web");
        let index = veth_index("web").unwrap();
        cni.attach("web");
        assert_eq!(cni.run("ADD", "web", &[refusal()]), Err(REFUSAL_CODE));
        let conflict = cni.run("ADD", "db", &[wiring(OTHER_MAC, "9.0.0.3"), done()]);
        assert_eq!(conflict, Err(CNI_ERR_INVALID_ENVIRONMENT));
        assert_eq!(veth_index("web"), Some(index));
    });
}

#[test]
fn add_replaces_the_link_of_an_earlier_container() {
    with_fixture(|cni| {
        cni.attach("web");
        for command in ["ADD", "CHECK"] {
            assert_eq!(
                cni.run(command, "web", &[wiring(OTHER_MAC, "9.0.0.3")]),
                Ok(())
            );
        }
    });
}

#[test]
fn gc_removes_only_the_links_whose_addresses_were_released() {
    with_fixture(|cni| {
        cni.attach("web");
        for (id, is_kept) in [("db", true), ("web", false)] {
            let released = [json!({ "containerId": id, "interfaceName": "eth0" })];
            let response = json!({ "kind": "done", "released": released });
            assert_eq!(cni.run("GC", "", &[response]), Ok(()));
            assert_eq!(veth_index("web").is_some(), is_kept);
        }
    });
}

#[test]
fn check_fails_on_another_mac_address_or_bridge() {
    with_fixture(|cni| {
        cni.attach("web");
        let mut check = |mac, address| cni.run("CHECK", "web", &[wiring(mac, address)]);
        assert_eq!(check(OTHER_MAC, "9.0.0.2"), Err(CNI_ERR_CHECK_FAILED));
        assert_eq!(check(MAC, "9.0.0.3"), Err(CNI_ERR_CHECK_FAILED));
        let port = derive_host_veth_name("web", "eth0");
        ip(&format!("link set {port} nomaster"));
        assert_eq!(check(MAC, "9.0.0.2"), Err(CNI_ERR_CHECK_FAILED));
    });
}

#[test]
fn a_container_ignores_the_router_advertisements_of_its_neighbours() {
    if fs::metadata("/proc/sys/net/ipv6").is_err() {
        println!("SKIPPED {}: needs ipv6", thread::current().name().unwrap());
        return;
    }
    with_fixture(|cni| {
        cni.attach("web");
        setns(&cni.container, CloneFlags::CLONE_NEWNET).unwrap();
        let setting = fs::read_to_string("/proc/sys/net/ipv6/conf/eth0/accept_ra");
        assert_eq!(setting.unwrap(), "0\n");
    });
}
