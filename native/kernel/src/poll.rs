//! Looks again and again at what the kernel sends no notification for. A look costs a tenth of one
//! that Node makes, which wakes only when there is something to do.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::errno::Errno;
use crate::namespace::Sockets;
use crate::sys;

/// A thread that looks. Dropping this ends it.
#[derive(Debug)]
pub struct Poll {
    stop: Arc<OwnedFd>,
}

impl Poll {
    /// Calls `look` after each `interval`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// There is no descriptor or no thread for it.
    pub fn start(
        interval: Duration,
        mut look: impl FnMut(&mut Sockets) + Send + 'static,
    ) -> Result<Self, Errno> {
        let stop = Arc::new(sys::event_fd()?);
        let stopped = Arc::clone(&stop);
        let body = move || {
            let mut sockets = Sockets::default();
            // `poll` fails only for want of memory: then a look too many does no harm.
            while !sys::poll_readable(&[stopped.as_fd()], Some(interval))
                .is_ok_and(|ready| ready.contains(&true))
            {
                look(&mut sockets);
            }
        };
        thread::Builder::new()
            .name("netns-poll".to_owned())
            .spawn(body)
            .map_err(|error| Errno(error.raw_os_error().unwrap_or(libc::EAGAIN)))?;
        Ok(Self { stop })
    }
}

impl Drop for Poll {
    fn drop(&mut self) {
        let _ = sys::signal_event(self.stop.as_fd());
    }
}
