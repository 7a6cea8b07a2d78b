//! Waking up when a program writes to a ring buffer. What it writes does not matter.
//!
//! **Source:** `Documentation/bpf/ringbuf.rst`

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aya::maps::{Map, MapData, RingBuf};

use super::{BpfError, errno_of, pin};
use crate::errno::Errno;
use crate::sys;

/// A thread that waits for records. Dropping this ends it.
#[derive(Debug)]
pub struct RingWatch {
    stop: Arc<OwnedFd>,
}

impl RingWatch {
    /// Watches the ring buffer pinned at `path`. `delay` after a record comes, the buffer is emptied
    /// and `wake` is called: once for all records of that time.
    ///
    /// # Errors
    /// [`BpfError::PinMissing`], [`BpfError::PinKind`] or [`BpfError::Pin`].
    pub fn start(
        path: &Path,
        delay: Duration,
        wake: impl Fn() + Send + 'static,
    ) -> Result<Self, BpfError> {
        let failure = |errno| pin::failure("watch", path, errno);
        let mut ring = MapData::from_fd(pin::open(path, "map")?)
            .and_then(Map::from_map_data)
            .and_then(RingBuf::try_from)
            .map_err(|error| failure(errno_of(&error)))?;
        let stop = Arc::new(sys::event_fd().map_err(failure)?);
        let stopped = Arc::clone(&stop);
        let body = move || {
            // `poll` fails only for want of memory: then a wake-up too many does no harm.
            while !wait(ring.as_fd(), stopped.as_fd(), delay).unwrap_or(false) {
                while ring.next().is_some() {}
                wake();
            }
        };
        let thread = thread::Builder::new().name("bpf-ring".to_owned());
        thread
            .spawn(body)
            .map_err(|error| failure(errno_of(&error)))?;
        Ok(Self { stop })
    }
}

impl Drop for RingWatch {
    fn drop(&mut self) {
        let _ = sys::signal_event(self.stop.as_fd());
    }
}

/// Waits for a record, then for `delay`. True when `stop` was signalled.
fn wait(ring: BorrowedFd<'_>, stop: BorrowedFd<'_>, delay: Duration) -> Result<bool, Errno> {
    sys::poll_readable(&[stop, ring], None)?;
    Ok(sys::poll_readable(&[stop], Some(delay))?.contains(&true))
}
