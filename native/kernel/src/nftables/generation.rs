//! Reads the ruleset generation, which every committed transaction in a namespace increments.

use super::batch::build_nftables_request;
use super::body::NftObjectAttributes;
use super::codes::{FAMILY_INET, message::GETGEN};
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkSocket};

/// Returns the current generation. While it is unchanged, no transaction has been committed.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::request`].
pub fn read_ruleset_generation(socket: &mut NetlinkSocket) -> Result<u32, NetlinkError> {
    let responses = socket.request(&build_nftables_request(
        FAMILY_INET,
        GETGEN,
        0,
        AttributeListBuilder::new(),
    )?)?;
    responses
        .first()
        .and_then(|response| NftObjectAttributes::from_message(&response.payload).u32(1))
        .ok_or(NetlinkError::Malformed { what: "generation" })
}
