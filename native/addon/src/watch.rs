//! Delivers the kernel's netlink change notifications to a JavaScript callback.

use std::cell::RefCell;

use napi::bindgen_prelude::Function;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi::{Env, Result, Status};
use napi_derive::napi;
use navstar_kernel::watch::{self as kernel, Enqueued, KernelChangeEvent};

use crate::namespace::NetworkNamespace;
use crate::operation::AddonError;

/// The maximum number of kernel change events that can wait for Node's event loop. Further events
/// are dropped. The subscriber then gets one `overflow` event for each affected kind of object,
/// e.g. routes.
const QUEUE_LIMIT: usize = 1024;

/// The JavaScript function that receives kernel events. It does not keep the process alive.
type Callback =
    ThreadsafeFunction<NetlinkEvent, (), NetlinkEvent, Status, false, true, QUEUE_LIMIT>;

/// A notification that the kernel or another process has changed a network object, such as a route.
/// Changes made through this `NetworkNamespace` are filtered out.
#[napi(object)]
pub struct NetlinkEvent {
    /// The kind of object that changed. The special value `overflow` means that events were lost:
    /// `subject` then names a kind of object, and the caller must reread all objects of that kind.
    #[napi(
        ts_type = "'link' | 'netconf' | 'address' | 'route' | 'rule' | 'neighbour' | 'nftables' | 'chains' | 'overflow'"
    )]
    pub kind: String,
    /// Identifies the object that changed. The format depends on its kind: the name of an interface
    /// or nftables table, `address/length` for an IP address,
    /// the destination of a route, `priority table` for a routing rule, or `ifindex address mac`
    /// for a neighbour.
    pub subject: String,
    /// True if the object was deleted. Several changes to one object may be merged into one event,
    /// which then reflects the last change.
    pub is_removal: bool,
}

/// Selects the kinds of objects to watch.
#[napi(object)]
pub struct KernelWatchOptions {
    /// Whether to report changes to IPv4 and IPv6 routes, in any routing table.
    pub routes: bool,
    /// Whether to report changes to network interfaces.
    pub links: bool,
    /// Whether to report changes to IPv4 and IPv6 addresses.
    pub addresses: bool,
    /// Whether to report changes to IPv4 and IPv6 policy routing rules.
    pub rules: Option<bool>,
    /// Whether to report changes to neighbour and FDB entries.
    pub neighbours: Option<bool>,
    /// Whether to report changes to per-interface IP settings such as `forwarding`.
    pub netconf: Option<bool>,
    /// Whether to report changes to qdiscs and tc filters, as link events without a subject.
    pub qdiscs: Option<bool>,
    /// The nf_tables tables to watch, e.g. `ip filter`. Tables of family `inet` have no prefix.
    pub nft_tables: Vec<String>,
}

/// A subscription to kernel events, with its own sockets and thread.
#[napi]
pub struct KernelWatch {
    watch: RefCell<Option<kernel::KernelChangeWatch>>,
}

#[napi]
impl KernelWatch {
    /// Stops the watch. Events already queued for the event loop are still delivered. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.watch.take());
    }
}

#[napi]
impl NetworkNamespace {
    /// Calls `callback`, which must not throw, whenever the kernel or another process changes a
    /// watched object. The subscription is active before any later read on this namespace runs, so
    /// a caller that watches first and then reads misses no change.
    ///
    /// Throws with code `NAMESPACE_…` or `WATCH_SYSTEM`.
    #[napi(catch_unwind)]
    pub fn watch(
        &self,
        env: &Env,
        options: KernelWatchOptions,
        #[napi(ts_arg_type = "(event: NetlinkEvent) => void")] callback: Function<
            '_,
            NetlinkEvent,
            (),
        >,
    ) -> Result<KernelWatch> {
        let callback: Callback = callback
            .build_threadsafe_function()
            .callee_handled::<false>()
            .weak::<true>()
            .max_queue_size::<QUEUE_LIMIT>()
            .build()?;
        let options = kernel::KernelWatchOptions {
            routes: options.routes,
            links: options.links,
            addresses: options.addresses,
            rules: options.rules.unwrap_or(false),
            neighbours: options.neighbours.unwrap_or(false),
            netconf: options.netconf.unwrap_or(false),
            qdiscs: options.qdiscs.unwrap_or(false),
            nft_tables: options.nft_tables,
        };
        let watch = self.with(|namespace| {
            let sink = move |event| deliver(&callback, event);
            kernel::KernelChangeWatch::start(namespace, options, sink).map_err(AddonError::from)
        });
        let watch = watch.map_err(|failure| failure.into_error(env))?;
        Ok(KernelWatch {
            watch: RefCell::new(Some(watch)),
        })
    }
}

fn deliver(callback: &Callback, event: KernelChangeEvent) -> Enqueued {
    let event = NetlinkEvent {
        kind: event.kind.name().to_owned(),
        subject: event.subject,
        is_removal: event.is_removal,
    };
    match callback.call(event, ThreadsafeFunctionCallMode::NonBlocking) {
        Status::Ok => Enqueued::Accepted,
        Status::QueueFull => Enqueued::Full,
        _ => Enqueued::Closed,
    }
}
