//! N-API bindings for BPF objects and links. All BPF operations run on one native thread, in call
//! order.
#![cfg_attr(
    test,
    allow(dead_code, reason = "`#[napi]` registers nothing in a test build")
)]

use std::collections::HashMap;
use std::path::Path;

use napi::bindgen_prelude::{PromiseRaw, ToNapiValue};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::BpfError;
use navstar_kernel::bpf::feature::probe_bpf_features;
use navstar_kernel::bpf::link::{is_link_attached, read_pinned_bpf_link};
use navstar_kernel::bpf::map::BpfMapHandle;
use navstar_kernel::bpf::object::{BpfObjectLoadOptions, LoadedBpfObject};
use navstar_kernel::bpf::worker::{BpfHandle, BpfHandleTable, queue_bpf_job};

use crate::bpf_map::BpfMap;
use crate::operation::{AddonError, PromiseSettler, create_promise};

pub(crate) type AddonResult<T> = std::result::Result<T, AddonError>;

impl From<BpfError> for AddonError {
    fn from(error: BpfError) -> Self {
        Self::new(error.code(), error.errno(), &error)
    }
}

/// Runs `work` on the thread that performs all BPF operations and returns a promise of its result.
pub(crate) fn run<T: ToNapiValue + Send + 'static>(
    env: &Env,
    work: impl FnOnce(&mut BpfHandleTable) -> AddonResult<T> + Send + 'static,
) -> Result<PromiseRaw<'_, T>> {
    create_promise(env, |deferred: PromiseSettler<T>| {
        let job = move |registry: &mut BpfHandleTable| {
            deferred.run(|| work(registry));
        };
        Ok(queue_bpf_job(job)?)
    })
}

/// Closes a BPF object or map after all BPF operations that are already queued.
pub(crate) fn close(handle: BpfHandle) {
    // Queuing fails if the BPF worker thread is overloaded or has stopped. The file descriptors
    // then stay open until the process exits.
    drop(queue_bpf_job(move |registry| registry.close(handle)));
}

/// Options for `BpfObject.load`.
#[napi(object)]
pub struct BpfLoadOptions {
    /// The name of a BPF object file that is embedded in the addon, e.g. `l4lb`.
    pub object: String,
    /// The directory in which each map is pinned under its name, e.g. `/sys/fs/bpf/navstar`. It is
    /// created if missing.
    pub pin_directory: String,
    /// Values for the BPF object's load-time constants, by name, e.g. `{ has_set_retval: 1 }`.
    pub constants: HashMap<String, f64>,
    /// Overrides the `max_entries` of maps, by map name.
    pub max_entries: Option<HashMap<String, u32>>,
    /// BPF programs that are not loaded because the kernel does not support them, e.g. `sock_ops`.
    pub left_out: Option<Vec<String>>,
}

/// Identifies a program, the cgroup to attach it to and the pin of the resulting BPF link.
#[napi(object)]
pub struct BpfAttachOptions {
    /// The program's name, e.g. `connect4`.
    pub program: String,
    /// A directory of the cgroup2 file system, e.g. `/sys/fs/cgroup`.
    pub cgroup: String,
    /// The link's pin path, e.g. `/sys/fs/bpf/navstar/link_connect4`. The name must not contain
    /// dots.
    pub link_pin: String,
}

/// Describes a pinned BPF link, the kernel object that keeps a program attached to a cgroup.
#[napi(object)]
pub struct BpfLinkAttachmentStatus {
    /// False if the cgroup that the BPF link was attached to has been removed.
    pub is_attached: bool,
    /// The kernel's id of the attached program.
    pub program_id: u32,
}

/// A loaded BPF object. Its maps are pinned, and its programs are ready to be attached.
#[napi]
pub struct BpfObject {
    pub(crate) handle: BpfHandle,
}

