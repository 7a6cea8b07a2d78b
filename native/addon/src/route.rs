//! The rtnetlink methods of `NetworkNamespace`: links, addresses, routes, rules and neighbours.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::offload;
use navstar_kernel::route as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, KernelRejection};

/// The rtnetlink methods. They pass lists as JSON, with the types in `src/kernel/routes.ts`, and
/// reject with code `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Lists all links.
    #[napi(catch_unwind)]
    pub fn links<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(kernel::list_links(sockets.route()?)?))
    }

    /// Reads the MAC address of a veth's far end, or `null` if that is not in another namespace.
    #[napi(catch_unwind)]
    pub fn veth_peer_mac<'env>(
        &self,
        env: &'env Env,
        index: u32,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::read_veth_peer_mac(sockets.route()?, index)?)
        })
    }

    /// Lists the indexes of the links that the default routes use.
    #[napi(catch_unwind)]
    pub fn default_route_links<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| {
            Ok(kernel::list_default_route_links(sockets.route()?)?)
        })
    }

    /// Looks up the routes from `source` to these addresses, and lists the distinct paths. Text
    /// that is not an IP address is skipped.
    #[napi(catch_unwind)]
    pub fn paths<'env>(
        &self,
        env: &'env Env,
        destinations: Vec<String>,
        source: Option<String>,
    ) -> Result<PromiseRaw<'env, String>> {
        let destinations: Vec<_> = destinations
            .into_iter()
            .filter_map(|text| text.parse().ok())
            .collect();
        let source = source.and_then(|text| text.parse().ok());
        self.read(env, move |sockets| {
            Ok(kernel::look_up_paths(
                sockets.route()?,
                &destinations,
                source,
            )?)
        })
    }

    /// Lists the routes of all tables, except those with one of these protocols (`RTPROT_…`).
    #[napi(catch_unwind)]
    pub fn routes_except<'env>(
        &self,
        env: &'env Env,
        protocols: Vec<u8>,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            let mut routes = kernel::list_routes(sockets.route()?, None)?;
            routes.retain(|route| !protocols.contains(&route.protocol));
            Ok(routes)
        })
    }

    /// Lists all IPv4 and IPv6 addresses.
    #[napi(catch_unwind)]
    pub fn addresses<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(kernel::list_addresses(sockets.route()?)?))
    }

    /// Lists the IPv4 and IPv6 routes of all tables, optionally filtered by protocol (`RTPROT_…`).
    #[napi(catch_unwind)]
    pub fn routes<'env>(
        &self,
        env: &'env Env,
        protocol: Option<u8>,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_routes(sockets.route()?, protocol)?)
        })
    }

    /// Lists all IPv4 and IPv6 policy routing rules.
    #[napi(catch_unwind)]
    pub fn rules<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, String>> {
        self.read(env, |sockets| Ok(kernel::list_rules(sockets.route()?)?))
    }

    /// Lists neighbour and FDB entries, optionally only those of the links with these indexes.
    #[napi(catch_unwind)]
    pub fn neighbours<'env>(
        &self,
        env: &'env Env,
        links: Option<Vec<u32>>,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_neighbours(sockets.route()?, links.as_deref())?)
        })
    }

    /// Applies operations in order and resolves with the failed ones. A failure does not stop later
    /// operations. Deleting a missing object fails with `ESRCH`, `ENOENT`, `EADDRNOTAVAIL` or
    /// `ENODEV`.
    ///
    /// Rejects with code `INVALID_ARGUMENT` before sending anything. After a `NETLINK_…` error the
    /// kernel's state is unknown.
    #[napi(catch_unwind)]
    pub fn apply_routes<'env>(
        &self,
        env: &'env Env,
        operations: String,
    ) -> Result<PromiseRaw<'env, Vec<KernelRejection>>> {
        self.apply(env, operations, |sockets, operations| {
            Ok(kernel::apply_rtnetlink_operations(
                sockets.route()?,
                &operations,
            )?)
        })
    }

    /// Returns whether TX checksum offload is enabled on the link. If `change` is given, the
    /// offload is first set to that value.
    ///
    /// Rejects with code `LINK_OFFLOAD` and an `errno`, e.g. `ENODEV`.
    #[napi(catch_unwind)]
    pub fn checksum_offload<'env>(
        &self,
        env: &'env Env,
        link: String,
        change: Option<bool>,
    ) -> Result<PromiseRaw<'env, bool>> {
        self.run(env, move |_| {
            let changed = change.map_or(Ok(()), |is_on| {
                offload::set_tx_checksum_offload(&link, is_on)
            });
            changed
                .and_then(|()| offload::is_checksum_offloaded(&link))
                .map_err(|errno| AddonError {
                    code: "LINK_OFFLOAD",
                    errno: Some(errno),
                    message: format!("checksum offload of {link}: {errno}"),
                })
        })
    }
}
