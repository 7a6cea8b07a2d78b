//! Encodes a list of operations as one nfnetlink batch, which the kernel applies atomically.
//!
//! **Source:** `include/uapi/linux/netfilter/nfnetlink.h` (`NFNL_MSG_BATCH_BEGIN`)

use thiserror::Error;

use super::codes::{NFNL_SUBSYS_NFTABLES, message, set, split_table_family};
use super::elements;
use super::encode::put_expressions;
use super::operation::{BaseChainHook, NftOperation, NftSetDefinition, TableChange};
use crate::netlink::message::{ACK, APPEND, CREATE};
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkRequest};

const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// The table flag `NFT_TABLE_F_OWNER`.
const OWNER: u32 = 2;
/// The tag in a set's user data that tells `nft` the byte order of the keys
/// (`NFTNL_UDATA_SET_KEYBYTEORDER`). Value 1 means host byte order, and 0 the key type's default.
const USERDATA_KEY_ORDER: u8 = 0;
/// The tag in a set's user data that tells `nft` the byte order of map values
/// (`NFTNL_UDATA_SET_DATABYTEORDER`).
const USERDATA_VALUE_ORDER: u8 = 1;
/// The `nft` data types that are stored in host byte order: mark and interface index.
const HOST_ORDER_TYPES: [u32; 2] = [19, 20];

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
    let mut batch = EncodedTransaction {
        operations: operations.len(),
        messages: vec![boundary(BATCH_BEGIN)],
        operation_indexes: vec![None],
    };
    for (index, operation) in operations.iter().enumerate() {
        let (kind, flags) = kind(&operation.action);
        let (family, table) = split_table_family(&operation.table);
        let bodies = bodies(table, &operation.action, index)
            .map_err(|reason| InvalidOperationError { index, reason })?;
        for attributes in bodies {
            let reason = "an attribute is too long";
            let message = build_nftables_request(family, kind, flags, attributes);
            let message = message.map_err(|_| InvalidOperationError { index, reason })?;
            batch.messages.push(message);
            batch.operation_indexes.push(Some(index));
        }
    }
    if let Some(last) = batch.messages.last_mut() {
        last.flags |= ACK;
    }
    batch.messages.push(boundary(BATCH_END));
    batch.operation_indexes.push(None);
    Ok(batch)
}

impl EncodedTransaction {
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
        TableChange::AddTable { .. } => (message::NEWTABLE, CREATE),
        TableChange::DeleteTable => (message::DELTABLE, 0),
        TableChange::AddChain { .. } => (message::NEWCHAIN, CREATE),
        TableChange::DeleteChain { .. } => (message::DELCHAIN, 0),
        TableChange::AddRule { .. } => (message::NEWRULE, CREATE | APPEND),
        TableChange::FlushChain { .. } => (message::DELRULE, 0),
        TableChange::AddSet { .. } => (message::NEWSET, CREATE),
        TableChange::DeleteSet { .. } => (message::DELSET, 0),
        TableChange::AddElements(_) => (message::NEWSETELEM, CREATE),
        TableChange::FlushSet { .. } | TableChange::DeleteElements(_) => (message::DELSETELEM, 0),
    }
}

fn bodies(
    table: &str,
    action: &TableChange,
    index: usize,
) -> Result<Vec<AttributeListBuilder>, &'static str> {
    let mut body = AttributeListBuilder::new();
    body.put_text(1, table);
    match action {
        TableChange::AddTable { is_owned } => {
            body.put_u32_be(2, if *is_owned { OWNER } else { 0 });
        }
        TableChange::DeleteTable => {}
        TableChange::AddChain { chain, hook } => {
            body.put_text(3, chain);
            if let Some(hook) = hook {
                put_hook(&mut body, hook);
            }
        }
        TableChange::DeleteChain { chain } => {
            body.put_text(3, chain);
        }
        TableChange::FlushChain { chain } => {
            body.put_text(2, chain);
        }
        TableChange::AddRule { chain, expressions } => {
            body.put_text(2, chain);
            body.nest(4, |list| put_expressions(list, expressions));
        }
        TableChange::AddSet { set, set_spec } => {
            body.put_text(2, set);
            put_set(&mut body, set_spec, index);
        }
        TableChange::DeleteSet { set } | TableChange::FlushSet { set } => {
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

fn put_hook(body: &mut AttributeListBuilder, hook: &BaseChainHook) {
    body.put_text(7, hook.r#type.name());
    body.put_u32_be(5, hook.policy.code());
    body.nest(4, |nested| {
        nested.put_u32_be(1, hook.hook.code());
        nested.put_u32_be(2, hook.priority.cast_unsigned());
    });
}

fn put_set(body: &mut AttributeListBuilder, spec: &NftSetDefinition, index: usize) {
    let is_concatenation = spec.is_interval_concatenation();
    let flags = [
        (spec.is_interval, set::INTERVAL),
        (spec.is_map, set::MAP),
        (is_concatenation, set::CONCAT),
        (spec.is_dynamic, set::TIMEOUT | set::EVAL),
        (spec.has_timeouts, set::TIMEOUT),
    ];
    let flags = flags.iter().fold(
        0,
        |sum, (is_set, flag)| if *is_set { sum | flag } else { sum },
    );
    body.put_u32_be(3, flags)
        .put_u32_be(4, spec.key_type)
        .put_u32_be(5, spec.key_length);
    if spec.is_map {
        body.put_u32_be(6, spec.value_type.unwrap_or(0));
        body.put_u32_be(7, spec.value_length.unwrap_or(0));
    }
    // The kernel requires a set id (`NFTA_SET_ID`) for every new set. Rules in the same batch could
    // use it to refer to an anonymous set.
    body.put_u32_be(10, u32::try_from(index + 1).unwrap_or(u32::MAX));
    if spec.size_hint.is_some() || is_concatenation {
        put_description(body, spec);
    }
    body.put(13, &byte_orders(spec));
}

fn put_description(body: &mut AttributeListBuilder, spec: &NftSetDefinition) {
    body.nest(9, |description| {
        if let Some(size) = spec.size_hint {
            description.put_u32_be(1, size);
        }
        if spec.is_interval_concatenation() {
            description.nest(2, |fields| {
                for length in &spec.key_field_lengths {
                    fields.nest(1, |field| {
                        field.put_u32_be(1, *length);
                    });
                }
            });
        }
    });
}

/// Encodes the byte order of a set's keys and values for the set's user data attribute. The kernel
/// only stores it; `nft list` reads it to print numbers correctly.
fn byte_orders(spec: &NftSetDefinition) -> Vec<u8> {
    let order = |r#type: u32| u32::from(HOST_ORDER_TYPES.contains(&r#type));
    let key = [
        [USERDATA_KEY_ORDER, 4].as_slice(),
        &order(spec.key_type).to_ne_bytes(),
    ]
    .concat();
    match spec.value_type.filter(|_| spec.is_map) {
        None => key,
        Some(value) => [
            &key,
            [USERDATA_VALUE_ORDER, 4].as_slice(),
            &order(value).to_ne_bytes(),
        ]
        .concat(),
    }
}
