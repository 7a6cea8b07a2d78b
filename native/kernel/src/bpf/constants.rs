//! Encodes the load-time constants of a BPF object file. They are declared as `const volatile`
//! variables in C, and user space sets their values before the verifier runs.

use std::collections::HashMap;

use aya_obj::{ParseError, obj};

use super::BpfError;
use super::object::{BpfObjectLoadOptions, invalid_object};

/// Encodes each constant with the size of its variable, which is 4 or 8 bytes.
pub(super) fn encode_constants(
    options: &BpfObjectLoadOptions<'_>,
    parsed: &mut obj::Object,
) -> Result<Vec<(String, Vec<u8>)>, BpfError> {
    let mut encoded = Vec::new();
    for (name, value) in options.constants {
        let mut bytes = value.to_ne_bytes().to_vec();
        match patch(parsed, name, &bytes) {
            Ok(()) => {}
            Err(ParseError::InvalidGlobalData { sym_size: 4, .. }) => {
                let value = u32::try_from(*value).map_err(|_| BpfError::Object {
                    object: options.name.to_owned(),
                    reason: format!("{value} does not fit the 32-bit constant {name}"),
                })?;
                bytes = value.to_ne_bytes().to_vec();
            }
            Err(ParseError::SymbolNotFound { .. }) => {
                return Err(BpfError::Unknown {
                    kind: "constant",
                    name: name.clone(),
                });
            }
            Err(error) => return Err(invalid_object(options.name, &error)),
        }
        encoded.push((name.clone(), bytes));
    }
    Ok(encoded)
}

fn patch(parsed: &mut obj::Object, name: &str, bytes: &[u8]) -> Result<(), ParseError> {
    parsed.patch_map_data(HashMap::from([(name, (bytes, true))]).into_iter().collect())
}
