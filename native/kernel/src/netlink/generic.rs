//! Generic netlink, whose families are resolved by name at run time instead of having fixed
//! numbers.
//!
//! **Source:** `include/uapi/linux/genetlink.h`

use super::{AttributeListBuilder, NetlinkError, NetlinkRequest, NetlinkSocket, parse_attributes};
use crate::errno::Errno;

/// Length of `struct genlmsghdr`, which precedes the attributes of a message.
pub const HEADER_LENGTH: usize = 4;
/// The id of the generic netlink controller, which resolves family names (`GENL_ID_CTRL`).
const CONTROLLER: u16 = 16;
/// The controller command that looks up a family (`CTRL_CMD_GETFAMILY`).
const GET_FAMILY: u8 = 3;
/// The attribute that holds a family's numeric id (`CTRL_ATTR_FAMILY_ID`).
const FAMILY_ID: u16 = 1;
/// The attribute that holds a family's name (`CTRL_ATTR_FAMILY_NAME`).
const FAMILY_NAME: u16 = 2;

/// Resolves a family name, e.g. `IPVS`, to its id. The kernel loads the family's module if it can.
///
/// # Errors
/// Returns [`NetlinkError::NotSupported`] (`ENOENT`) when this kernel has no such family.
pub fn resolve_family_id(
    socket: &mut NetlinkSocket,
    name: &'static str,
) -> Result<u16, NetlinkError> {
    let responses = socket
        .request(&lookup(name)?)
        .map_err(|error| match error {
            NetlinkError::Refused {
                errno: source @ Errno(libc::ENOENT),
                ..
            } => NetlinkError::NotSupported {
                family: name,
                source,
            },
            other => other,
        })?;
    responses
        .iter()
        .find_map(|response| read_id(&response.payload))
        .ok_or(NetlinkError::Malformed {
            what: "generic netlink family response",
        })
}

/// Builds a request to a family from a command, a protocol version and attributes.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] when an attribute is longer than 65535 bytes.
pub fn build_genl_request(
    family: u16,
    (command, version): (u8, u8),
    attributes: AttributeListBuilder,
) -> Result<NetlinkRequest, NetlinkError> {
    NetlinkRequest::new(family, 0, &[command, version, 0, 0], attributes)
}

fn lookup(name: &str) -> Result<NetlinkRequest, NetlinkError> {
    let mut body = AttributeListBuilder::new();
    body.put_text(FAMILY_NAME, name);
    build_genl_request(CONTROLLER, (GET_FAMILY, 1), body)
}

fn read_id(payload: &[u8]) -> Option<u16> {
    parse_attributes(payload.get(HEADER_LENGTH..)?)
        .map_while(Result::ok)
        .find(|attribute| attribute.kind == FAMILY_ID)?
        .u16()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fresh_namespace::in_test_namespace;
    use crate::netlink::NetlinkProtocol;

    #[test]
    fn encodes_a_family_lookup_like_ipvsadm() {
        // The expected bytes were captured with `strace -xx ipvsadm -Ln` on Linux 6.1.
        let request = lookup("IPVS").unwrap();
        assert_eq!(request.kind, 16);
        assert_eq!(request.payload, b"\x03\x01\0\0\x09\0\x02\0IPVS\0\0\0\0");
    }

    #[test]
    fn decodes_the_family_id() {
        let golden = b"\x01\x02\0\0\x09\0\x02\0IPVS\0\0\0\0\x06\0\x01\0\x1c\0\0\0";
        assert_eq!(read_id(golden), Some(0x1c));
        assert_eq!(read_id(&golden[..20]), None);
        assert_eq!(read_id(&[]), None);
    }

    #[test]
    fn resolves_the_controller_and_rejects_an_unknown_family() {
        in_test_namespace(
            "resolves_the_controller_and_rejects_an_unknown_family",
            || {
                let mut socket = NetlinkSocket::open(NetlinkProtocol::Generic).unwrap();
                assert_eq!(resolve_family_id(&mut socket, "nlctrl"), Ok(CONTROLLER));
                let absent = NetlinkError::NotSupported {
                    family: "NSV_ABSENT",
                    source: Errno(libc::ENOENT),
                };
                assert_eq!(resolve_family_id(&mut socket, "NSV_ABSENT"), Err(absent));
            },
        );
    }
}
