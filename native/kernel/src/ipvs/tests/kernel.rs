//! Tests the IPVS client against the kernel.

use std::collections::HashSet;
use std::process::Command;

use super::*;
use crate::fresh_namespace::in_test_namespace;
use crate::netlink::NetlinkError;

/// Runs a test in a new namespace, or skips it if the kernel has no IPVS.
fn with_ipvs(test: &str, body: impl FnOnce(&mut IpvsClient) + Send) {
    in_test_namespace(test, || match IpvsClient::open() {
        Ok(mut client) => {
            // IPVS rejects destinations with EINVAL until the `local` routing table exists. The
            // kernel creates that table with the first IPv4 address.
            let up = Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status();
            assert!(up.unwrap().success());
            body(&mut client);
        }
        Err(error @ NetlinkError::NotSupported { .. }) => {
            println!("SKIPPED {test}: needs ipvs ({error})");
        }
        Err(error) => panic!("{error:?}"),
    });
}

fn new(key: VirtualServiceKey, scheduler: &str) -> IpvsOperation {
    IpvsOperation::NewService {
        service: service(key, scheduler),
    }
}

fn add(key: VirtualServiceKey, destination: IpvsDestination) -> IpvsOperation {
    IpvsOperation::NewDestination { key, destination }
}

/// Applies operations and formats each result, e.g. `EEXIST service tcp 11.0.0.1:80 already
/// exists`.
fn apply_all(client: &mut IpvsClient, operations: &[IpvsOperation]) -> Vec<String> {
    let results = client.apply(operations).unwrap().into_iter();
    let texts = results.map(|result| match result {
        Ok(()) => "OK".to_owned(),
        Err(NetlinkError::Refused { errno, message }) => {
            format!("{} {}", errno.name(), message.unwrap())
        }
        Err(error) => panic!("{error:?}"),
    });
    texts.collect()
}

#[test]
fn explains_each_kernel_error() {
    with_ipvs("explains_each_kernel_error", |client| {
        let known = destination("10.0.0.1", 80);
        let prepared = [new(web(), "wlc"), add(web(), known)];
        assert_eq!(apply_all(client, &prepared), ["OK", "OK"]);
        let absent = key("11.0.0.9", 80);
        let unknown = destination("10.0.0.9", 80);
        let heavy = IpvsDestination {
            weight: 1 << 31,
            ..unknown
        };
        let set = IpvsOperation::SetDestination {
            key: web(),
            destination: unknown,
        };
        let table = [
            (
                new(web(), "rr"),
                "EEXIST service tcp 11.0.0.1:80 already exists",
            ),
            (
                IpvsOperation::DeleteService { key: absent },
                "ESRCH service tcp 11.0.0.9:80 does not exist",
            ),
            (
                add(absent, unknown),
                "ESRCH service tcp 11.0.0.9:80 does not exist",
            ),
            (
                add(web(), known),
                "EEXIST service tcp 11.0.0.1:80 already has destination 10.0.0.1:80",
            ),
            (
                set,
                "ENOENT service tcp 11.0.0.1:80 has no destination 10.0.0.9:80",
            ),
            (
                new(absent, "wlcc"),
                "ENOENT no scheduler \"wlcc\": is the module ip_vs_wlcc installed?",
            ),
            (add(web(), heavy), "ERANGE weight above"),
            (
                new(absent, "a-name-of-16-byt"),
                "EINVAL invalid argument: a service",
            ),
            (
                add(web(), destination("fd00::1", 80)),
                "EINVAL invalid argument: a destination",
            ),
        ];
        let operations: Vec<IpvsOperation> = table.iter().map(|(one, _)| one.clone()).collect();
        for ((_, expected), actual) in table.iter().zip(apply_all(client, &operations)) {
            assert!(actual.starts_with(expected), "{actual}");
        }
    });
}

#[test]
fn repeats_a_dump_if_services_change_between_datagrams() {
    with_ipvs(
        "repeats_a_dump_if_services_change_between_datagrams",
        |client| {
            let numbered = |number: u16| key("11.0.0.1", number);
            let all: Vec<IpvsOperation> = (1..=400)
                .map(|number| new(numbered(number), "rr"))
                .collect();
            assert!(apply_all(client, &all).iter().all(|result| result == "OK"));
            let mut other = IpvsClient::open().unwrap();
            let mut left = 3;
            let read = client.services(&mut |datagram| {
                if datagram == 2 && left > 0 {
                    left -= 1;
                    let key = numbered(left + 1);
                    apply_all(&mut other, &[IpvsOperation::DeleteService { key }]);
                }
            });
            assert_eq!(left, 0);
            let names: HashSet<VirtualServiceKey> =
                read.unwrap().iter().map(|one| one.key).collect();
            assert_eq!(names, (4..=400).map(numbered).collect());

            let mut next = 1000;
            let endless = client.services(&mut |_| {
                next += 1;
                apply_all(&mut other, &[new(numbered(next), "rr")]);
            });
            assert_eq!(endless, Err(NetlinkError::Interrupted { attempts: 16 }));
        },
    );
}

#[test]
fn reports_a_kernel_without_ipvs() {
    in_test_namespace("reports_a_kernel_without_ipvs", || {
        match IpvsClient::open() {
            Ok(_) => {
                println!("SKIPPED reports_a_kernel_without_ipvs: needs a kernel without ipvs");
            }
            Err(error) => assert!(
                matches!(error, NetlinkError::NotSupported { .. }),
                "{error}"
            ),
        }
    });
}
