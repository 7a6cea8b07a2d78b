//! Maps: what is written is there, what fails is told, what others write is noticed.

use navstar_kernel::bpf::audit::{AUDITS_PER_FULL_ONE, Audit};
use navstar_kernel::bpf::map::Map;

use super::ground::{Ground, load_with, on_ground};

/// Bytes of a VIP and a slot's number.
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

fn open(ground: &Ground, name: &str) -> Map {
    if !ground.pins.exists() {
        drop(load_with(&ground.pins, true, &[("slots", 150_000)]).unwrap());
    }
    Map::open_pinned(&ground.pins.join(name)).unwrap()
}

fn audit(map: &mut Map) -> bool {
    let mut audit = Audit::start(map).expect("was dumped");
    loop {
        if let Some(is_same) = audit.step(map).unwrap() {
            return is_same;
        }
    }
}

const FINE: Vec<i32> = Vec::new();

#[test]
fn a_dump_is_complete() {
    on_ground("a_dump_is_complete", |ground| {
        let mut map = open(ground, "slots");
        assert_eq!(
            map.update(&slots(0..100_000), &values(0..100_000)).unwrap(),
            FINE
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
fn each_failed_entry_has_its_errno_and_the_others_are_done() {
    on_ground(
        "each_failed_entry_has_its_errno_and_the_others_are_done",
        |ground| {
            let mut map = open(ground, "slots");
            assert_eq!(map.update(&slots(0..6), &values(0..6)).unwrap(), FINE);
            let keys = [slot(1), slot(90), slot(3), slot(91), slot(5)].concat();
            let absent = libc::ENOENT;
            assert_eq!(map.delete(&keys).unwrap(), [0, absent, 0, absent, 0]);
            assert_eq!(map.dump().unwrap().keys.len(), 3 * KEY);
            assert_eq!(map.delete(&slot(90)).unwrap(), [absent]);

            // More than fit: the last ones are refused.
            let all = map.dump().unwrap().keys;
            assert_eq!(map.delete(&all).unwrap(), FINE);
            let errnos = map.update(&slots(0..150_010), &values(0..150_010)).unwrap();
            let refused = errnos.iter().filter(|errno| **errno == libc::E2BIG).count();
            let done = errnos.iter().filter(|errno| **errno == 0).count();
            assert_eq!((done, refused), (150_000, 10));
        },
    );
}

#[test]
fn audits_of_few_entries_find_an_added_one_in_time_and_all_else_at_once() {
    let name = "audits_of_few_entries_find_an_added_one_in_time_and_all_else_at_once";
    on_ground(name, |ground| {
        let mut map = open(ground, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..100), &values(0..100)).unwrap();
        map.delete(&slot(99)).unwrap();
        for _ in 0..2 * AUDITS_PER_FULL_ONE {
            assert!(audit(&mut map));
        }
        for _ in 0..AUDITS_PER_FULL_ONE {
            foreign.update(&slot(5), &values(0..1)).unwrap();
            assert!(!audit(&mut map), "a changed value");
            foreign.update(&slot(5), &values(5..6)).unwrap();
            assert!(audit(&mut map), "put right");
            foreign.delete(&slot(6)).unwrap();
            assert!(!audit(&mut map), "a deleted entry");
            foreign.update(&slot(6), &values(6..7)).unwrap();
        }
        foreign.update(&slot(500), &values(0..1)).unwrap();
        let found = (0..AUDITS_PER_FULL_ONE).filter(|_| !audit(&mut map));
        assert_eq!(found.count(), 1, "an added entry");
    });
}

#[test]
fn where_a_map_tells_its_size_an_entry_that_is_added_at_rest_is_found_at_once() {
    let name = "where_a_map_tells_its_size_an_entry_that_is_added_at_rest_is_found_at_once";
    on_ground(name, |ground| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let version: Vec<u32> = release
            .split(['.', '-'])
            .map_while(|part| part.parse().ok())
            .collect();
        let within = if version.as_slice() >= [6, 4].as_slice() {
            1
        } else {
            AUDITS_PER_FULL_ONE
        };
        let mut map = open(ground, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..100), &values(0..100)).unwrap();
        for quiet in [AUDITS_PER_FULL_ONE, AUDITS_PER_FULL_ONE + 3] {
            assert!((0..quiet).all(|_| audit(&mut map)));
            foreign.update(&slot(500), &values(0..1)).unwrap();
            assert!((0..within).any(|_| !audit(&mut map)), "an added entry");
            foreign.delete(&slot(500)).unwrap();
        }
        assert!((0..AUDITS_PER_FULL_ONE).all(|_| audit(&mut map)));
        foreign.update(&slot(500), &values(0..1)).unwrap();
        foreign.delete(&slot(6)).unwrap();
        assert!(!audit(&mut map), "one entry in place of another");
    });
}

#[test]
fn audits_of_many_entries_find_at_once_that_all_are_gone_and_one_in_time() {
    let name = "audits_of_many_entries_find_at_once_that_all_are_gone_and_one_in_time";
    on_ground(name, |ground| {
        let mut map = open(ground, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..40_000), &values(0..40_000)).unwrap();
        for _ in 0..AUDITS_PER_FULL_ONE {
            assert!(audit(&mut map));
        }
        foreign.delete(&slot(39_999)).unwrap();
        let found = (0..AUDITS_PER_FULL_ONE).filter(|_| !audit(&mut map));
        assert_eq!(found.count(), 1, "a deleted entry");
        foreign.delete(&slots(0..40_000)).unwrap();
        assert!(!audit(&mut map), "all deleted");
    });
}

#[test]
fn an_audit_is_not_confused_by_our_writes_between_its_slices() {
    on_ground(
        "an_audit_is_not_confused_by_our_writes_between_its_slices",
        |ground| {
            let mut map = open(ground, "slots");
            map.update(&slots(0..20_000), &values(0..20_000)).unwrap();
            map.dump().unwrap();
            let mut added = 20_000..;
            let mut audit_while_writing = |map: &mut Map| {
                let mut audit = Audit::start(map).unwrap();
                added.find_map(|new| {
                    let (changed, gone) = (new - 5_000, new - 10_000);
                    for slot in [new, changed] {
                        map.update(&slots(slot..slot + 1), &values(0..1)).unwrap();
                    }
                    map.delete(&slots(gone..gone + 1)).unwrap();
                    audit.step(map).unwrap()
                })
            };
            assert_eq!(audit_while_writing(&mut map), Some(true));
            open(ground, "slots").delete(&slots(7..8)).unwrap();
            assert_eq!(audit_while_writing(&mut map), Some(false));
        },
    );
}

#[test]
fn a_per_cpu_array_has_a_value_for_each_possible_cpu() {
    on_ground(
        "a_per_cpu_array_has_a_value_for_each_possible_cpu",
        |ground| {
            let mut stats = open(ground, "stats");
            let cpus = std::fs::read_to_string("/sys/devices/system/cpu/possible").unwrap();
            let last: usize = cpus.trim().rsplit('-').next().unwrap().parse().unwrap();
            assert_eq!(stats.shape().value_size, 8 * (last + 1));
            assert_eq!(stats.dump().unwrap().values.len(), 5 * 8 * (last + 1));
        },
    );
}
