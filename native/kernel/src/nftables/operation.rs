//! The operations of an nf_tables transaction, in the form in which TypeScript sends them.

use serde::{Deserialize, Serialize};

use super::codes::{ChainType, HookPoint, Policy};
use super::expression::Expression;

/// The hook configuration of a base chain, e.g.
/// `{"type":"nat","hook":"output","priority":-100,"policy":"accept"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BaseChainHook {
    /// The chain type, which determines whether the chain may perform NAT.
    pub r#type: ChainType,
    /// The netfilter hook to register at.
    pub hook: HookPoint,
    /// Chains with lower values run first.
    pub priority: i32,
    /// The verdict for packets that reach the end of the chain.
    pub policy: Policy,
}

/// The definition of an nftables set or map: the layout of its keys and values, and its flags.
///
/// Keys and values are stored back to back. In a key or value with several fields, such as an
/// address and a port, each field is zero-padded to a multiple of 4 bytes. An element of an
/// interval set has two keys: the inclusive start and the inclusive end of its range.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a flag of the kernel's set"
)]
pub struct NftSetDefinition {
    /// The length of a key in bytes, including padding.
    pub key_length: u32,
    /// The `nft` data type of the set's keys, which only affects how `nft list` prints them. For a
    /// concatenated key, the types of its fields are packed into 6 bits each.
    #[serde(default)]
    pub key_type: u32,
    /// The length in bytes of each key field, without padding. Only interval sets with concatenated
    /// keys use it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_field_lengths: Vec<u32>,
    /// The length in bytes of a map's values, including padding. Plain sets have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_length: Option<u32>,
    /// The data type id of values, encoded like `key_type`. Only used with `is_map`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_type: Option<u32>,
    /// True for a map, in which each key has a value.
    #[serde(default)]
    pub is_map: bool,
    /// True if the keys are intervals rather than single values.
    #[serde(default)]
    pub is_interval: bool,
    /// True for a dynamic set: rules add its elements, which then expire. Requires `size_hint`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dynamic: bool,
    /// True if the elements that user space adds may have a timeout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_timeouts: bool,
    /// The maximum number of elements. If set, the kernel allocates a fixed-size hash table;
    /// otherwise the table grows on demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_hint: Option<u32>,
}

impl NftSetDefinition {
    /// True for an interval set with a multi-field key, which the kernel matches field by field.
    #[must_use]
    pub fn is_interval_concatenation(&self) -> bool {
        self.is_interval && self.key_field_lengths.len() > 1
    }

    /// Returns the number of bytes per element in a packed key buffer.
    #[must_use]
    pub fn record_length(&self) -> usize {
        self.key_length as usize * if self.is_interval { 2 } else { 1 }
    }
}

/// The elements to add to or delete from an nftables set, as concatenated keys and values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PackedSetElements {
    /// The set's name.
    pub set: String,
    /// The set's definition. Its key and value lengths are needed to split the buffers into
    /// elements.
    pub set_spec: NftSetDefinition,
    /// The concatenated keys, [`NftSetDefinition::record_length`] bytes each. They are passed as
    /// a buffer, separately from the JSON.
    #[serde(skip)]
    pub keys: Vec<u8>,
    /// The concatenated values, `value_length` bytes each. Only used when adding to a map.
    #[serde(skip)]
    pub values: Vec<u8>,
    /// The time after which the added elements expire. The set needs `has_timeouts`.
    #[serde(default)]
    pub timeout_ms: Option<u64>,
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NftOperation {
    /// The table's name, with the prefix `bridge ` for a table of that family.
    pub table: String,
    /// The change to make in the table.
    #[serde(flatten)]
    pub action: TableChange,
}

/// A change to a table, chain, rule or set.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(
    tag = "kind",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
#[allow(missing_docs, reason = "the variant's documentation covers its fields")]
pub enum TableChange {
    /// Adds the table. Succeeds if it already exists. Only this socket can change or flush an
    /// owned table, which is deleted when the socket closes. Linux has those since 5.12.
    AddTable {
        #[serde(default)]
        is_owned: bool,
    },
    /// Deletes the table and its content. Fails with `ENOENT` if it is missing.
    DeleteTable,
    /// Adds a base chain, or a regular chain if there is no hook. Succeeds if the chain already
    /// exists with the same hook.
    AddChain {
        chain: String,
        hook: Option<BaseChainHook>,
    },
    /// Deletes an empty chain. Fails with `EBUSY` while it is referenced.
    DeleteChain { chain: String },
    /// Deletes all rules of a chain.
    FlushChain { chain: String },
    /// Appends a rule.
    AddRule {
        chain: String,
        expressions: Vec<Expression>,
    },
    /// Adds a set or map. Succeeds if it already exists with the same definition.
    AddSet {
        set: String,
        set_spec: NftSetDefinition,
    },
    /// Deletes a set. Fails with `EBUSY` while a rule refers to it.
    DeleteSet { set: String },
    /// Deletes all elements of a set.
    FlushSet { set: String },
    /// Adds elements. Fails with `EEXIST` only if a key already exists with a different value.
    AddElements(PackedSetElements),
    /// Deletes set elements. Fails with `ENOENT` if one of them is missing.
    DeleteElements(PackedSetElements),
}
