//! Polls kernel state for which there are no notifications. Polling on a native thread costs a
//! tenth as much as polling from Node. Node's event loop then wakes up only when there is work.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::errno::Errno;
use crate::namespace::NetlinkSockets;
use crate::sys;

/// A polling thread. Dropping the handle stops it.
#[derive(Debug)]
pub struct PollingThread {
    stop: Arc<EventFd>,
}

impl PollingThread {
    /// Calls `check` after each `interval`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Returns the errno, if the eventfd or the thread cannot be created.
    pub fn start(
        interval: Duration,
        mut check: impl FnMut(&mut NetlinkSockets) + Send + 'static,
    ) -> Result<Self, Errno> {
        let stop =
            EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK).map(Arc::new)?;
        let stopped = Arc::clone(&stop);
        let body = move || {
            let mut sockets = NetlinkSockets::default();
            // Treat a failed `poll` call like a timeout. It fails only when the kernel is out of
            // memory, and running `check` early is harmless.
            while !sys::poll_readable(&[stopped.as_fd()], Some(interval))
                .is_ok_and(|ready| ready.contains(&true))
            {
                check(&mut sockets);
            }
        };
        thread::Builder::new()
            .name("netns-poll".to_owned())
            .spawn(body)
            .map_err(|error| Errno(error.raw_os_error().unwrap_or(libc::EAGAIN)))?;
        Ok(Self { stop })
    }
}

impl Drop for PollingThread {
    fn drop(&mut self) {
        let _ = self.stop.write(1);
    }
}
