//! The conntrack methods of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::conntrack as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, parse_json_argument};

/// The methods of `NetworkNamespace` that list, delete and create conntrack entries. Lists are
/// passed as JSON, with the types in `src/kernel/conntrack.ts`. The methods reject with code
/// `INVALID_ARGUMENT`, `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Lists the conntrack entries that match any of the given flow filters.
    #[napi(catch_unwind)]
    pub fn conntrack_entries<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            let flows: Vec<_> = parse_json_argument(&flows)?;
            Ok(kernel::list_entries(sockets.netfilter()?, &flows)?)
        })
    }

    /// Lists the conntrack entries of TCP connections with DNAT that have not seen a reply.
    #[napi(catch_unwind)]
    pub fn conntrack_unanswered<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| {
            Ok(kernel::list_unreplied_entries(sockets.netfilter()?)?)
        })
    }

    /// Lists the established TCP connections without NAT that one of these addresses has opened.
    #[napi(catch_unwind)]
    pub fn conntrack_direct<'env>(
        &self,
        env: &'env Env,
        sources: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            let sources = parse_json_argument(&sources)?;
            Ok(kernel::list_direct_connections(
                sockets.netfilter()?,
                &sources,
            )?)
        })
    }

    /// Deletes the conntrack entries of these TCP connections. Resolves with their number.
    #[napi(catch_unwind)]
    pub fn conntrack_untrack<'env>(
        &self,
        env: &'env Env,
        connections: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let connections: Vec<_> = parse_json_argument(&connections)?;
            let deleted = kernel::untrack_connections(sockets.netfilter()?, &connections)?;
            Ok::<_, AddonError>(u32::try_from(deleted).unwrap_or(u32::MAX))
        })
    }

    /// Deletes the conntrack entries that match the given flow filters. Resolves with their number.
    #[napi(catch_unwind)]
    pub fn conntrack_delete<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let flows: Vec<_> = parse_json_argument(&flows)?;
            let deleted = kernel::delete_entries(sockets.netfilter()?, &flows)?;
            Ok::<_, AddonError>(u32::try_from(deleted).unwrap_or(u32::MAX))
        })
    }

    /// Deletes the matching conntrack entries of TCP connections with DNAT that have seen no reply.
    #[napi(catch_unwind)]
    pub fn conntrack_delete_unanswered<'env>(
        &self,
        env: &'env Env,
        flows: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let flows: Vec<_> = parse_json_argument(&flows)?;
            let deleted = kernel::delete_unreplied_entries(sockets.netfilter()?, &flows)?;
            Ok::<_, AddonError>(u32::try_from(deleted).unwrap_or(u32::MAX))
        })
    }

    /// Creates conntrack entries for established TCP connections without NAT. Resolves with the
    /// number of connections that were not tracked before.
    #[napi(catch_unwind)]
    pub fn conntrack_track<'env>(
        &self,
        env: &'env Env,
        connections: String,
        timeout_seconds: u32,
    ) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, move |sockets| {
            let connections: Vec<_> = parse_json_argument(&connections)?;
            let tracked = kernel::track_established_connections(
                sockets.netfilter()?,
                &connections,
                timeout_seconds,
            )?;
            Ok::<_, AddonError>(u32::try_from(tracked).unwrap_or(u32::MAX))
        })
    }
}
