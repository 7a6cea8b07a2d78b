//! The network probes of `NetworkNamespace`.

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::probe as kernel;

use crate::namespace::NetworkNamespace;
use crate::operation::parse_json_argument;

#[napi]
impl NetworkNamespace {
    /// Sends a probe from this namespace. Both are JSON, with the types in `src/kernel/probe.ts`.
    /// Other operations of this handle wait until the probe has ended.
    ///
    /// Rejects with code `INVALID_ARGUMENT` or `NAMESPACE_…`.
    #[napi(catch_unwind)]
    pub fn probe<'env>(&self, env: &'env Env, probe: String) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |_| Ok(kernel::run(&parse_json_argument(&probe)?)))
    }
}
