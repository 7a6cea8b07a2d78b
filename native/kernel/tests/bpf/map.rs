//! Tests map writes, per-entry errors, and the detection of external changes by audits.

use navstar_kernel::bpf::audit::{BpfMapDriftCheck, CHECKS_PER_SCAN};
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

fn audit(map: &mut BpfMapHandle) -> bool {
    let mut audit = BpfMapDriftCheck::start(map).expect("was dumped");
    loop {
        if let Some(is_same) = audit.step(map).unwrap() {
            return is_same;
        }
    }
}

fn reports_memory_per_entry() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release
        .split(['.', '-'])
        .map_while(|part| part.parse().ok())
        .collect();
    version.as_slice() >= [6, 4].as_slice()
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
fn sparse_map_audits_detect_changes_immediately_and_additions_eventually() {
    let name = "sparse_map_audits_detect_changes_immediately_and_additions_eventually";
    with_fixture(name, |fixture| {
        let mut map = open(fixture, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..100), &values(0..100)).unwrap();
        map.delete(&slot(99)).unwrap();
        for _ in 0..2 * CHECKS_PER_SCAN {
            assert!(audit(&mut map));
        }
        for _ in 0..CHECKS_PER_SCAN {
            foreign.update(&slot(5), &values(0..1)).unwrap();
            assert!(!audit(&mut map), "a changed value");
            foreign.update(&slot(5), &values(5..6)).unwrap();
            assert!(audit(&mut map), "the value is restored");
            foreign.delete(&slot(6)).unwrap();
            assert!(!audit(&mut map), "a deleted entry");
            foreign.update(&slot(6), &values(6..7)).unwrap();
        }
        foreign.update(&slot(500), &values(0..1)).unwrap();
        let found = (0..CHECKS_PER_SCAN).filter(|_| !audit(&mut map));
        assert_eq!(found.count(), 1, "an added entry");
    });
}

#[test]
fn memory_usage_reveals_an_entry_added_to_an_idle_map() {
    let name = "memory_usage_reveals_an_entry_added_to_an_idle_map";
    with_fixture(name, |fixture| {
        let within = if reports_memory_per_entry() {
            1
        } else {
            CHECKS_PER_SCAN
        };
        let mut map = open(fixture, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..100), &values(0..100)).unwrap();
        for quiet in [CHECKS_PER_SCAN, CHECKS_PER_SCAN + 3] {
            assert!((0..quiet).all(|_| audit(&mut map)));
            foreign.update(&slot(500), &values(0..1)).unwrap();
            assert!((0..within).any(|_| !audit(&mut map)), "an added entry");
            foreign.delete(&slot(500)).unwrap();
        }
        assert!((0..CHECKS_PER_SCAN).all(|_| audit(&mut map)));
        foreign.update(&slot(500), &values(0..1)).unwrap();
        foreign.delete(&slot(6)).unwrap();
        assert!(!audit(&mut map), "one entry in place of another");
    });
}

#[test]
fn large_map_audits_detect_a_flush_immediately_and_one_deletion_eventually() {
    let name = "large_map_audits_detect_a_flush_immediately_and_one_deletion_eventually";
    with_fixture(name, |fixture| {
        let mut map = open(fixture, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        map.update(&slots(0..40_000), &values(0..40_000)).unwrap();
        for _ in 0..CHECKS_PER_SCAN {
            assert!(audit(&mut map));
        }
        foreign.delete(&slot(39_999)).unwrap();
        let found = (0..CHECKS_PER_SCAN).filter(|_| !audit(&mut map));
        assert_eq!(found.count(), 1, "a deleted entry");
        foreign.delete(&slots(0..40_000)).unwrap();
        assert!(!audit(&mut map), "all deleted");
    });
}

#[test]
fn an_unchanged_map_is_rarely_read_and_every_kind_of_write_is_detected() {
    let name = "an_unchanged_map_is_rarely_read_and_every_kind_of_write_is_detected";
    with_fixture(name, |fixture| {
        let mut map = open(fixture, "slots");
        let mut foreign = map.try_clone().unwrap();
        map.dump().unwrap();
        let count_full_scans = |map: &mut BpfMapHandle| {
            let is_full = |_: &u32| {
                let mut check = BpfMapDriftCheck::start(map).unwrap();
                let is_same = std::iter::repeat_with(|| check.step(map).unwrap())
                    .flatten()
                    .next();
                assert_eq!(is_same, Some(true));
                check.is_full()
            };
            (0..20).filter(is_full).count()
        };
        for added in [0..19_000, 19_000..19_500] {
            map.update(&slots(added.clone()), &values(added)).unwrap();
            count_full_scans(&mut map);
        }
        map.update(&slots(19_500..20_000), &values(19_500..20_000))
            .unwrap();
        let full_scans = count_full_scans(&mut map);
        assert!(
            full_scans <= 1 || !reports_memory_per_entry(),
            "{full_scans} full scans"
        );

        let (key, value) = (slot(19_999), values(19_999..20_000));
        foreign.delete(&key).unwrap();
        assert!(!audit(&mut map), "a deleted entry");
        foreign.update(&key, &value).unwrap();
        count_full_scans(&mut map);
        open(fixture, "slots").update(&key, &values(0..1)).unwrap();
        assert!(!audit(&mut map), "a value written through the pin");
        foreign.update(&key, &value).unwrap();
        count_full_scans(&mut map);
        foreign.update(&key, &values(0..1)).unwrap();
        assert!(
            (0..100).any(|_| !audit(&mut map)),
            "a value written through another handle"
        );
    });
}

#[test]
fn an_audit_is_not_confused_by_our_writes_between_its_slices() {
    with_fixture(
        "an_audit_is_not_confused_by_our_writes_between_its_slices",
        |fixture| {
            let mut map = open(fixture, "slots");
            map.update(&slots(0..20_000), &values(0..20_000)).unwrap();
            map.dump().unwrap();
            let mut added = 20_000..;
            let mut audit_while_writing = |map: &mut BpfMapHandle| {
                let mut audit = BpfMapDriftCheck::start(map).unwrap();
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
            open(fixture, "slots").delete(&slots(7..8)).unwrap();
            assert_eq!(audit_while_writing(&mut map), Some(false));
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
