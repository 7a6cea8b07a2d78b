//! Tests transactions against the kernel in a new namespace, cross-checked with the `nft` command.

use super::*;
use crate::fresh_namespace::in_test_namespace;
use crate::netlink::{NetlinkProtocol, NetlinkSocket};
use crate::nftables::{commit_batch, encode_batch, read_table};

/// Commits the operations and returns `OK` or the errno's name for each.
fn commit_all(socket: &mut NetlinkSocket, operations: &[NftOperation]) -> Vec<&'static str> {
    let results = commit_batch(socket, &encode_batch(operations).unwrap()).unwrap();
    let names = results
        .iter()
        .map(|result| result.as_ref().map_or_else(|e| e.errno().name(), |()| "OK"));
    names.collect()
}

/// Runs a command in the calling thread's namespace. Panics with its stderr if it fails.
fn run(command: &str) -> String {
    let mut words = command.split_whitespace();
    let output = std::process::Command::new(words.next().unwrap())
        .args(words)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn create_map() {
    run("nft add table inet nsv-test ; add map inet nsv-test m { type mark : mark ; }");
}

#[test]
fn foreign_tables_are_neither_read_nor_touched() {
    in_test_namespace("foreign_tables_are_neither_read_nor_touched", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Netfilter).unwrap();
        run("nft add table inet nsv-foreign");
        run("nft add chain inet nsv-foreign services { type filter hook input priority 0 ; }");
        run("nft add rule inet nsv-foreign services limit rate 1/second counter accept");
        run("nft add map inet nsv-foreign verdicts { type mark : verdict ; }");
        run("nft add table ip nsv-test");
        let before = run("nft list ruleset");
        assert_eq!(
            read_table(&mut socket, "nsv-test"),
            Ok(None),
            "the inet table does not exist"
        );
        create_map();
        let ours = read_table(&mut socket, "nsv-test").unwrap().unwrap();
        assert_eq!((ours.chains.len(), ours.sets.len()), (0, 1));
        let foreign = read_table(&mut socket, "nsv-foreign").unwrap().unwrap();
        assert_eq!(foreign.rules.len(), 1);
        assert_eq!(foreign.sets[0].spec.value_length, None);
        let delete = [operation(TableChange::DeleteTable)];
        assert_eq!(commit_all(&mut socket, &delete), ["OK"]);
        assert_eq!(run("nft list ruleset"), before);
    });
}

#[test]
fn many_elements_are_one_operation() {
    in_test_namespace("many_elements_are_one_operation", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Netfilter).unwrap();
        let map = number_map();
        let keys: Vec<u8> = (0u32..20_000).flat_map(u32::to_ne_bytes).collect();
        create_map();
        let operations = [
            add("m", &map, &[9, 9, 9, 9], &[0; 4]),
            add("m", &map, &keys, &keys),
            remove("m", &map, &keys),
        ];
        assert_eq!(commit_all(&mut socket, &operations), ["OK"; 3]);
        // Adding an element again succeeds. Deleting the keys
        // again fails with `ENOENT`, because they are already gone.
        let again = [operations[0].clone(), operations[2].clone()];
        assert_eq!(commit_all(&mut socket, &again), ["OK", "ENOENT"]);
        assert_eq!(commit_all(&mut socket, &[add("m", &map, &[], &[])]), ["OK"]);
    });
}
