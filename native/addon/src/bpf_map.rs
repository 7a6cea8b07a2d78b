//! N-API bindings for BPF maps. All operations run on one native thread, in call order.

use std::path::Path;

use napi::bindgen_prelude::{PromiseRaw, ToNapiValue, Uint8Array};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::BpfError;
use navstar_kernel::bpf::map::BpfMapHandle;
use navstar_kernel::bpf::worker::BpfHandle;

use crate::bpf::{close, run};

/// All entries of a map, packed into two buffers.
#[napi(object)]
pub struct PackedBpfMapEntries {
    /// The keys of all map entries, concatenated.
    pub keys: Uint8Array,
    /// The values, concatenated in the order of the keys.
    pub values: Uint8Array,
}

/// An open BPF map. Entries are passed as one buffer of concatenated keys and one of values.
#[napi]
pub struct BpfMap {
    handle: BpfHandle,
}

#[napi]
impl BpfMap {
    /// Opens a pinned map, e.g. `/sys/fs/bpf/navstar/vips`.
    ///
    /// Rejects with code `BPF_PIN_MISSING`, `BPF_PIN_KIND` or `BPF_PIN`.
    #[napi(catch_unwind)]
    pub fn open_pinned(env: &Env, path: String) -> Result<PromiseRaw<'_, BpfMap>> {
        run(env, move |registry| {
            let map = BpfMapHandle::open_pinned(Path::new(&path))?;
            let handle = BpfHandle::allocate();
            registry.insert_map(handle, map);
            Ok(Self { handle })
        })
    }

    /// Writes entries in order, replacing each atomically. Resolves with an empty list if all
    /// writes succeeded, and otherwise with one errno per entry (0 for success).
    ///
    /// Rejects with code `BPF_SHAPE` (nothing was written) or `BPF_CLOSED`.
    #[napi(catch_unwind)]
    pub fn update<'env>(
        &self,
        env: &'env Env,
        keys: Uint8Array,
        values: Uint8Array,
    ) -> Result<PromiseRaw<'env, Vec<i32>>> {
        let (keys, values) = (keys.to_vec(), values.to_vec());
        self.run(env, move |map| map.update(&keys, &values))
    }

    /// Deletes entries in order. Resolves with an empty list if all were deleted, and otherwise
    /// with one errno per key (0 for success, `ENOENT` for a missing key).
    ///
    /// Rejects with code `BPF_SHAPE` (nothing was deleted) or `BPF_CLOSED`.
    #[napi(catch_unwind)]
    pub fn delete<'env>(
        &self,
        env: &'env Env,
        keys: Uint8Array,
    ) -> Result<PromiseRaw<'env, Vec<i32>>> {
        let keys = keys.to_vec();
        self.run(env, move |map| map.delete(&keys))
    }

    /// Reads all entries of the BPF map. Entries may be missed if the map is modified during the
    /// read.
    ///
    /// Rejects with code `BPF_MAP` or `BPF_CLOSED`.
    #[napi(catch_unwind)]
    pub fn dump<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, PackedBpfMapEntries>> {
        self.run(env, |map| {
            map.dump().map(|entries| PackedBpfMapEntries {
                keys: entries.keys.into(),
                values: entries.values.into(),
            })
        })
    }

    /// Closes the map's file descriptor after all queued operations. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        close(self.handle);
    }
}

impl BpfMap {
    pub(crate) fn new(handle: BpfHandle) -> Self {
        Self { handle }
    }

    fn run<'env, T: ToNapiValue + Send + 'static>(
        &self,
        env: &'env Env,
        work: impl FnOnce(&mut BpfMapHandle) -> std::result::Result<T, BpfError> + Send + 'static,
    ) -> Result<PromiseRaw<'env, T>> {
        let handle = self.handle;
        run(env, move |registry| Ok(work(registry.map(handle)?)?))
    }
}

impl Drop for BpfMap {
    fn drop(&mut self) {
        close(self.handle);
    }
}
