//! The fixture of the BPF tests: a temporary cgroup, BPF file system and network namespace. It also
//! checks that a test leaks none of them and no descriptors.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use navstar_kernel::bpf::object::{BpfObjectLoadOptions, LoadedBpfObject};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::geteuid;

/// Serializes the tests, because the whole process moves between cgroups.
static TEST_LOCK: Mutex<()> = Mutex::new(());

/// A fixture's cgroup and mount point are named with this prefix and the PID of the test process.
const NAME_PREFIX: &str = "nsv-bpf-";
const MOUNT_PARENT: &str = "/tmp";

pub const BPF_PROGRAM_NAMES: [&str; 9] = [
    "connect4",
    "connect6",
    "sendmsg4",
    "sendmsg6",
    "recvmsg4",
    "recvmsg6",
    "getpeername4",
    "getpeername6",
    "sock_ops",
];

pub struct BpfTestFixture {
    pub cgroup: PathBuf,
    pub pins: PathBuf,
    original_cgroup: PathBuf,
    mount: PathBuf,
}

/// Runs `body` on a thread of its own in a fresh network namespace whose loopback is up.
pub fn with_fixture(test: &str, body: impl FnOnce(&BpfTestFixture) + Send) {
    let _lock = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(cgroups) = cgroup_mount().filter(|_| geteuid().is_root()) else {
        println!("SKIPPED {test}: needs root and cgroup2");
        return;
    };
    remove_orphans(&cgroups);
    remove_orphans(Path::new(MOUNT_PARENT));
    let before = list_open_descriptors();
    let fixture = BpfTestFixture::new(&cgroups);
    let outcome = run_in_new_network_namespace(|| body(&fixture));
    let left = [fixture.cgroup.clone(), fixture.mount.clone()];
    drop(fixture);
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
    assert_eq!(
        list_open_descriptors(),
        before,
        "{test} left descriptors open"
    );
    for path in left {
        assert!(!path.exists(), "{test} left {} behind", path.display());
    }
}

/// Runs `body` on a new thread in a new network namespace.
pub fn run_in_new_network_namespace<T: Send>(
    body: impl FnOnce() -> T + Send,
) -> std::thread::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("unshare");
            run_command("ip", &["link", "set", "lo", "up"]);
            body()
        });
        thread.join()
    })
}

pub fn run_command(program: &str, arguments: &[&str]) {
    let status = Command::new(program)
        .args(arguments)
        .status()
        .expect(program);
    assert!(status.success(), "{program} {arguments:?}");
}

impl BpfTestFixture {
    fn new(cgroups: &Path) -> Self {
        let name = format!("{NAME_PREFIX}{}", std::process::id());
        let mount = Path::new(MOUNT_PARENT).join(&name);
        let cgroup = cgroups.join(&name);
        fs::create_dir(&mount).expect("mount point");
        run_command("mount", &["-t", "bpf", "bpf", mount.to_str().unwrap()]);
        fs::create_dir(&cgroup).expect("control group");
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let own = own
            .lines()
            .find_map(|line| line.strip_prefix("0::/"))
            .unwrap();
        Self {
            cgroup,
            pins: mount.join("pins"),
            original_cgroup: cgroups.join(own),
            mount,
        }
    }

    /// Calls `open` while this process is in the test's cgroup. A socket belongs to the cgroup in
    /// which it was created, so the test's BPF programs apply to the sockets that `open` creates.
    pub fn in_cgroup<T>(&self, open: impl FnOnce() -> T) -> T {
        join(&self.cgroup);
        let opened = open();
        join(&self.original_cgroup);
        opened
    }

    pub fn load(&self, has_set_retval: bool) -> LoadedBpfObject {
        load_l4lb_with_map_sizes(&self.pins, has_set_retval, &[]).expect("load")
    }

    pub fn attach(&self, object: &mut LoadedBpfObject) {
        attach_all(object, &self.cgroup, &self.pins);
    }
}

