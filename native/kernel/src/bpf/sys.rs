//! Safe wrappers around the `bpf(2)` commands that the loader library does not offer: batch
//! operations, link and program info, and feature probes.
//!
//! **Source:** `include/uapi/linux/bpf.h`, `union bpf_attr`
#![allow(unsafe_code, reason = "wraps bpf(2); every block has a SAFETY comment")]

use std::ffi::CString;
use std::mem::{MaybeUninit, size_of};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use aya::util::KernelVersion;
use nix::sys::resource::{RLIM_INFINITY, Resource, setrlimit};

use crate::errno::Errno;

mod map_fd;

pub use map_fd::MapShape;
pub(super) use map_fd::{Cursor, MapFd};

/// The commands of the `bpf(2)` system call (`enum bpf_cmd`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i64)]
pub(super) enum Command {
    MapLookupElement = 1,
    MapUpdateElement = 2,
    MapDeleteElement = 3,
    MapGetNextKey = 4,
    ProgramLoad = 5,
    ObjectPin = 6,
    ObjectGet = 7,
    ProgramGetByIdentifier = 13,
    MapGetByIdentifier = 14,
    ObjectGetInfo = 15,
    MapLookupBatch = 24,
    MapUpdateBatch = 26,
    MapDeleteBatch = 27,
    LinkCreate = 28,
    LinkUpdate = 29,
}

/// Plain old data that the kernel may write any bytes to.
///
/// # Safety
/// Every bit pattern is a valid value.
pub(super) unsafe trait Plain: Sized {
    /// Returns a value with all bytes zero.
    fn zeroed() -> Self {
        // SAFETY: `Plain` guarantees that every bit pattern, including all zeroes, is valid.
        unsafe { MaybeUninit::zeroed().assume_init() }
    }
}

macro_rules! plain {
    ($name:ident, $size:literal, { $($field:ident: $type:ty),* $(,)? }) => {
        #[derive(Debug, Clone, Copy)]
        #[repr(C)]
        pub(super) struct $name { $(pub(super) $field: $type),* }
        const _: () = assert!(size_of::<$name>() == $size);
        // SAFETY: the struct has only integer and integer array fields, and its size shows
        // that it has no padding.
        unsafe impl Plain for $name {}
    };
}

plain!(ElementRequest, 32, { map_fd: u32, pad: u32, key: u64, value: u64, flags: u64 });
plain!(BatchRequest, 56, {
    in_batch: u64, out_batch: u64, keys: u64, values: u64, count: u32, map_fd: u32,
    element_flags: u64, flags: u64,
});
plain!(PathRequest, 16, { path: u64, fd: u32, flags: u32 });
plain!(InfoRequest, 16, { fd: u32, length: u32, info: u64 });
plain!(IdentifierRequest, 12, { identifier: u32, next: u32, open_flags: u32 });
plain!(ProgramRequest, 72, {
    program_type: u32, instruction_count: u32, instructions: u64, license: u64, log_level: u32,
    log_size: u32, log: u64, kernel_version: u32, flags: u32, name: [u8; 16], interface: u32,
    expected_attach_type: u32,
});
plain!(LinkUpdateRequest, 16, { link_fd: u32, program_fd: u32, flags: u32, old_program_fd: u32 });
plain!(LinkRequest, 16, { program_fd: u32, target_fd: u32, attach_type: u32, flags: u32 });

plain!(MapInfo, 40, {
    map_type: u32, identifier: u32, key_size: u32, value_size: u32, max_entries: u32, flags: u32,
    name: [u8; 16],
});
plain!(ProgramInfo, 64, {
    program_type: u32, identifier: u32, tag: [u8; 8], jited_length: u32, translated_length: u32,
    jited: u64, translated: u64, load_time: u64, uid: u32, map_count: u32, map_identifiers: u64,
});
plain!(LinkInfo, 32, {
    link_type: u32, identifier: u32, program_identifier: u32, pad: u32, cgroup_identifier: u64,
    attach_type: u32, pad_end: u32,
});

