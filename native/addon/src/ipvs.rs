//! What a namespace can do with IPVS.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::ipvs::Service;
use navstar_kernel::netlink::NetlinkError;

use crate::namespace::NetworkNamespace;
use crate::operation::{Refusal, from_json, to_json};

/// The destinations of so many are read in one go, while changes wait.
const SERVICES_PER_TEXT: usize = 16;

/// Lists are JSON; `src/kernel/ipvs.ts` has their types. Rejects with code `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// The version, or null without IPVS. The module `ip_vs` is loaded where the kernel can.
    #[napi(catch_unwind)]
    pub fn ipvs_version<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, Option<String>>> {
        self.run(env, |sockets| match sockets.ipvs() {
            Err(NetlinkError::NotSupported { .. }) => Ok(None),
            client => client?.version().map(Some),
        })
    }

    /// All services of TCP and UDP, in texts that the event loop can read one by one.
    ///
    /// Rejects with code `NETLINK_INTERRUPTED` when they changed during every attempt to read them.
    #[napi(catch_unwind)]
    pub fn ipvs_services<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, Vec<String>>> {
        self.run(env, |sockets| {
            let services = sockets.ipvs()?.services(&mut |_| {})?;
            services.chunks(SERVICES_PER_TEXT).map(to_json).collect()
        })
    }

    /// A list of destinations for each service of such a text; empty for one that is gone. Rejects as above.
    #[napi(catch_unwind)]
    pub fn ipvs_destinations<'env>(
        &self,
        env: &'env Env,
        services: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.run(env, move |sockets| {
            let client = sockets.ipvs()?;
            let mut lists = Vec::new();
            for service in from_json::<Vec<Service>>(&services)? {
                lists.push(client.destinations(&service.key)?);
            }
            to_json(&lists)
        })
    }

    /// Applies operations in order; resolves with those that the kernel refused. Later ones are
    /// applied after a refusal too.
    ///
    /// Rejects, with nothing sent, with code `INVALID_ARGUMENT`. After `NETLINK_…` it is unknown
    /// what the kernel did.
    #[napi(catch_unwind)]
    pub fn ipvs_apply<'env>(
        &self,
        env: &'env Env,
        operations: String,
    ) -> Result<PromiseRaw<'env, Vec<Refusal>>> {
        self.apply(env, operations, |sockets, operations| {
            Ok(sockets.ipvs()?.apply(&operations)?)
        })
    }

    /// How long idle connections of TCP are kept, in seconds.
    #[napi(catch_unwind)]
    pub fn ipvs_tcp_timeout<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, |sockets| sockets.ipvs()?.tcp_timeout())
    }

    /// Changes how long idle connections of TCP are kept.
    ///
    /// Rejects with code `NETLINK_REFUSED` and `EINVAL` for more than the kernel can count.
    #[napi(catch_unwind)]
    pub fn ipvs_set_tcp_timeout<'env>(
        &self,
        env: &'env Env,
        seconds: u32,
    ) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |sockets| sockets.ipvs()?.set_tcp_timeout(seconds))
    }
}
