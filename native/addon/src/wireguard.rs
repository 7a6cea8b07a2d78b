//! The `WireGuard` methods of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::wireguard::{self as kernel, WireguardError};

use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, parse_json_argument};

/// The `WireGuard` methods. They pass a device as JSON, and reject with code `WIREGUARD_SYSTEM` or
/// `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Resolves with true if the kernel has `WireGuard`.
    #[napi(catch_unwind)]
    pub fn has_wireguard<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, bool>> {
        self.run(env, |_| Ok::<_, AddonError>(kernel::is_in_kernel()))
    }

    /// Reads the settings and the peers of a device.
    #[napi(catch_unwind)]
    pub fn wireguard_read<'env>(
        &self,
        env: &'env Env,
        name: String,
        is_userspace: bool,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |_| Ok(kernel::read_device(&name, is_userspace)?))
    }

    /// Changes the settings and the peers that `change` lists.
    #[napi(catch_unwind)]
    pub fn wireguard_change<'env>(
        &self,
        env: &'env Env,
        name: String,
        is_userspace: bool,
        change: String,
    ) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |_| {
            let change = parse_json_argument(&change)?;
            kernel::change_device(&name, is_userspace, &change).map_err(AddonError::from)
        })
    }
}

impl From<WireguardError> for AddonError {
    fn from(error: WireguardError) -> Self {
        Self::new("WIREGUARD_SYSTEM", None, &error)
    }
}