/// Converts a read-only buffer to the pointer representation in `union bpf_attr`.
pub(super) fn address(bytes: &[u8]) -> u64 {
    bytes.as_ptr().expose_provenance() as u64
}

/// Converts a buffer that the kernel writes to into the 64-bit pointer form of `union bpf_attr`.
pub(super) fn address_mut(bytes: &mut [u8]) -> u64 {
    bytes.as_mut_ptr().expose_provenance() as u64
}

/// Converts a descriptor to its representation in `union bpf_attr`.
pub(super) fn descriptor(fd: BorrowedFd<'_>) -> u32 {
    fd.as_raw_fd().cast_unsigned()
}

/// Calls `bpf(2)`, and repeats the call if a signal interrupted it. The verifier reports a signal as
/// `EAGAIN`, and all other commands as `EINTR`.
///
/// # Safety
/// Every address inside `request` must be valid for the command's reads and writes.
pub(super) unsafe fn call<R: Plain>(command: Command, request: &mut R) -> Result<i32, Errno> {
    let size = size_of::<R>();
    loop {
        // SAFETY: `request` outlives the call and is `size` bytes long. The caller guarantees that
        // the addresses inside it are valid.
        let result =
            unsafe { libc::syscall(libc::SYS_bpf, command as i64, &raw mut *request, size) };
        match i32::try_from(result) {
            Ok(result) if result >= 0 => return Ok(result),
            _ => match Errno::last() {
                Errno(libc::EINTR) => {}
                Errno(libc::EAGAIN) if matches!(command, Command::ProgramLoad) => {}
                errno => return Err(errno),
            },
        }
    }
}

/// Takes ownership of a descriptor that [`call`] returned.
fn owned(result: i32) -> OwnedFd {
    // SAFETY: the system call has just returned this descriptor, so it has no other owner.
    unsafe { OwnedFd::from_raw_fd(result) }
}

/// Opens the map, program or link pinned at `path`.
pub(super) fn open_pin(path: &Path) -> Result<OwnedFd, Errno> {
    let path = CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno(libc::EINVAL))?;
    let mut request = PathRequest {
        path: address(path.as_bytes_with_nul()),
        ..PathRequest::zeroed()
    };
    // SAFETY: the path is a string that ends with NUL and outlives the call.
    unsafe { call(Command::ObjectGet, &mut request) }.map(owned)
}

/// Pins a map, program or link at `path`.
pub(super) fn pin_object(fd: BorrowedFd<'_>, path: &Path) -> Result<(), Errno> {
    let path = CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno(libc::EINVAL))?;
    let mut request = PathRequest {
        path: address(path.as_bytes_with_nul()),
        fd: descriptor(fd),
        flags: 0,
    };
    // SAFETY: the path is a string that ends with NUL and outlives the call.
    unsafe { call(Command::ObjectPin, &mut request) }.map(drop)
}

/// Opens a program by its identifier.
pub(super) fn open_program(identifier: u32) -> Result<OwnedFd, Errno> {
    open_identifier(Command::ProgramGetByIdentifier, identifier)
}

/// Opens a map by its identifier.
pub(super) fn open_map(identifier: u32) -> Result<OwnedFd, Errno> {
    open_identifier(Command::MapGetByIdentifier, identifier)
}

fn open_identifier(command: Command, identifier: u32) -> Result<OwnedFd, Errno> {
    let mut request = IdentifierRequest {
        identifier,
        ..IdentifierRequest::zeroed()
    };
    // SAFETY: the request contains no pointers for the kernel to follow.
    unsafe { call(command, &mut request) }.map(owned)
}

/// Calls `BPF_OBJ_GET_INFO_BY_FD`. `F` must be the info structure for the descriptor's kind.
pub(super) fn object_info<F: Plain>(fd: BorrowedFd<'_>, mut info: F) -> Result<F, Errno> {
    let mut request = InfoRequest {
        fd: descriptor(fd),
        length: u32::try_from(size_of::<F>()).unwrap_or_default(),
        info: (&raw mut info).expose_provenance() as u64,
    };
    // SAFETY: the kernel writes at most `length` bytes to `info`, and any bytes are valid there.
    unsafe { call(Command::ObjectGetInfo, &mut request) }?;
    Ok(info)
}

