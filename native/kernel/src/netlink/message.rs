//! Netlink message framing: the 16-byte header, acknowledgements and the extended ack.
//!
//! **Source:** `include/uapi/linux/netlink.h` (`struct nlmsghdr`, `struct nlmsgerr`, `enum
//! nlmsgerr_attrs`)

use super::attribute::{align_to_four_bytes, parse_attributes};
use super::{AttributeListBuilder, NetlinkError};
use crate::errno::Errno;

/// Length of `struct nlmsghdr`.
pub const HEADER_LENGTH: usize = 16;
/// `NLMSG_ERROR`, the message type of both acknowledgements and errors.
pub const MESSAGE_TYPE_ERROR: u16 = 2;
/// `NLMSG_DONE`, the message type that ends a dump.
pub const KIND_DONE: u16 = 3;

/// `NLM_F_REQUEST`: the message is a request.
pub const NETLINK_FLAG_REQUEST: u16 = 0x01;
/// `NLM_F_MULTI`: the message is part of a multipart response.
pub const NETLINK_FLAG_MULTIPART: u16 = 0x02;
/// `NLM_F_ACK`: the kernel should acknowledge the request.
pub const ACK: u16 = 0x04;
/// `NLM_F_DUMP_INTR`: a concurrent change made the dump inconsistent.
pub const NETLINK_FLAG_DUMP_INTERRUPTED: u16 = 0x10;
/// `NLM_F_DUMP`: return all matching objects.
pub const DUMP: u16 = 0x300;
/// `NLM_F_REPLACE`: replace an existing object.
pub const NETLINK_FLAG_REPLACE: u16 = 0x100;
/// `NLM_F_EXCL`: fail if the object already exists.
pub const NETLINK_FLAG_EXCLUSIVE: u16 = 0x200;
/// `NLM_F_CREATE`: create the object if it does not exist.
pub const CREATE: u16 = 0x400;
const CAPPED: u16 = 0x100;
const ACK_ATTRIBUTES: u16 = 0x200;
const EXTENDED_ACK_TEXT: u16 = 1;

/// An outgoing message. The socket adds the sequence number and port when sending it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkRequest {
    /// Message kind, e.g. `RTM_NEWROUTE`.
    pub kind: u16,
    /// Flags in addition to `NETLINK_FLAG_REQUEST`, which is always set.
    pub flags: u16,
    /// The family-specific header, followed by attributes.
    pub payload: Vec<u8>,
}

impl NetlinkRequest {
    /// Builds a request from a family-specific header and attributes.
    ///
    /// # Errors
    /// Returns the same errors as [`AttributeListBuilder::into_bytes`].
    pub fn new(
        kind: u16,
        flags: u16,
        header: &[u8],
        attributes: AttributeListBuilder,
    ) -> Result<Self, NetlinkError> {
        let mut payload = header.to_vec();
        payload.resize(align_to_four_bytes(payload.len()), 0);
        payload.extend_from_slice(&attributes.into_bytes()?);
        Ok(Self {
            kind,
            flags,
            payload,
        })
    }

    /// Appends the framed request to `buffer`, padded to 4 bytes.
    pub fn write(&self, buffer: &mut Vec<u8>, sequence: u32, port: u32) {
        let length = HEADER_LENGTH + self.payload.len();
        buffer.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_ne_bytes());
        buffer.extend_from_slice(&self.kind.to_ne_bytes());
        buffer.extend_from_slice(&(self.flags | NETLINK_FLAG_REQUEST).to_ne_bytes());
        buffer.extend_from_slice(&sequence.to_ne_bytes());
        buffer.extend_from_slice(&port.to_ne_bytes());
        buffer.extend_from_slice(&self.payload);
        buffer.resize(align_to_four_bytes(buffer.len()), 0);
    }
}

/// A received netlink message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkMessage {
    /// The message type (`nlmsg_type`).
    pub kind: u16,
    /// Flags, e.g. [`NETLINK_FLAG_MULTIPART`].
    pub flags: u16,
    /// The sequence number of the request that caused this response or notification.
    pub sequence: u32,
    /// The netlink port id (`nlmsg_pid`) of the socket that sent the request. In a notification, it
    /// identifies the socket that made the change, or is 0 for the kernel.
    pub port: u32,
    /// The family-specific header, followed by attributes.
    pub payload: Vec<u8>,
}

