//! The `NetworkNamespace` class. Each instance has a worker thread inside one network namespace.
//! This file opens and closes it; the other modules add the methods for each kernel subsystem.

use std::cell::RefCell;
use std::path::Path;

use napi::bindgen_prelude::{PromiseRaw, ToNapiValue};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::namespace::{NamespaceError, NamespaceThread, NetlinkSockets};
use navstar_kernel::netlink::NetlinkError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::operation::{
    AddonError, KernelRejection, collect_rejected_operations, create_promise, parse_json_argument,
    to_json,
};

/// The results of a list of netlink operations, one per operation.
type Results = Vec<std::result::Result<(), NetlinkError>>;

/// A handle to a network namespace. A dedicated native thread, named after the namespace, owns its
/// netlink sockets. The handle does not keep the process alive, but a pending promise does.
#[napi]
pub struct NetworkNamespace {
    namespace: RefCell<Option<NamespaceThread>>,
}

#[napi]
impl NetworkNamespace {
    /// Opens a namespace by path, e.g. `/run/netns/blue`, or the process's own if there is no path.
    ///
    /// Rejects with code `NAMESPACE_ENTER` (with `errno`) or `NAMESPACE_THREAD`.
    #[napi(catch_unwind)]
    pub fn open(env: &Env, path: Option<String>) -> Result<PromiseRaw<'_, NetworkNamespace>> {
        create_promise(env, |deferred| {
            let ready = move |opened: std::result::Result<NamespaceThread, NamespaceError>| {
                deferred.settle(opened.map(Self::new).map_err(AddonError::from));
            };
            NamespaceThread::open_then(path.as_deref().map(Path::new), ready)
                .map_err(AddonError::from)
        })
    }

    /// Resolves with the cookie by which BPF programs identify this namespace, as JSON. It is `null`
    /// before Linux 5.14.
    #[napi(catch_unwind)]
    pub fn cookie<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(sockets.cookie()?))
    }

    /// Stops this handle's worker thread and closes its sockets after all queued operations.
    /// Idempotent. Later calls to other methods reject with code `NAMESPACE_CLOSED`.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.namespace.take());
    }
}

impl NetworkNamespace {
    fn new(namespace: NamespaceThread) -> Self {
        Self {
            namespace: RefCell::new(Some(namespace)),
        }
    }

    /// Runs `work` on a thread inside this network namespace and returns a promise of its result.
    pub(crate) fn run<'env, T, E>(
        &self,
        env: &'env Env,
        work: impl FnOnce(&mut NetlinkSockets) -> std::result::Result<T, E> + Send + 'static,
    ) -> Result<PromiseRaw<'env, T>>
    where
        T: ToNapiValue + Send + 'static,
        AddonError: From<E>,
    {
        create_promise(env, |deferred| {
            let job = move |sockets: &mut NetlinkSockets| {
                if deferred.run(|| work(sockets).map_err(AddonError::from)) {
                    // `work` panicked and may have left the netlink sockets in the middle of a
                    // request. Close them; they are reopened on next use.
                    *sockets = NetlinkSockets::default();
                }
            };
            self.with(|namespace| Ok(namespace.post(job)?))
        })
    }

    /// Runs `work` inside this network namespace and returns a promise of its result as JSON.
    pub(crate) fn read<'env, T: Serialize>(
        &self,
        env: &'env Env,
        work: impl FnOnce(&mut NetlinkSockets) -> std::result::Result<T, AddonError> + Send + 'static,
    ) -> Result<PromiseRaw<'env, String>> {
        self.run(env, move |sockets| to_json(&work(sockets)?))
    }

    /// Parses a JSON list of kernel changes and passes it to `work`, which applies them inside this
    /// network namespace. Resolves with an error for each change that the kernel rejected.
    pub(crate) fn apply<'env, T: DeserializeOwned>(
        &self,
        env: &'env Env,
        operations: String,
        work: impl FnOnce(&mut NetlinkSockets, Vec<T>) -> std::result::Result<Results, AddonError>
        + Send
        + 'static,
    ) -> Result<PromiseRaw<'env, Vec<KernelRejection>>> {
        self.run(env, move |sockets| {
            work(sockets, parse_json_argument(&operations)?).map(collect_rejected_operations)
        })
    }

    /// Gives `work` access to the worker thread that runs inside this network namespace. Fails with
    /// `NAMESPACE_CLOSED` if `close` has already been called.
    pub(crate) fn with<T>(
        &self,
        work: impl FnOnce(&NamespaceThread) -> std::result::Result<T, AddonError>,
    ) -> std::result::Result<T, AddonError> {
        let namespace = self.namespace.borrow();
        work(namespace.as_ref().ok_or(NamespaceError::Closed)?)
    }
}
