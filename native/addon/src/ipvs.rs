//! The IPVS methods of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::ipvs::VirtualService;
use navstar_kernel::netlink::NetlinkError;

use crate::namespace::NetworkNamespace;
use crate::operation::{KernelRejection, parse_json_argument, to_json};

/// The number of IPVS services whose destinations (real servers) are read in one call from
/// JavaScript. It is small because reads and writes share one thread, so a long read delays changes
/// to IPVS.
const SERVICES_PER_CHUNK: usize = 16;

/// The IPVS methods. They pass lists as JSON, with the types in `src/kernel/ipvs.ts`, and reject
/// with code `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Returns the IPVS version, or null if IPVS is unavailable. The kernel loads the `ip_vs`
    /// module on demand if it can.
    #[napi(catch_unwind)]
    pub fn ipvs_version<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, Option<String>>> {
        self.run(env, |sockets| match sockets.ipvs() {
            Err(NetlinkError::NotSupported { .. }) => Ok(None),
            client => client?.version().map(Some),
        })
    }

    /// Lists all TCP and UDP services, split into JSON chunks so that parsing does not block the
    /// event loop.
    ///
    /// Rejects with code `NETLINK_INTERRUPTED` if concurrent changes interrupted every dump
    /// attempt.
    #[napi(catch_unwind)]
    pub fn ipvs_services<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, Vec<String>>> {
        self.run(env, |sockets| {
            let services = sockets.ipvs()?.services(&mut |_| {})?;
            services.chunks(SERVICES_PER_CHUNK).map(to_json).collect()
        })
    }

    /// Lists the destinations (real servers) of several IPVS services. The services are given as
    /// one of the JSON strings that `ipvsServices` returned. A service that has since been deleted
    /// has an empty list. Rejects with the same codes as `ipvsServices`.
    #[napi(catch_unwind)]
    pub fn ipvs_destinations<'env>(
        &self,
        env: &'env Env,
        services: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.run(env, move |sockets| {
            let client = sockets.ipvs()?;
            let mut lists = Vec::new();
            for service in parse_json_argument::<Vec<VirtualService>>(&services)? {
                lists.push(client.destinations(&service.key)?);
            }
            to_json(&lists)
        })
    }

    /// Applies operations in order and resolves with the failed ones. A failure does not stop later
    /// operations.
    ///
    /// Rejects with code `INVALID_ARGUMENT` before sending anything. After a `NETLINK_…` error the
    /// kernel's state is unknown.
    #[napi(catch_unwind)]
    pub fn ipvs_apply<'env>(
        &self,
        env: &'env Env,
        operations: String,
    ) -> Result<PromiseRaw<'env, Vec<KernelRejection>>> {
        self.apply(env, operations, |sockets, operations| {
            Ok(sockets.ipvs()?.apply(&operations)?)
        })
    }

    /// Returns the idle timeout of TCP connections, in seconds.
    #[napi(catch_unwind)]
    pub fn ipvs_tcp_timeout<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, |sockets| sockets.ipvs()?.tcp_timeout())
    }

    /// Sets the idle timeout of TCP connections.
    ///
    /// Rejects with code `NETLINK_REFUSED` and `EINVAL` if the value exceeds the kernel's maximum.
    #[napi(catch_unwind)]
    pub fn ipvs_set_tcp_timeout<'env>(
        &self,
        env: &'env Env,
        seconds: u32,
    ) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |sockets| sockets.ipvs()?.set_tcp_timeout(seconds))
    }
}
