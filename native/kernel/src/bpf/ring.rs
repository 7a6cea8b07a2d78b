//! Invokes a callback when a BPF program writes to a ring buffer. The records only serve as a
//! signal, and their content is discarded.
//!
//! **Source:** `Documentation/bpf/ringbuf.rst`

use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aya::maps::{Map, MapData, RingBuf};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::{BpfError, find_errno, pin};
use crate::errno::Errno;
use crate::sys;

/// A thread that waits for ring buffer records. Dropping the handle stops it.
#[derive(Debug)]
pub struct RingBufferWatch {
    stop: Arc<EventFd>,
}

impl RingBufferWatch {
    /// Watches the ring buffer pinned at `path`. After a record arrives, the thread waits for
    /// `delay`, drains the buffer and calls `wake` once.
    ///
    /// # Errors
    /// Returns [`BpfError::PinMissing`], [`BpfError::PinKind`] or [`BpfError::Pin`].
    pub fn start(
        path: &Path,
        delay: Duration,
        wake: impl Fn() + Send + 'static,
    ) -> Result<Self, BpfError> {
        let failure = |errno| pin::failure("watch", path, errno);
        let mut ring = MapData::from_fd(pin::open(path, "map")?)
            .and_then(Map::from_map_data)
            .and_then(RingBuf::try_from)
            .map_err(|error| failure(find_errno(&error)))?;
        let stop = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)
            .map(Arc::new)
            .map_err(|errno| failure(errno.into()))?;
        let stopped = Arc::clone(&stop);
        let body = move || {
            // `poll` fails only when the kernel is out of memory. Treat that as a harmless spurious
            // wake-up.
            while !wait(ring.as_fd(), stopped.as_fd(), delay).unwrap_or(false) {
                while ring.next().is_some() {}
                wake();
            }
        };
        let thread = thread::Builder::new().name("bpf-ring".to_owned());
        thread
            .spawn(body)
            .map_err(|error| failure(find_errno(&error)))?;
        Ok(Self { stop })
    }
}

impl Drop for RingBufferWatch {
    fn drop(&mut self) {
        let _ = self.stop.write(1);
    }
}

/// Waits until the ring buffer has a record, and then sleeps for `delay`. Returns true immediately
/// if `stop` is signalled during either wait.
fn wait(ring: BorrowedFd<'_>, stop: BorrowedFd<'_>, delay: Duration) -> Result<bool, Errno> {
    sys::poll_readable(&[stop, ring], None)?;
    Ok(sys::poll_readable(&[stop], Some(delay))?.contains(&true))
}
