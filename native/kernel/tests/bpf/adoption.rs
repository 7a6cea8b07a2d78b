//! Tests that pinned BPF maps and links are reused if they are unchanged, and otherwise replaced or
//! rejected.

use std::path::Path;

use navstar_kernel::bpf::BpfError;
use navstar_kernel::bpf::link::read_pinned_bpf_link;
use navstar_kernel::bpf::map::BpfMapHandle;
use navstar_kernel::bpf::object::{BpfObjectLoadOptions, LoadedBpfObject};

use super::fixture::{
    BPF_PROGRAM_NAMES, attach_all, link_pin_path, load_l4lb_with_map_sizes, with_fixture,
};

fn program_ids(pins: &Path) -> Vec<u32> {
    BPF_PROGRAM_NAMES
        .iter()
        .map(|program| {
            read_pinned_bpf_link(&link_pin_path(pins, program))
                .unwrap()
                .unwrap()
                .program_id
        })
        .collect()
}

#[test]
fn programs_with_other_constants_or_maps_are_replaced() {
    with_fixture(
        "programs_with_other_constants_or_maps_are_replaced",
        |fixture| {
            let mut object = fixture.load(true);
            assert_eq!(attach_all(&mut object, &fixture.cgroup, &fixture.pins), 0);
            let first = program_ids(&fixture.pins);

            let mut other = fixture.load(false);
            // Simulate a crash after a BPF link was pinned under its temporary name but before it
            // was renamed. The next attach must remove that leftover pin.
            let leftover = fixture.pins.join("link_connect4-new");
            let outcome = other.attach_cgroup("connect4", &fixture.cgroup, &leftover);
            assert_eq!(outcome, Ok(false));
            // Five of the nine BPF links are reused. The four connect and sendmsg programs are
            // replaced, because they read the load-time constant that was changed above.
            assert_eq!(attach_all(&mut other, &fixture.cgroup, &fixture.pins), 5);
            let second = program_ids(&fixture.pins);
            assert!(!leftover.exists());
            assert_eq!(first[4..], second[4..]);
            assert!(first[..4].iter().zip(&second[..4]).all(|(a, b)| a != b));

            // Force a map to be recreated. The attached programs still use the old map, so they
            // must be replaced.
            std::fs::remove_file(fixture.pins.join("origins")).unwrap();
            let mut third = fixture.load(false);
            assert_eq!(attach_all(&mut third, &fixture.cgroup, &fixture.pins), 0);
        },
    );
}

#[test]
fn a_pinned_map_of_another_size_is_an_error() {
    with_fixture("a_pinned_map_of_another_size_is_an_error", |fixture| {
        drop(load_l4lb_with_map_sizes(&fixture.pins, true, &[("vips", 16)]).unwrap());
        let error = load_l4lb_with_map_sizes(&fixture.pins, true, &[]).unwrap_err();
        assert_eq!(
            error,
            BpfError::PinMismatch {
                path: fixture.pins.join("vips"),
                field: "max_entries",
                pinned: 16,
                wanted: 65_536
            }
        );
        let vips = BpfMapHandle::open_pinned(&fixture.pins.join("vips")).unwrap();
        assert_eq!(vips.layout().max_entries, 16);
    });
}

#[test]
fn invalid_input_yields_specific_error_codes() {
    with_fixture("invalid_input_yields_specific_error_codes", |fixture| {
        let none = std::collections::HashMap::new();
        let unknown = std::collections::HashMap::from([("no_such_name".to_owned(), 1)]);
        let options = BpfObjectLoadOptions {
            name: "l4lb",
            bytes: navstar_bpf::find_compiled_bpf_object("l4lb").unwrap(),
            pin_directory: &fixture.pins,
            constants: &none,
            max_entries: &std::collections::HashMap::new(),
            skipped_programs: &[],
        };
        let code =
            |options: BpfObjectLoadOptions<'_>| LoadedBpfObject::load(&options).unwrap_err().code();
        assert_eq!(
            code(BpfObjectLoadOptions {
                constants: &unknown,
                ..options
            }),
            "BPF_UNKNOWN"
        );
        assert_eq!(
            code(BpfObjectLoadOptions {
                bytes: &[0; 64],
                ..options
            }),
            "BPF_OBJECT"
        );
        let elsewhere = Path::new("/tmp");
        let outside = BpfObjectLoadOptions {
            pin_directory: elsewhere,
            ..options
        };
        assert_eq!(code(outside), "BPF_NOT_BPF_FILE_SYSTEM");

        let mut object = LoadedBpfObject::load(&options).unwrap();
        let pin = fixture.pins.join("link");
        let mut attach = |program, cgroup: &Path| {
            object
                .attach_cgroup(program, cgroup, &pin)
                .unwrap_err()
                .code()
        };
        assert_eq!(attach("connect5", &fixture.cgroup), "BPF_UNKNOWN");
        assert_eq!(
            attach("connect4", Path::new("/no/such/group")),
            "BPF_ATTACH"
        );
        assert_eq!(attach("connect4", elsewhere), "BPF_ATTACH");
        assert_eq!(read_pinned_bpf_link(&pin), Ok(None));
        let not_a_link = read_pinned_bpf_link(&fixture.pins.join("vips")).unwrap_err();
        assert_eq!(not_a_link.code(), "BPF_PIN_KIND");
    });
}

#[test]
fn a_link_detaches_when_its_cgroup_is_removed() {
    with_fixture("a_link_detaches_when_its_cgroup_is_removed", |fixture| {
        let child = fixture.cgroup.join("child");
        std::fs::create_dir(&child).unwrap();
        let mut object = fixture.load(true);
        let pin = fixture.pins.join("link_child");
        object.attach_cgroup("connect4", &child, &pin).unwrap();
        let state = read_pinned_bpf_link(&pin).unwrap().unwrap();
        assert!(state.is_attached);
        std::fs::remove_dir(&child).unwrap();
        // The kernel detaches a program asynchronously, after the last reference to its link is
        // gone.
        let is_detached = (0..5_000).any(|_| {
            std::thread::park_timeout(std::time::Duration::from_millis(1));
            !read_pinned_bpf_link(&pin).unwrap().unwrap().is_attached
        });
        assert!(is_detached);
    });
}
