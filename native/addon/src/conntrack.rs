//! What a namespace can do with connection tracking.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::conntrack as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::{Failure, from_json};

/// Lists are JSON; `src/kernel/conntrack.ts` has their types. Rejects with code `INVALID_ARGUMENT`,
/// `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// The connections of these flows.
    #[napi(catch_unwind)]
    pub fn conntrack_entries<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            let flows: Vec<_> = from_json(&flows)?;
            Ok(kernel::entries(sockets.netfilter()?, &flows)?)
        })
    }

    /// Connections of TCP that are sent elsewhere than they are addressed to, without an answer yet.
    #[napi(catch_unwind)]
    pub fn conntrack_unanswered<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(kernel::unanswered(sockets.netfilter()?)?))
    }

    /// Deletes the connections of these flows, and no others; resolves with how many.
    #[napi(catch_unwind)]
    pub fn conntrack_delete<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let flows: Vec<_> = from_json(&flows)?;
            let deleted = kernel::delete(sockets.netfilter()?, &flows)?;
            Ok::<_, Failure>(u32::try_from(deleted).unwrap_or(u32::MAX))
        })
    }

    /// The same for those of them that `conntrackUnanswered` lists.
    #[napi(catch_unwind)]
    pub fn conntrack_delete_unanswered<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let flows: Vec<_> = from_json(&flows)?;
            let deleted = kernel::delete_unanswered(sockets.netfilter()?, &flows)?;
            Ok::<_, Failure>(u32::try_from(deleted).unwrap_or(u32::MAX))
        })
    }

    /// Makes entries of connections of TCP that are established and not translated; resolves with
    /// how many were not tracked before.
    #[napi(catch_unwind)]
    pub fn conntrack_track<'env>(
        &self,
        env: &'env Env,
        connections: String,
        timeout_seconds: u32,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let connections: Vec<_> = from_json(&connections)?;
            let tracked = kernel::track(sockets.netfilter()?, &connections, timeout_seconds)?;
            Ok::<_, Failure>(u32::try_from(tracked).unwrap_or(u32::MAX))
        })
    }
}