/// Splits a datagram into messages. An invalid length yields one error and ends the iteration.
pub fn split_messages(
    datagram: &[u8],
) -> impl Iterator<Item = Result<NetlinkMessage, NetlinkError>> + '_ {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some((message, length)) = first_message(rest) else {
            rest = &[];
            return Some(Err(NetlinkError::Malformed {
                what: "message length",
            }));
        };
        rest = rest.get(align_to_four_bytes(length)..).unwrap_or_default();
        Some(Ok(message))
    })
}

fn first_message(bytes: &[u8]) -> Option<(NetlinkMessage, usize)> {
    let (header, _) = bytes.split_first_chunk::<HEADER_LENGTH>()?;
    let &[
        l0,
        l1,
        l2,
        l3,
        k0,
        k1,
        f0,
        f1,
        s0,
        s1,
        s2,
        s3,
        p0,
        p1,
        p2,
        p3,
    ] = header;
    let length = usize::try_from(u32::from_ne_bytes([l0, l1, l2, l3])).ok()?;
    let message = NetlinkMessage {
        kind: u16::from_ne_bytes([k0, k1]),
        flags: u16::from_ne_bytes([f0, f1]),
        sequence: u32::from_ne_bytes([s0, s1, s2, s3]),
        port: u32::from_ne_bytes([p0, p1, p2, p3]),
        payload: bytes.get(HEADER_LENGTH..length)?.to_vec(),
    };
    Some((message, length))
}

/// The status in an `NLMSG_ERROR` or `NLMSG_DONE` message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AckStatus {
    /// The kernel's errno, or 0 for success.
    pub errno: Errno,
    /// The text of the extended ack, if any.
    pub message: Option<String>,
}

impl AckStatus {
    /// Converts the status to a `Result`.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Refused`] unless the errno is 0.
    pub fn into_result(self) -> Result<(), NetlinkError> {
        if self.errno.0 == 0 {
            return Ok(());
        }
        Err(NetlinkError::Refused {
            errno: self.errno,
            message: self.message,
        })
    }
}

/// Decodes the status of a [`MESSAGE_TYPE_ERROR`] or [`KIND_DONE`] message.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] if an error message is too short. An empty done message,
/// which some kernels send, counts as success.
pub fn decode_ack_status(message: &NetlinkMessage) -> Result<AckStatus, NetlinkError> {
    let Some((code, rest)) = message.payload.split_first_chunk::<4>() else {
        if message.kind == KIND_DONE {
            return Ok(AckStatus {
                errno: Errno(0),
                message: None,
            });
        }
        return Err(NetlinkError::Malformed {
            what: "acknowledgement",
        });
    };
    let errno = Errno(i32::from_ne_bytes(*code).saturating_neg());
    let has_attributes = message.flags & ACK_ATTRIBUTES != 0;
    let text = has_attributes
        .then(|| extended_text(message, rest))
        .flatten();
    Ok(AckStatus {
        errno,
        message: text,
    })
}

/// Extracts the kernel's error text (extended ack) from a netlink error message. The text follows a
/// copy of the failed request. If `NLM_F_CAPPED` is set, that copy is only the request's header.
fn extended_text(message: &NetlinkMessage, rest: &[u8]) -> Option<String> {
    let skipped = if message.kind == KIND_DONE {
        0
    } else if message.flags & CAPPED != 0 {
        HEADER_LENGTH
    } else {
        let length = rest
            .first_chunk::<4>()
            .map(|bytes| u32::from_ne_bytes(*bytes))?;
        align_to_four_bytes(usize::try_from(length).ok()?)
    };
    parse_attributes(rest.get(skipped..)?)
        .filter_map(Result::ok)
        .find(|attribute| attribute.kind == EXTENDED_ACK_TEXT)
        .and_then(|attribute| attribute.text().ok().map(str::to_owned))
}
