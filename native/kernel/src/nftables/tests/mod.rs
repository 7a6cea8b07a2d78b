//! Shared builders for the nf_tables tests. Transaction semantics are tested in `test/contract`,
//! and the effect of our rules on packets in `test/system/conformance`.

mod batches;
mod kernel;

use super::operation::{NftOperation, NftSetDefinition, PackedSetElements, TableChange};

fn operation(action: TableChange) -> NftOperation {
    NftOperation {
        table: "nsv-test".to_owned(),
        action,
    }
}

fn elements(set: &str, spec: &NftSetDefinition, keys: &[u8], values: &[u8]) -> PackedSetElements {
    PackedSetElements {
        timeout_ms: None,
        set: set.to_owned(),
        set_spec: spec.clone(),
        keys: keys.to_vec(),
        values: values.to_vec(),
    }
}

fn add(set: &str, spec: &NftSetDefinition, keys: &[u8], values: &[u8]) -> NftOperation {
    operation(TableChange::AddElements(elements(set, spec, keys, values)))
}

fn remove(set: &str, spec: &NftSetDefinition, keys: &[u8]) -> NftOperation {
    operation(TableChange::DeleteElements(elements(set, spec, keys, &[])))
}

/// A map of one 4-byte number to another.
fn number_map() -> NftSetDefinition {
    NftSetDefinition {
        key_length: 4,
        key_type: 19,
        value_length: Some(4),
        ..NftSetDefinition::default()
    }
}
