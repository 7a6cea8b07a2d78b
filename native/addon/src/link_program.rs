//! Attaches BPF programs to interfaces, and lists and removes the tc filters of navstar versions that
//! had NAT in BPF.

use std::path::Path;

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::tcx::attach_to_interface;
use navstar_kernel::route::filter as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, KernelOperationRejection, collect_rejected_operations};

/// A loaded program, the TCX hook for it, and the pin path of the resulting BPF link.
#[napi(object)]
pub struct TcxAttachOptions {
    /// The kernel's id of the program.
    pub program_id: u32,
    /// The index of the interface.
    pub link_index: u32,
    /// False for the interface's ingress.
    pub is_egress: bool,
    /// The link's pin path.
    pub pin: String,
}

/// The JavaScript methods that manage BPF programs attached to network interfaces as tc filters.
/// Lists are passed as JSON, whose types are defined in `src/kernel/bpf.ts`. On failure, a promise
/// is rejected with an error code that starts with `NETLINK_` or `NAMESPACE_`.
#[napi]
impl NetworkNamespace {
    /// Attaches a program through a pinned TCX link, or replaces the program of that link. It waits
    /// for an RCU grace period, so it does not run on the BPF thread, where it would delay map writes.
    ///
    /// Rejects with code `BPF_PIN` or `BPF_FACTS`.
    #[napi(catch_unwind)]
    pub fn attach_to_link<'env>(
        &self,
        env: &'env Env,
        options: TcxAttachOptions,
    ) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |_| {
            let pin = Path::new(&options.pin);
            attach_to_interface(
                options.program_id,
                options.link_index,
                options.is_egress,
                pin,
            )
        })
    }

    /// Lists all qdiscs, each as a pair of its interface's index and its kind.
    #[napi(catch_unwind)]
    pub fn qdiscs<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(kernel::list_qdiscs(sockets.route()?)?))
    }

    /// Lists navstar's tc BPF programs on the given interfaces. Deleted interfaces are skipped.
    #[napi(catch_unwind)]
    pub fn link_programs<'env>(
        &self,
        env: &'env Env,
        link_indexes: Vec<u32>,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_filters(sockets.route()?, &link_indexes)?)
        })
    }

    /// Detaches navstar's tc BPF programs from the given interfaces. Resolves with the failures.
    #[napi(catch_unwind)]
    pub fn detach_from_links<'env>(
        &self,
        env: &'env Env,
        link_indexes: Vec<u32>,
    ) -> Result<PromiseRaw<'env, Vec<KernelOperationRejection>>> {
        self.run(env, move |sockets| {
            let socket = sockets.route()?;
            let results = link_indexes
                .into_iter()
                .map(|index| kernel::detach_tc_filters(socket, index));
            Ok::<_, AddonError>(collect_rejected_operations(results))
        })
    }
}
