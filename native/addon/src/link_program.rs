//! Lists and removes the tc filters of navstar versions that had NAT in BPF.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::route::filter as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, KernelOperationRejection, collect_rejected_operations};

/// The JavaScript methods that manage BPF programs attached to network interfaces as tc filters.
/// Lists are passed as JSON, whose types are defined in `src/kernel/bpf.ts`. On failure, a promise
/// is rejected with an error code that starts with `NETLINK_` or `NAMESPACE_`.
#[napi]
impl NetworkNamespace {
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
