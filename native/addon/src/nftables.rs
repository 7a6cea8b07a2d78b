//! The nf_tables methods of `NetworkNamespace`.

use napi::bindgen_prelude::{Float64Array, PromiseRaw, Uint8Array};
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::errno::Errno;
use navstar_kernel::nftables::{self as kernel, LoadError, NftOperation, TableChange};

use crate::namespace::NetworkNamespace;
use crate::operation::{
    AddonError, KernelRejection, collect_rejected_operations, parse_json_argument,
};

/// The elements of an nftables set, packed into buffers in no particular order.
#[napi(object, object_from_js = false)]
pub struct NftElements {
    /// The keys of all set elements, concatenated. In an interval set, each element consists of its
    /// first and last key.
    pub keys: Uint8Array,
    /// The concatenated values of a map. Empty for a plain set.
    pub values: Uint8Array,
    /// For each set element, the number of times that a rule has added it or restarted its timeout.
    /// Only dynamic sets, which rules fill while processing packets, have these counters.
    pub counts: Option<Float64Array>,
}

/// The nf_tables methods. They reject with code `NETLINK_…` or `NAMESPACE_…`.
#[napi]
impl NetworkNamespace {
    /// Returns the ruleset generation, which every transaction in this namespace increments.
    #[napi(catch_unwind)]
    pub fn nft_generation<'env>(&self, env: &'env Env) -> Result<PromiseRaw<'env, u32>> {
        self.run(env, |sockets| {
            kernel::read_ruleset_generation(sockets.netfilter()?)
        })
    }

    /// Reads a table without its set elements. Resolves with JSON of the type in
    /// `src/kernel/nftables.ts`, which is `null` if the table does not exist.
    ///
    /// Rejects with code `NETLINK_INTERRUPTED` if the table changed during every read attempt.
    #[napi(catch_unwind)]
    pub fn nft_table<'env>(
        &self,
        env: &'env Env,
        table: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::read_table(sockets.netfilter()?, &table)?)
        })
    }

    /// Loads a script with `nft`. Resolves with `table` as the script has left it, like `nftTable`.
    ///
    /// Rejects with code `NFT_PROCESS` or `NFT_REJECTED` if nothing has changed.
    #[napi(catch_unwind)]
    pub fn nft_load<'env>(
        &self,
        env: &'env Env,
        table: String,
        script: String,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::load_script(sockets, &table, &script)?)
        })
    }

    /// Validates a script with `nft --check`. Rejects with code `NFT_PROCESS` or `NFT_REJECTED`.
    #[napi(catch_unwind)]
    pub fn nft_check<'env>(&self, env: &'env Env, script: String) -> Result<PromiseRaw<'env, ()>> {
        self.run(env, move |_| kernel::check_script(&script))
    }

    /// Reads a consistent snapshot of a set's elements. `valueLength` is 0 for a plain set.
    ///
    /// Rejects with code `NETLINK_MALFORMED` if the set's key or value length differs.
    #[napi(catch_unwind)]
    pub fn nft_elements<'env>(
        &self,
        env: &'env Env,
        table: String,
        set: String,
        key_length: u32,
        value_length: u32,
    ) -> Result<PromiseRaw<'env, NftElements>> {
        self.run(env, move |sockets| {
            let lengths = (key_length, value_length);
            let dump = kernel::read_set_elements(sockets.netfilter()?, &table, &set, lengths)?;
            Ok::<_, AddonError>(NftElements {
                keys: dump.keys.into(),
                values: dump.values.into(),
                counts: (!dump.counts.is_empty()).then(|| counts(&dump.counts)),
            })
        })
    }

    /// Applies a list of nftables operations in one atomic transaction, and resolves with those
    /// that the kernel rejected. `operations` is the list as JSON. Set elements are passed
    /// separately: for each operation that adds or deletes elements, `elements` holds one buffer of
    /// keys and one of values.
    ///
    /// Rejects with code `INVALID_ARGUMENT` before sending anything. After `NETLINK_OVERRUN` or
    /// `NETLINK_TIMED_OUT` it is unknown whether the transaction was committed.
    #[napi(catch_unwind)]
    pub fn nft_transaction<'env>(
        &self,
        env: &'env Env,
        operations: String,
        elements: Vec<Uint8Array>,
    ) -> Result<PromiseRaw<'env, Vec<KernelRejection>>> {
        let elements: Vec<Vec<u8>> = elements.iter().map(|bytes| bytes.to_vec()).collect();
        self.run(env, move |sockets| {
            let mut elements = elements.into_iter();
            let mut operations: Vec<NftOperation> = parse_json_argument(&operations)?;
            for operation in &mut operations {
                if let TableChange::AddElements(list) | TableChange::DeleteElements(list) =
                    &mut operation.action
                {
                    list.keys = elements.next().unwrap_or_default();
                    list.values = elements.next().unwrap_or_default();
                }
            }
            let batch = kernel::encode_batch(&operations)
                .map_err(|error| AddonError::invalid(error.to_string()))?;
            let results = kernel::commit_batch(sockets.netfilter()?, &batch)?;
            Ok::<_, AddonError>(collect_rejected_operations(results))
        })
    }
}

impl From<LoadError> for AddonError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Process(ref cause) => {
                Self::new("NFT_PROCESS", cause.raw_os_error().map(Errno), &error)
            }
            LoadError::Rejected(_) => Self::new("NFT_REJECTED", None, &error),
            LoadError::Netlink(cause) => cause.into(),
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "JavaScript numbers are doubles")]
fn counts(counts: &[u64]) -> Float64Array {
    counts
        .iter()
        .map(|&count| count as f64)
        .collect::<Vec<_>>()
        .into()
}