#[napi]
impl BpfObject {
    /// Loads an object. Pinned maps are reused.
    ///
    /// Rejects with code `BPF_PIN_MISMATCH`, `BPF_PIN_MISSING`, `BPF_NOT_BPF_FILE_SYSTEM` or
    /// `BPF_UNKNOWN` before changing anything, or with `BPF_CREATE_MAP` or `BPF_LOAD_PROGRAM`. The
    /// last one includes the tail of the verifier log.
    #[napi(catch_unwind)]
    pub fn load(env: &Env, options: BpfLoadOptions) -> Result<PromiseRaw<'_, BpfObject>> {
        run(env, move |registry| {
            let object = load(&options)?;
            let handle = BpfHandle::allocate();
            registry.insert_object(handle, object);
            Ok(Self { handle })
        })
    }

    /// Returns a new handle to the BPF map with this name. If the map does not exist, every
    /// operation on the handle rejects with code `BPF_CLOSED`.
    #[napi(catch_unwind)]
    pub fn map(&self, env: &Env, name: String) -> Result<BpfMap> {
        let (object, handle) = (self.handle, BpfHandle::allocate());
        let opened = queue_bpf_job(move |registry| {
            if let Ok(Ok(map)) = registry
                .object(object)
                .map(|object| object.map(&name).and_then(BpfMapHandle::try_clone))
            {
                registry.insert_map(handle, map);
            }
        });
        opened.map_err(|error| AddonError::from(error).into_error(env))?;
        Ok(BpfMap::new(handle))
    }

    /// Attaches a program to a cgroup and pins the resulting BPF link. If a link is already pinned
    /// with the same program, maps, constants and cgroup, it is kept. Otherwise it is replaced, and
    /// a program stays attached throughout.
    ///
    /// Rejects with code `BPF_UNKNOWN`, `BPF_ATTACH`, `BPF_PIN` or `BPF_FACTS`. The previous
    /// program then stays attached.
    #[napi(catch_unwind)]
    pub fn attach_cgroup<'env>(
        &self,
        env: &'env Env,
        options: BpfAttachOptions,
    ) -> Result<PromiseRaw<'env, ()>> {
        let handle = self.handle;
        run(env, move |registry| {
            registry.object(handle)?.attach_cgroup(
                &options.program,
                Path::new(&options.cgroup),
                Path::new(&options.link_pin),
            )?;
            Ok(())
        })
    }

    /// True if the pinned BPF link already attaches an identical program to this cgroup, so that
    /// `attachCgroup` would change nothing.
    ///
    /// Rejects with code `BPF_UNKNOWN`, `BPF_ATTACH`, `BPF_PIN` or `BPF_FACTS`.
    #[napi(catch_unwind)]
    pub fn is_attached<'env>(
        &self,
        env: &'env Env,
        options: BpfAttachOptions,
    ) -> Result<PromiseRaw<'env, bool>> {
        let handle = self.handle;
        run(env, move |registry| {
            Ok(registry.object(handle)?.is_attached(
                &options.program,
                Path::new(&options.cgroup),
                Path::new(&options.link_pin),
            )?)
        })
    }

    /// Resolves with the kernel's id of a program. Rejects with code `BPF_UNKNOWN` or `BPF_FACTS`.
    #[napi(catch_unwind)]
    pub fn program_id<'env>(&self, env: &'env Env, name: String) -> Result<PromiseRaw<'env, u32>> {
        let handle = self.handle;
        run(env, move |registry| {
            Ok(registry.object(handle)?.program_id(&name)?)
        })
    }

    /// Closes the object's descriptors. Pinned maps and links remain, so traffic keeps flowing.
    /// Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        close(self.handle);
    }
}

impl Drop for BpfObject {
    fn drop(&mut self) {
        close(self.handle);
    }
}

fn load(options: &BpfLoadOptions) -> AddonResult<LoadedBpfObject> {
    let bytes = navstar_bpf::find_compiled_bpf_object(&options.object).ok_or_else(|| {
        BpfError::Unknown {
            kind: "object",
            name: options.object.clone(),
        }
    })?;
    let constants = options
        .constants
        .iter()
        .map(|(name, value)| Ok((name.clone(), to_integer(name, *value)?)))
        .collect::<AddonResult<_>>()?;
    let object = LoadedBpfObject::load(&BpfObjectLoadOptions {
        name: &options.object,
        bytes,
        pin_directory: Path::new(&options.pin_directory),
        constants: &constants,
        max_entries: options.max_entries.as_ref().unwrap_or(&HashMap::new()),
        skipped_programs: options.left_out.as_deref().unwrap_or_default(),
    })?;
    Ok(object)
}

/// Converts a JavaScript number to an integer. Rejects fractions and values outside 0 to 2^53 - 1.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the range and the fraction are checked first"
)]
fn to_integer(name: &str, value: f64) -> AddonResult<u64> {
    const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;
    if value.fract() == 0.0 && (0.0..=MAX_SAFE_INTEGER).contains(&value) {
        Ok(value as u64)
    } else {
        Err(AddonError {
            code: "BPF_CONSTANT",
            errno: None,
            message: format!("constant {name} is {value}, not a whole number from 0 to 2^53 - 1"),
        })
    }
}

/// Reads a pinned link. Resolves with null if the pin does not exist.
///
/// Rejects with code `BPF_PIN`, `BPF_PIN_KIND` or `BPF_FACTS`.
#[napi(catch_unwind)]
pub fn bpf_link_state(
    env: &Env,
    pin: String,
) -> Result<PromiseRaw<'_, Option<BpfLinkAttachmentStatus>>> {
    run(env, move |_| {
        let state = read_pinned_bpf_link(Path::new(&pin))?;
        Ok(state.map(|state| BpfLinkAttachmentStatus {
            is_attached: state.is_attached,
            program_id: state.program_id,
        }))
    })
}

/// Resolves with true if every path in `pins` is a pinned BPF link that is still attached.
#[napi(catch_unwind)]
pub fn are_bpf_links_attached(env: &Env, pins: Vec<String>) -> Result<PromiseRaw<'_, bool>> {
    run(env, move |_| {
        Ok(pins.iter().all(|pin| is_link_attached(Path::new(pin))))
    })
}

/// Probes the kernel and returns the supported BPF features, e.g. `cgroup/connect4` or
/// `bpf_set_retval`. The probes leave no kernel objects behind.
#[napi(catch_unwind)]
pub fn bpf_features(env: &Env) -> Result<PromiseRaw<'_, Vec<&'static str>>> {
    run(env, |_| Ok(probe_bpf_features()))
}
