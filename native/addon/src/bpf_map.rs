//! N-API bindings for BPF maps. All operations run on one native thread, in call order.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use napi::bindgen_prelude::{ClassInstance, Function, PromiseRaw, ToNapiValue, Uint8Array};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::BpfError;
use navstar_kernel::bpf::map::BpfMapHandle;
use navstar_kernel::bpf::worker::{BpfHandle, DriftWatch, queue_bpf_job};

use crate::bpf::{close, run};
use crate::operation::{AddonError, PromiseSettler, create_coalescing_callback, create_promise};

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
    /// read. The result also becomes the baseline that [`BpfMap::audit`] uses to detect changes by
    /// other programs.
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

    /// Checks whether another program has changed the BPF map. Resolves with true if the map is
    /// unchanged, meaning that it matches the last dump plus the successful writes through this
    /// handle. Resolves with false if the map differs or was never dumped.
    ///
    /// The check runs only while no other BPF operation is queued. A large map is not read in full
    /// every time, so some changes are detected only by a later check.
    ///
    /// Rejects with code `BPF_MAP` or `BPF_CLOSED`.
    #[napi(catch_unwind)]
    pub fn audit<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, bool>> {
        let handle = self.handle;
        create_promise(env, move |deferred: PromiseSettler<bool>| {
            let done = move |outcome: std::result::Result<bool, BpfError>| {
                deferred.settle(outcome.map_err(AddonError::from));
            };
            Ok(queue_bpf_job(move |registry| {
                registry.audit(handle, Box::new(done));
            })?)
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

/// Audits maps and links periodically on the BPF thread. It does not keep the process alive.
#[napi]
pub struct BpfDriftWatcher {
    handle: BpfHandle,
}

#[napi]
impl BpfDriftWatcher {
    /// Calls `callback` whenever an audit of one of the `maps` fails, or one of the links at
    /// `linkPins` is not attached. `callback` must not throw, and may be called once after `close`.
    ///
    /// Throws with code `BPF_BUSY`.
    #[napi(constructor, catch_unwind)]
    pub fn new(
        env: &Env,
        maps: Vec<ClassInstance<'_, BpfMap>>,
        link_pins: Vec<String>,
        interval_ms: u32,
        callback: Function<'_, (), ()>,
    ) -> Result<Self> {
        let handle = BpfHandle::allocate();
        let watch = DriftWatch {
            maps: maps.into_iter().map(|map| map.handle).collect(),
            link_pins: link_pins.into_iter().map(PathBuf::from).collect(),
            interval: Duration::from_millis(interval_ms.into()),
            on_drift: Arc::new(create_coalescing_callback(&callback)?),
        };
        queue_bpf_job(move |registry| registry.insert_watch(handle, watch))
            .map_err(|error| AddonError::from(error).into_error(env))?;
        Ok(Self { handle })
    }

    /// Stops the audits. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        close(self.handle);
    }
}

impl Drop for BpfDriftWatcher {
    fn drop(&mut self) {
        close(self.handle);
    }
}
