//! Finds an attribute by type in an encoded attribute list.

use super::{Attribute, NetlinkError, parse_attributes};

/// Returns the first attribute of this type.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] if a preceding attribute is invalid.
pub fn find_attribute(list: &[u8], kind: u16) -> Result<Option<Attribute<'_>>, NetlinkError> {
    parse_attributes(list)
        .find(|attribute| !matches!(attribute, Ok(other) if other.kind != kind))
        .transpose()
}

/// Like [`find_attribute`], but a missing attribute is an error.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`].
pub fn require_attribute(list: &[u8], kind: u16) -> Result<Attribute<'_>, NetlinkError> {
    find_attribute(list, kind)?.ok_or(NetlinkError::Malformed {
        what: "object: an attribute is missing",
    })
}