/// Loads the `l4lb` object, overriding the given map sizes.
pub fn load_l4lb_with_map_sizes(
    pins: &Path,
    has_set_retval: bool,
    sizes: &[(&str, u32)],
) -> Result<LoadedBpfObject, navstar_kernel::bpf::BpfError> {
    let constants = HashMap::from([("has_set_retval".to_owned(), u64::from(has_set_retval))]);
    let max_entries = sizes
        .iter()
        .map(|(name, size)| ((*name).to_owned(), *size))
        .collect();
    LoadedBpfObject::load(&BpfObjectLoadOptions {
        name: "l4lb",
        bytes: navstar_bpf::find_compiled_bpf_object("l4lb").unwrap(),
        pin_directory: pins,
        constants: &constants,
        max_entries: &max_entries,
        skipped_programs: &[],
    })
}

pub fn link_pin_path(pins: &Path, program: &str) -> PathBuf {
    pins.join(format!("link_{program}"))
}

/// Attaches every BPF program to the cgroup. Returns the number of programs that were already
/// attached, and whose pinned BPF link was therefore reused.
pub fn attach_all(object: &mut LoadedBpfObject, cgroup: &Path, pins: &Path) -> usize {
    let attached = BPF_PROGRAM_NAMES.map(|program| {
        object
            .attach_cgroup(program, cgroup, &link_pin_path(pins, program))
            .expect(program)
    });
    attached.iter().filter(|is_adopted| **is_adopted).count()
}

/// Where the cgroup2 file system is mounted, e.g. `/sys/fs/cgroup`.
fn cgroup_mount() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let line = mounts.lines().find(|line| line.contains(" - cgroup2 "))?;
    line.split(' ').nth(4).map(PathBuf::from)
}

fn join(cgroup: &Path) {
    fs::write(cgroup.join("cgroup.procs"), std::process::id().to_string()).expect("join");
}

impl Drop for BpfTestFixture {
    fn drop(&mut self) {
        join(&self.original_cgroup);
        run_command("umount", &[self.mount.to_str().unwrap()]);
        drop(fs::remove_dir(&self.mount));
        drop(fs::remove_dir(&self.cgroup));
    }
}

/// Removes the cgroups or mount points that killed test runs left in `parent`. Other tests use the
/// same parent concurrently, so an entry is removed only if its name identifies an exited owner.
fn remove_orphans(parent: &Path) {
    for entry in fs::read_dir(parent).unwrap().filter_map(Result::ok) {
        let Some(pid) = owner_pid(&entry.file_name()) else {
            continue;
        };
        if Path::new(&format!("/proc/{pid}")).exists() {
            continue;
        }
        let is_mounted = entry.metadata().unwrap().dev() != fs::metadata(parent).unwrap().dev();
        if is_mounted {
            run_command("umount", &[entry.path().to_str().unwrap()]);
        }
        drop(fs::remove_dir(entry.path()));
    }
}

/// Returns `None` for a name that does not belong to a fixture.
fn owner_pid(name: &OsStr) -> Option<u32> {
    name.to_str()?.strip_prefix(NAME_PREFIX)?.parse().ok()
}

pub fn list_open_descriptors() -> Vec<String> {
    let entries = fs::read_dir("/proc/self/fd").unwrap();
    let mut targets: Vec<String> = entries
        .filter_map(Result::ok)
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .map(|target| target.display().to_string())
        .collect();
    targets.sort();
    targets
}

#[test]
fn removes_only_the_fixtures_of_exited_processes() {
    with_fixture("removes_only_the_fixtures_of_exited_processes", |fixture| {
        let parent = &fixture.pins;
        // No process has this PID: the kernel's PID_MAX_LIMIT is 2^22.
        let exited = u32::MAX;
        let orphan = parent.join(format!("{NAME_PREFIX}{exited}"));
        let kept = [
            format!("{NAME_PREFIX}{}", std::process::id()),
            format!("{NAME_PREFIX}x2Ab9c"),
            // The unit tests use this prefix, and their random suffix can consist of digits.
            format!("nsv-test-{exited}"),
        ];
        fs::create_dir_all(&orphan).unwrap();
        for name in &kept {
            fs::create_dir(parent.join(name)).unwrap();
        }

        remove_orphans(parent);

        assert!(!orphan.exists(), "the orphan was kept");
        for name in &kept {
            assert!(parent.join(name).exists(), "{name} was removed");
        }
    });
}
