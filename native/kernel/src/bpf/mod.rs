//! Loads BPF object files, attaches their programs to cgroups, and reads and writes their maps.
//!
//! Maps and BPF links are pinned in the BPF file system, so that they outlive the process. After a
//! restart, unchanged ones are reused. A changed program is replaced without interrupting traffic.

use std::path::PathBuf;

use thiserror::Error;

use crate::errno::Errno;

mod constants;
pub mod feature;
pub mod link;
pub mod map;
pub mod object;
mod pin;
pub mod ring;
mod sys;
pub mod tcx;
mod walk;
pub mod worker;

/// A failed BPF operation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BpfError {
    /// The kernel lacks a required feature.
    #[error("{feature} is not supported by this kernel (needs {minimum_kernel})")]
    NotSupported {
        /// The missing feature, e.g. `bpf(2)`.
        feature: &'static str,
        /// The first kernel version that has it, e.g. `5.10`.
        minimum_kernel: &'static str,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The object file is invalid or unsupported.
    #[error("the BPF object {object} is not usable: {reason}")]
    Object {
        /// The object's name, e.g. `l4lb`.
        object: String,
        /// The loader's error message.
        reason: String,
    },
    /// One of the object's maps could not be created.
    #[error("map {map} could not be created: {reason}")]
    CreateMap {
        /// The map's name, or `?` if the loader does not report it.
        map: String,
        /// The loader's error message.
        reason: String,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The verifier rejected a program.
    #[error("program {program} was rejected; verifier log: {log}")]
    LoadProgram {
        /// The program's name, e.g. `connect4`.
        program: String,
        /// The end of the verifier's log.
        log: String,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// A map that is already pinned has a different type or size than the BPF object file defines.
    /// Nothing was changed.
    #[error("the map pinned at {} has {field} {pinned}, not {wanted}", .path.display())]
    PinMismatch {
        /// The map's pin path.
        path: PathBuf,
        /// The first attribute that differs, e.g. `max_entries`.
        field: &'static str,
        /// The attribute's value in the pinned map.
        pinned: u32,
        /// The attribute's value that the BPF object file and the load options require.
        wanted: u32,
    },
    /// No BPF map, program or link is pinned at the given path.
    #[error("nothing is pinned at {}", .path.display())]
    PinMissing {
        /// The pin path, e.g. `/sys/fs/bpf/navstar/vips`.
        path: PathBuf,
    },
    /// The pinned path refers to the wrong kind of BPF object, e.g. a link instead of a map.
    #[error("the object pinned at {} is not a {wanted}", .path.display())]
    PinKind {
        /// The pin path, e.g. `/sys/fs/bpf/navstar/vips`.
        path: PathBuf,
        /// The expected kind, e.g. `map` or `link`.
        wanted: &'static str,
    },
    /// An operation on the BPF file system failed.
    #[error("{operation} of {} failed", .path.display())]
    Pin {
        /// The failed operation, e.g. `open`, `pin` or `rename`.
        operation: &'static str,
        /// The bpffs path on which the operation failed.
        path: PathBuf,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The pin directory is not on a BPF file system.
    #[error("{} is not on a BPF file system (mount -t bpf bpf /sys/fs/bpf)", .path.display())]
    NotBpfFileSystem {
        /// The pin directory, e.g. `/sys/fs/bpf/navstar`.
        path: PathBuf,
    },
    /// The BPF object file has no map, program or constant with the requested name.
    #[error("the BPF object has no {kind} {name}")]
    Unknown {
        /// The kind of item that is missing: `map`, `program` or `constant`.
        kind: &'static str,
        /// The name of the missing map, program or constant.
        name: String,
    },
    /// A program could not be attached. The previous program stays attached.
    #[error("program {program} could not be attached to {}: {reason}", .cgroup.display())]
    Attach {
        /// The program's name, e.g. `connect4`.
        program: String,
        /// The cgroup's directory, e.g. `/sys/fs/cgroup`.
        cgroup: PathBuf,
        /// The loader's error message.
        reason: String,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// An operation on a whole map failed, as opposed to one on a single entry.
    #[error("{operation} of map {map} failed")]
    Map {
        /// The failed operation, e.g. `dump`.
        operation: &'static str,
        /// The map's name, e.g. `vips`.
        map: String,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The key or value buffer does not match the map's sizes.
    #[error("map {map} needs one {value_size}-byte value for each {key_size}-byte key")]
    SizeMismatch {
        /// The map's name, e.g. `vips`.
        map: String,
        /// The map's key size in bytes.
        key_size: usize,
        /// The map's value size in bytes.
        value_size: usize,
    },
    /// Querying the kernel about a program, link or map failed.
    #[error("{operation} failed")]
    Query {
        /// The failed query, e.g. `reading a link`.
        operation: &'static str,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
    /// The worker thread for BPF operations could not be started.
    #[error("failed to start the BPF thread")]
    Thread {
        /// The errno of the thread creation.
        #[source]
        source: Errno,
    },
    /// Too many BPF operations are already queued for the worker thread.
    #[error("the job queue of the BPF thread is full")]
    Busy,
    /// The handle refers to a BPF map or object file that has already been closed.
    #[error("the BPF handle is closed")]
    Closed,
}

impl BpfError {
    /// Returns the stable error code, e.g. `BPF_PIN_MISMATCH`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotSupported { .. } => "BPF_NOT_SUPPORTED",
            Self::Object { .. } => "BPF_OBJECT",
            Self::CreateMap { .. } => "BPF_CREATE_MAP",
            Self::LoadProgram { .. } => "BPF_LOAD_PROGRAM",
            Self::PinMismatch { .. } => "BPF_PIN_MISMATCH",
            Self::PinMissing { .. } => "BPF_PIN_MISSING",
            Self::PinKind { .. } => "BPF_PIN_KIND",
            Self::Pin { .. } => "BPF_PIN",
            Self::NotBpfFileSystem { .. } => "BPF_NOT_BPF_FILE_SYSTEM",
            Self::Unknown { .. } => "BPF_UNKNOWN",
            Self::Attach { .. } => "BPF_ATTACH",
            Self::Map { .. } => "BPF_MAP",
            Self::SizeMismatch { .. } => "BPF_SHAPE",
            Self::Query { .. } => "BPF_FACTS",
            Self::Thread { .. } => "BPF_THREAD",
            Self::Busy => "BPF_BUSY",
            Self::Closed => "BPF_CLOSED",
        }
    }

    /// Returns the underlying errno, if there is one.
    #[must_use]
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::NotSupported { source, .. }
            | Self::CreateMap { source, .. }
            | Self::LoadProgram { source, .. }
            | Self::Pin { source, .. }
            | Self::Attach { source, .. }
            | Self::Map { source, .. }
            | Self::Query { source, .. }
            | Self::Thread { source } => Some(*source),
            _ => None,
        }
    }
}

/// Finds the errno in the cause chain of a standard library or loader error. Defaults to `EINVAL`.
fn find_errno(error: &(dyn std::error::Error + 'static)) -> Errno {
    let mut cause = Some(error);
    while let Some(inner) = cause {
        if let Some(number) = inner
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::raw_os_error)
        {
            return Errno(number);
        }
        cause = inner.source();
    }
    Errno(libc::EINVAL)
}

/// Formats an error and its chain of causes as one line.
fn format_error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }
    text
}
