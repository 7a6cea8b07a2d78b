//! The XFRM (`IPsec`) methods of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::xfrm as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::KernelRejection;

/// The XFRM methods. They pass lists as JSON, with the types in `src/kernel/xfrm.ts`, except that
/// encryption keys are arrays of bytes. They reject with code `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Lists the ESP security associations with this request id.
    #[napi(catch_unwind)]
    pub fn esp_states<'env>(
        &self,
        env: &'env Env,
        request_id: u32,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_security_associations(
                sockets.xfrm()?,
                request_id,
            )?)
        })
    }

    /// Lists the security policies that select UDP packets to this port.
    #[napi(catch_unwind)]
    pub fn esp_policies<'env>(
        &self,
        env: &'env Env,
        port: u16,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_policies(sockets.xfrm()?, port)?)
        })
    }

    /// Applies operations in order and resolves with the failed ones. A failure does not stop later
    /// operations.
    ///
    /// Rejects with code `INVALID_ARGUMENT` before sending anything.
    #[napi(catch_unwind)]
    pub fn xfrm_apply<'env>(
        &self,
        env: &'env Env,
        operations: String,
    ) -> Result<PromiseRaw<'env, Vec<KernelRejection>>> {
        self.apply(env, operations, |sockets, operations| {
            Ok(kernel::apply_xfrm_operations(sockets.xfrm()?, &operations)?)
        })
    }
}
