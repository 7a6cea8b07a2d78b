//! The operations of an nf_tables transaction, in the form in which TypeScript sends them.

use serde::{Deserialize, Serialize};

/// The definition of an nftables set or map: the layout of its keys and values, and its flags.
///
/// Keys and values are stored back to back. In a key or value with several fields, such as an
/// address and a port, each field is zero-padded to a multiple of 4 bytes. An element of an
/// interval set has two keys: the inclusive start and the inclusive end of its range.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NftSetDefinition {
    /// The length of a key in bytes, including padding.
    pub key_length: u32,
    /// The `nft` data type of the keys, with 6 bits for each field.
    #[serde(default)]
    pub key_type: u32,
    /// The length in bytes of a map's values, including padding. Plain sets have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_length: Option<u32>,
    /// True if the keys are intervals rather than single values.
    #[serde(default)]
    pub is_interval: bool,
    /// True for a dynamic set: rules add its elements, which then expire.
    #[serde(default)]
    pub is_dynamic: bool,
    /// True if the elements may have a timeout.
    #[serde(default)]
    pub has_timeouts: bool,
}

impl NftSetDefinition {
    /// True for an interval set with a multi-field key, which the kernel matches field by field.
    #[must_use]
    pub fn is_interval_concatenation(&self) -> bool {
        self.is_interval && self.key_type >> 6 != 0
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

/// A change to a table or to the elements of a set.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(
    tag = "kind",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
#[allow(missing_docs, reason = "the variant's documentation covers its fields")]
pub enum TableChange {
    /// Deletes the table and its content. Fails with `ENOENT` if it is missing.
    DeleteTable,
    /// Deletes all elements of a set.
    FlushSet { set: String },
    /// Adds elements. Fails with `EEXIST` only if a key already exists with a different value.
    AddElements(PackedSetElements),
    /// Deletes set elements. Fails with `ENOENT` if one of them is missing.
    DeleteElements(PackedSetElements),
}
