//! The sysctl methods of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::sysctl::{self as kernel, SysctlError};

use crate::namespace::NetworkNamespace;
use crate::operation::AddonError;

/// The sysctl methods. They reject with code `INVALID_ARGUMENT`, `SYSCTL_SYSTEM` (with `errno`) or
/// `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Reads sysctls by their paths below `/proc/sys/net`, e.g. `ipv4/vs/conntrack`. Resolves with
    /// the values in the same order, and `null` for a sysctl that this kernel does not have.
    #[napi(catch_unwind)]
    pub fn sysctl_read<'env>(
        &self,
        env: &'env Env,
        names: Vec<String>,
    ) -> Result<PromiseRaw<'env, Vec<Option<String>>>> {
        self.run(env, move |_| {
            let texts = names.iter().map(|name| kernel::read(name));
            texts.collect::<std::result::Result<Vec<_>, SysctlError>>()
        })
    }

    /// Writes one sysctl below `/proc/sys/net`.
    #[napi(catch_unwind)]
    pub fn sysctl_write<'env>(
        &self,
        env: &'env Env,
        name: String,
        value: String,
    ) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |_| kernel::write_sysctl_value(&name, &value))
    }
}

impl From<SysctlError> for AddonError {
    fn from(error: SysctlError) -> Self {
        match &error {
            SysctlError::Name { .. } => Self::invalid(error.to_string()),
            SysctlError::System { source, .. } => Self::new("SYSCTL_SYSTEM", Some(*source), &error),
        }
    }
}
