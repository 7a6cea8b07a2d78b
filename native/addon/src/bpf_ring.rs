//! Calls a JavaScript function when a BPF program writes to a ring buffer.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use napi::bindgen_prelude::Function;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::ring::RingBufferWatch;

use crate::operation::{AddonError, create_coalescing_callback};

/// Watches a ring buffer on its own thread. It does not keep the process alive.
#[napi]
pub struct BpfRingBufferWatcher {
    watch: RefCell<Option<RingBufferWatch>>,
}

#[napi]
impl BpfRingBufferWatcher {
    /// Calls `callback` `delayMs` after a program writes to the pinned ring buffer. All records
    /// written during the delay result in one call. `callback` must not throw.
    ///
    /// Throws with code `BPF_PIN_MISSING`, `BPF_PIN_KIND` or `BPF_PIN`.
    #[napi(constructor, catch_unwind)]
    pub fn new(
        env: &Env,
        pin: String,
        delay_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<Self> {
        let wake = create_coalescing_callback(&callback)?;
        let delay = Duration::from_millis(delay_ms.into());
        let watch = RingBufferWatch::start(Path::new(&pin), delay, wake)
            .map_err(|error| AddonError::from(error).into_error(env))?;
        Ok(Self {
            watch: RefCell::new(Some(watch)),
        })
    }

    /// Stops watching the ring buffer. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.watch.take());
    }
}
