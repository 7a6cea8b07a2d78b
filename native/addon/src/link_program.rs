//! Attaches BPF programs to interfaces, and lists the qdiscs that would conflict with them.

use std::path::Path;

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::tcx::attach_to_interface;
use navstar_kernel::route::qdisc::list_qdiscs;

use crate::namespace::NetworkNamespace;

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

/// The JavaScript methods that manage BPF programs attached to network interfaces.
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
        self.read(env, |sockets| Ok(list_qdiscs(sockets.route()?)?))
    }
}
