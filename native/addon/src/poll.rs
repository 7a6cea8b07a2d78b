//! Polls sysctls and nftables sets on a native thread. A JavaScript callback runs only when a
//! sysctl has an unexpected value or a given set element exists, so Node's event loop stays idle
//! otherwise.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use napi::bindgen_prelude::{Function, PromiseRaw, Uint8Array};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::namespace::NetlinkSockets;
use navstar_kernel::watch::WatchError;
use navstar_kernel::{nftables, poll, sysctl};

use crate::namespace::NetworkNamespace;
use crate::operation::create_coalescing_callback;

/// A native thread that periodically checks kernel state. It does not keep the process alive.
#[napi]
pub struct KernelStatePoller {
    poll: RefCell<Option<poll::PollingThread>>,
}

#[napi]
impl KernelStatePoller {
    /// Stops polling. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.poll.take());
    }
}

/// Identifies one element of an nftables set by table, set name and key.
#[napi(object, object_to_js = false)]
pub struct NftSetElementId {
    /// The name of an `inet` table.
    pub table: String,
    /// The set's name.
    pub set: String,
    /// The element's key. Its length must equal the set's key length.
    pub key: Uint8Array,
}

/// The methods of `NetworkNamespace` that poll kernel state. Their `callback` must not throw. It is
/// also called if a poll fails, so that the JavaScript caller repeats the read and sees the error.
/// The methods reject with code `NAMESPACE_…` or `WATCH_SYSTEM`.
#[napi]
impl NetworkNamespace {
    /// Checks the sysctls in `wanted` every `intervalMs`, and calls `callback` if any of them
    /// differs from its wanted value. Sysctls that this kernel lacks are ignored.
    #[napi(catch_unwind)]
    pub fn poll_settings<'env>(
        &self,
        env: &'env Env,
        wanted: HashMap<String, String>,
        interval_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<PromiseRaw<'env, KernelStatePoller>> {
        self.poll(env, interval_ms, &callback, move |_| {
            !wanted.iter().all(|(name, text)| {
                sysctl::read(name).is_ok_and(|found| found.is_none_or(|found| found == *text))
            })
        })
    }

    /// Calls `callback` every `intervalMs` while the given element is present in its nf_tables set.
    #[napi(catch_unwind)]
    pub fn poll_element<'env>(
        &self,
        env: &'env Env,
        element: NftSetElementId,
        interval_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<PromiseRaw<'env, KernelStatePoller>> {
        let (table, set, key) = (element.table, element.set, element.key.to_vec());
        self.poll(env, interval_ms, &callback, move |sockets| {
            let found = sockets
                .netfilter()
                .and_then(|socket| nftables::has_set_element(socket, &table, &set, &key));
            found.unwrap_or(true)
        })
    }
}

impl NetworkNamespace {
    fn poll<'env>(
        &self,
        env: &'env Env,
        interval_ms: u32,
        callback: &Function<'_, (), ()>,
        mut is_due: impl FnMut(&mut NetlinkSockets) -> bool + Send + 'static,
    ) -> Result<PromiseRaw<'env, KernelStatePoller>> {
        let wake = create_coalescing_callback(callback)?;
        let check = move |sockets: &mut NetlinkSockets| {
            if is_due(sockets) {
                wake();
            }
        };
        self.run(env, move |_| {
            let started =
                poll::PollingThread::start(Duration::from_millis(interval_ms.into()), check);
            let poll = RefCell::new(Some(started.map_err(WatchError::System)?));
            Ok::<_, WatchError>(KernelStatePoller { poll })
        })
    }
}
