//! Encodes a list of operations as one nfnetlink batch, which the kernel applies atomically.
//!
//! **Source:** `include/uapi/linux/netfilter/nfnetlink.h` (`NFNL_MSG_BATCH_BEGIN`)

use thiserror::Error;

use super::codes::{NFNL_SUBSYS_NFTABLES, message, split_table_family};
use super::elements;
use super::operation::{NftOperation, TableChange};
use crate::netlink::message::{ACK, CREATE};
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkRequest};

const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// The encoded messages of one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedTransaction {
    /// The number of operations in the transaction.
    pub operations: usize,
    /// The begin marker, the messages of each operation, and the end marker.
    pub messages: Vec<NetlinkRequest>,
    /// For each netlink message, the index of the nftables operation that it encodes. `None` for
    /// the messages that begin and end the batch.
    pub operation_indexes: Vec<Option<usize>>,
}

/// An operation that cannot be encoded, e.g. because its buffers do not match its set.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("operation {index}: {reason}")]
pub struct InvalidOperationError {
    /// The operation's position in the transaction.
    pub index: usize,
    /// The problem, e.g. `not a whole number of keys`.
    pub reason: &'static str,
}

/// Encodes operations as a batch.
///
/// # Errors
/// Returns [`InvalidOperationError`].
pub fn encode_batch(
    operations: &[NftOperation],
) -> Result<EncodedTransaction, InvalidOperationError> {
    let mut messages = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let (kind, flags) = kind(&operation.action);
        let (family, table) = split_table_family(&operation.table);
        let bodies = bodies(table, &operation.action)
            .map_err(|reason| InvalidOperationError { index, reason })?;
        for attributes in bodies {
            let reason = "an attribute is too long";
            let message = build_nftables_request(family, kind, flags, attributes);
            let message = message.map_err(|_| InvalidOperationError { index, reason })?;
            messages.push((index, message));
        }
    }
    Ok(EncodedTransaction::new(operations.len(), messages))
}

impl EncodedTransaction {
    /// Frames messages, each of which comes with the index of its operation.
    pub(super) fn new(operations: usize, mut messages: Vec<(usize, NetlinkRequest)>) -> Self {
        if let Some((_, last)) = messages.last_mut() {
            last.flags |= ACK;
        }
        let (operation_indexes, messages) = std::iter::once((None, boundary(BATCH_BEGIN)))
            .chain(messages.into_iter().map(|(index, it)| (Some(index), it)))
            .chain([(None, boundary(BATCH_END))])
            .unzip();
        Self {
            operations,
            messages,
            operation_indexes,
        }
    }

    /// Serializes the batch. Its messages get consecutive sequence numbers, starting at `first`.
    #[must_use]
    pub fn bytes(&self, first: u32, port: u32) -> Vec<u8> {
        let length = self
            .messages
            .iter()
            .map(|message| message.payload.len() + 20)
            .sum();
        let mut bytes = Vec::with_capacity(length);
        for (sequence, message) in (first..).zip(&self.messages) {
            message.write(&mut bytes, sequence, port);
        }
        bytes
    }
}

/// Builds an nf_tables request for a netfilter family (`NFPROTO_…`).
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] when an attribute is longer than 65535 bytes.
pub fn build_nftables_request(
    family: u8,
    kind: u16,
    flags: u16,
    attributes: AttributeListBuilder,
) -> Result<NetlinkRequest, NetlinkError> {
    NetlinkRequest::new(
        NFNL_SUBSYS_NFTABLES << 8 | kind,
        flags,
        &[family, 0, 0, 0],
        attributes,
    )
}

fn boundary(kind: u16) -> NetlinkRequest {
    let [high, low] = NFNL_SUBSYS_NFTABLES.to_be_bytes();
    NetlinkRequest {
        kind,
        flags: 0,
        payload: vec![0, 0, high, low],
    }
}

const fn kind(action: &TableChange) -> (u16, u16) {
    match action {
        TableChange::DeleteTable => (message::DELTABLE, 0),
        TableChange::AddElements(_) => (message::NEWSETELEM, CREATE),
        TableChange::FlushSet { .. } | TableChange::DeleteElements(_) => (message::DELSETELEM, 0),
    }
}

fn bodies(table: &str, action: &TableChange) -> Result<Vec<AttributeListBuilder>, &'static str> {
    let mut body = AttributeListBuilder::new();
    body.put_text(1, table);
    match action {
        TableChange::DeleteTable => {}
        TableChange::FlushSet { set } => {
            body.put_text(2, set);
        }
        TableChange::AddElements(list) | TableChange::DeleteElements(list) => {
            let is_addition = matches!(action, TableChange::AddElements(_));
            return elements::encode_element_messages(list, is_addition, |message| {
                message.put_text(1, table).put_text(2, &list.set);
            });
        }
    }
    Ok(vec![body])
}