/// Returns the kernel ids of the maps that a BPF program uses.
pub(super) fn program_maps(fd: BorrowedFd<'_>) -> Result<Vec<u32>, Errno> {
    let count = object_info(fd, ProgramInfo::zeroed())?.map_count;
    let mut identifiers = vec![0_u32; count as usize];
    let query = ProgramInfo {
        map_count: count,
        map_identifiers: identifiers.as_mut_ptr().expose_provenance() as u64,
        ..ProgramInfo::zeroed()
    };
    // The kernel writes at most `map_count` map ids. The buffer is large enough, because a loaded
    // program's set of maps does not change.
    object_info(fd, query)?;
    Ok(identifiers)
}

/// The values of `enum bpf_prog_type` that navstar uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum ProgramKind {
    Classifier = 3,
    CgroupSock = 9,
    SockOps = 13,
    CgroupSockAddr = 18,
}

/// Loads a minimal program to test whether the kernel accepts it.
pub(super) fn load_probe(
    kind: ProgramKind,
    instructions: &[u64],
    attach_type: u32,
) -> Result<OwnedFd, Errno> {
    let license = c"Apache-2.0".to_bytes_with_nul();
    let mut request = ProgramRequest {
        program_type: kind as u32,
        instruction_count: u32::try_from(instructions.len()).unwrap_or_default(),
        instructions: instructions.as_ptr().expose_provenance() as u64,
        license: address(license),
        expected_attach_type: attach_type,
        ..ProgramRequest::zeroed()
    };
    // SAFETY: the instruction buffer holds `instruction_count` 8-byte instructions. It and the
    // license string outlive the call.
    unsafe { call(Command::ProgramLoad, &mut request) }.map(owned)
}

/// Tests whether the kernel supports BPF links to cgroups, by calling `BPF_LINK_CREATE` with
/// invalid file descriptors. Returns the errno, which is `EBADF` if they are supported.
pub(super) fn link_probe(attach_type: u32) -> Errno {
    let mut request = LinkRequest {
        program_fd: u32::MAX,
        target_fd: u32::MAX,
        attach_type,
        flags: 0,
    };
    // SAFETY: the request contains no pointers for the kernel to follow.
    match unsafe { call(Command::LinkCreate, &mut request) } {
        Ok(fd) => {
            drop(owned(fd));
            Errno(0)
        }
        Err(errno) => errno,
    }
}

/// Attaches a program to the interface with this index, and returns the new link.
pub(super) fn create_link(
    program: BorrowedFd<'_>,
    ifindex: u32,
    attach_type: u32,
) -> Result<OwnedFd, Errno> {
    let mut request = LinkRequest {
        program_fd: descriptor(program),
        target_fd: ifindex,
        attach_type,
        flags: 0,
    };
    // SAFETY: the request contains no pointers for the kernel to follow.
    unsafe { call(Command::LinkCreate, &mut request) }.map(owned)
}

/// Atomically replaces a link's program with another of the same type.
pub(super) fn update_link(link: BorrowedFd<'_>, program: BorrowedFd<'_>) -> Result<(), Errno> {
    let mut request = LinkUpdateRequest {
        link_fd: descriptor(link),
        program_fd: descriptor(program),
        ..LinkUpdateRequest::zeroed()
    };
    // SAFETY: the request contains no pointers for the kernel to follow.
    unsafe { call(Command::LinkUpdate, &mut request) }.map(drop)
}

/// Lifts the `RLIMIT_MEMLOCK` limit on kernels before 5.11. They count all BPF maps and programs of
/// the user against it, so systemd's own programs can already exceed a service's default of 64 KiB.
/// A failure is ignored: if the limit is too low, loading fails later.
pub(super) fn remove_memlock_limit() {
    if KernelVersion::current().is_ok_and(|kernel| kernel >= KernelVersion::new(5, 11, 0)) {
        return;
    }
    let _ = setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY);
}
