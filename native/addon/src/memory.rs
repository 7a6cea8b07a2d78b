//! Controls the memory of the daemon's process outside the JavaScript heap.

use napi_derive::napi;

/// Returns the C heap's free pages to the kernel.
#[napi(catch_unwind)]
#[cfg_attr(test, allow(dead_code, reason = "only Node calls it"))]
pub fn trim_c_heap() {
    navstar_kernel::sys::trim_c_heap();
}
