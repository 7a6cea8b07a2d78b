//! Tests transactions against the kernel in a new namespace, cross-checked with the `nft` command.

use super::*;
use crate::fresh_namespace::in_test_namespace;
use crate::netlink::{NetlinkProtocol, NetlinkSocket};
use crate::nftables::{Expression, commit_batch, encode_batch, read_table};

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

#[test]
fn the_nft_command_prints_elements_readably() {
    in_test_namespace("the_nft_command_prints_elements_readably", || {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Netfilter).unwrap();
        // A concatenated key type has six bits per field type: IPv4 address (7), protocol (12),
        // port (13).
        let spec = NftSetDefinition {
            key_length: 12,
            key_type: 0x730d,
            ..number_map()
        };
        let key = [11, 0, 0, 1, 6, 0, 0, 0, 0, 80, 0, 0];
        let operations = [
            operation(TableChange::AddTable { is_owned: false }),
            add_set("vips4", &spec),
            add("vips4", &spec, &key, &2_u32.to_ne_bytes()),
        ];
        assert_eq!(commit_all(&mut socket, &operations), ["OK"; 3]);
        let printed = run("nft list table inet nsv-test");
        for expected in [
            "type ipv4_addr . inet_proto . inet_service : mark",
            "11.0.0.1 . tcp . 80 : 0x00000002",
        ] {
            assert!(printed.contains(expected), "{expected}\n{printed}");
        }
    });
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
        let make = [
            operation(TableChange::AddTable { is_owned: false }),
            add_set("numbers", &number_map()),
        ];
        assert_eq!(commit_all(&mut socket, &make), ["OK"; 2]);
        let ours = read_table(&mut socket, "nsv-test").unwrap().unwrap();
        assert_eq!((ours.chains.len(), ours.sets.len()), (0, 1));
        let foreign = read_table(&mut socket, "nsv-foreign").unwrap().unwrap();
        let name = "limit".to_owned();
        assert_eq!(
            foreign.rules[0].expressions[0],
            Expression::Unknown { name }
        );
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
        let operations = [
            operation(TableChange::AddTable { is_owned: false }),
            add_set("m", &map),
            add("m", &map, &[9, 9, 9, 9], &[0; 4]),
            add("m", &map, &keys, &keys),
            remove("m", &map, &keys),
        ];
        assert_eq!(commit_all(&mut socket, &operations), ["OK"; 5]);
        // Repeat the creation and the deletion. Creating the set again succeeds. Deleting the keys
        // again fails with `ENOENT`, because they are already gone.
        let again = [operations[2].clone(), operations[4].clone()];
        assert_eq!(commit_all(&mut socket, &again), ["OK", "ENOENT"]);
        assert_eq!(commit_all(&mut socket, &[add("m", &map, &[], &[])]), ["OK"]);
    });
}
