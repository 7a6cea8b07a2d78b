//! Tests map writes, dumps and per-entry errors.

use navstar_kernel::bpf::map::BpfMapHandle;

use super::fixture::{BpfTestFixture, load_l4lb_with_map_sizes, with_fixture};

/// The key size in bytes of the BPF map `slots`, which holds each VIP's backend selection table. A
/// key consists of a VIP and an index into its table.
const KEY: usize = 24;

fn slot(number: u32) -> Vec<u8> {
    [&[7; KEY - 4][..], &number.to_ne_bytes()].concat()
}

fn slots(numbers: std::ops::Range<u32>) -> Vec<u8> {
    numbers.flat_map(slot).collect()
}

fn values(numbers: std::ops::Range<u32>) -> Vec<u8> {
    numbers
        .flat_map(|number| [&number.to_ne_bytes()[..], &[0; 16]].concat())
        .collect()
}

fn open(fixture: &BpfTestFixture, name: &str) -> BpfMapHandle {
    if !fixture.pins.exists() {
        drop(load_l4lb_with_map_sizes(&fixture.pins, true, &[("slots", 150_000)]).unwrap());
    }
    BpfMapHandle::open_pinned(&fixture.pins.join(name)).unwrap()
}

const NO_ERRORS: Vec<i32> = Vec::new();

#[test]
fn a_dump_is_complete() {
    with_fixture("a_dump_is_complete", |fixture| {
        let mut map = open(fixture, "slots");
        assert_eq!(
            map.update(&slots(0..100_000), &values(0..100_000)).unwrap(),
            NO_ERRORS
        );
        let entries = map.dump().unwrap();
        let mut seen: Vec<(&[u8], &[u8])> = entries
            .keys
            .chunks(KEY)
            .zip(entries.values.chunks(20))
            .collect();
        assert_eq!(seen.len(), 100_000);
        seen.sort_unstable();
        let (keys, values) = (slots(0..100_000), values(0..100_000));
        let mut written: Vec<(&[u8], &[u8])> = keys.chunks(KEY).zip(values.chunks(20)).collect();
        written.sort_unstable();
        assert!(seen == written);
    });
}

#[test]
fn reports_an_errno_per_failed_entry_and_applies_the_rest() {
    with_fixture(
        "reports_an_errno_per_failed_entry_and_applies_the_rest",
        |fixture| {
            let mut map = open(fixture, "slots");
            assert_eq!(map.update(&slots(0..6), &values(0..6)).unwrap(), NO_ERRORS);
            let keys = [slot(1), slot(90), slot(3), slot(91), slot(5)].concat();
            let absent = libc::ENOENT;
            assert_eq!(map.delete(&keys).unwrap(), [0, absent, 0, absent, 0]);
            assert_eq!(map.dump().unwrap().keys.len(), 3 * KEY);
            assert_eq!(map.delete(&slot(90)).unwrap(), [absent]);

            // The entries beyond the map's capacity fail.
            let all = map.dump().unwrap().keys;
            assert_eq!(map.delete(&all).unwrap(), NO_ERRORS);
            let errnos = map.update(&slots(0..150_010), &values(0..150_010)).unwrap();
            let refused = errnos.iter().filter(|errno| **errno == libc::E2BIG).count();
            let done = errnos.iter().filter(|errno| **errno == 0).count();
            assert_eq!((done, refused), (150_000, 10));
        },
    );
}

#[test]
fn a_per_cpu_array_has_a_value_for_each_possible_cpu() {
    with_fixture(
        "a_per_cpu_array_has_a_value_for_each_possible_cpu",
        |fixture| {
            let mut stats = open(fixture, "stats");
            let cpus = std::fs::read_to_string("/sys/devices/system/cpu/possible").unwrap();
            let last: usize = cpus.trim().rsplit('-').next().unwrap().parse().unwrap();
            assert_eq!(stats.layout().value_size, 8 * (last + 1));
            assert_eq!(stats.dump().unwrap().values.len(), 4 * 8 * (last + 1));
        },
    );
}
