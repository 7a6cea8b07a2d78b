//! What a native thread finds in a namespace, as calls of a JavaScript function.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use napi::bindgen_prelude::{Function, PromiseRaw, Uint8Array};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::namespace::Sockets;
use navstar_kernel::watch::WatchError;
use navstar_kernel::{nftables, poll, sysctl};

use crate::namespace::NetworkNamespace;
use crate::operation::wake_up;

/// A running poll. It has a thread, and does not keep the process alive.
#[napi]
pub struct Poll {
    poll: RefCell<Option<poll::Poll>>,
}

#[napi]
impl Poll {
    /// Ends the poll. May be repeated.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.poll.take());
    }
}

/// One element of a plain set of `nf_tables`.
#[napi(object, object_to_js = false)]
pub struct SetElement {
    /// Of family inet.
    pub table: String,
    /// The set's name.
    pub set: String,
    /// As long as the set's keys.
    pub key: Uint8Array,
}

/// `callback` must not throw. It is also called when the kernel cannot be read: whoever looks
/// closer gets the error. Rejects with code `NAMESPACE_…` or `WATCH_SYSTEM`.
#[napi]
impl NetworkNamespace {
    /// Calls `callback` every `intervalMs` while a setting exists and has another text than the
    /// wanted one.
    #[napi(catch_unwind)]
    pub fn poll_settings<'env>(
        &self,
        env: &'env Env,
        wanted: HashMap<String, String>,
        interval_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<PromiseRaw<'env, Poll>> {
        self.poll(env, interval_ms, &callback, move |_| {
            !wanted.iter().all(|(name, text)| {
                sysctl::read(name).is_ok_and(|found| found.is_none_or(|found| found == *text))
            })
        })
    }

    /// Calls `callback` every `intervalMs` while a set has the element.
    #[napi(catch_unwind)]
    pub fn poll_element<'env>(
        &self,
        env: &'env Env,
        element: SetElement,
        interval_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<PromiseRaw<'env, Poll>> {
        let (table, set, key) = (element.table, element.set, element.key.to_vec());
        let lengths = (u32::try_from(key.len()).unwrap_or(u32::MAX), 0);
        self.poll(env, interval_ms, &callback, move |sockets| {
            let found = sockets
                .netfilter()
                .and_then(|socket| nftables::read_elements(socket, &table, &set, lengths));
            !found.is_ok_and(|found| found.keys.chunks(key.len().max(1)).all(|each| each != key))
        })
    }
}

impl NetworkNamespace {
    fn poll<'env>(
        &self,
        env: &'env Env,
        interval_ms: u32,
        callback: &Function<'_, (), ()>,
        mut is_due: impl FnMut(&mut Sockets) -> bool + Send + 'static,
    ) -> Result<PromiseRaw<'env, Poll>> {
        let wake = wake_up(callback)?;
        let look = move |sockets: &mut Sockets| {
            if is_due(sockets) {
                wake();
            }
        };
        self.run(env, move |_| {
            let started = poll::Poll::start(Duration::from_millis(interval_ms.into()), look);
            let poll = RefCell::new(Some(started.map_err(WatchError::System)?));
            Ok::<_, WatchError>(Poll { poll })
        })
    }
}
