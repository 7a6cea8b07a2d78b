//! Records in a ring buffer as calls of a JavaScript function.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use napi::bindgen_prelude::Function;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::ring::RingWatch;

use crate::operation::{Failure, wake_up};

/// A running watch of a ring buffer. It has a thread, and does not keep the process alive.
#[napi]
pub struct BpfRingWatch {
    watch: RefCell<Option<RingWatch>>,
}

#[napi]
impl BpfRingWatch {
    /// Calls `callback` (which must not throw) `delayMs` after a program wrote to the pinned ring
    /// buffer, once for all records of that time.
    ///
    /// Throws with code `BPF_PIN_MISSING`, `BPF_PIN_KIND` or `BPF_PIN`.
    #[napi(constructor, catch_unwind)]
    pub fn new(
        env: &Env,
        pin: String,
        delay_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<Self> {
        let wake = wake_up(&callback)?;
        let delay = Duration::from_millis(delay_ms.into());
        let watch = RingWatch::start(Path::new(&pin), delay, wake)
            .map_err(|error| Failure::from(error).into_error(env))?;
        Ok(Self {
            watch: RefCell::new(Some(watch)),
        })
    }

    /// Ends the watch. May be repeated.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.watch.take());
    }
}
