//! Commits a batch and maps the kernel's errors back to the operations that caused them.

use super::batch::EncodedTransaction;
use crate::netlink::{BatchMessageAck, NetlinkError, NetlinkRequest, NetlinkSocket};

/// The largest batch, in bytes, that is sent without enlarging the socket's send buffer.
const DEFAULT_SEND_BYTES: usize = 128 << 10;
/// The number of netlink error replies that fit into a socket's default receive buffer.
const DEFAULT_ERROR_CAPACITY: usize = 64;
/// An estimate of the bytes that one netlink error reply occupies in the socket's receive buffer.
/// It is deliberately high.
const ERROR_BYTES: usize = 2 << 10;
const MAX_BUFFER_BYTES: usize = 1 << 29;

/// Commits a batch atomically and returns one result per operation. If any result is an error, no
/// operation was applied.
///
/// # Errors
/// After `Overrun` or `TimedOut` the outcome is unknown, and the caller must reread the ruleset.
pub fn commit_batch(
    socket: &mut NetlinkSocket,
    batch: &EncodedTransaction,
) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
    let mut results = vec![Ok(()); batch.operations];
    if batch.messages.len() == 2 {
        // The batch has only its begin and end markers, e.g. because all element lists were empty.
        return Ok(results);
    }
    let (first, replies) = exchange(socket, batch)?;
    for BatchMessageAck { sequence, status } in replies {
        let position = sequence.wrapping_sub(first) as usize;
        let owner = batch.operation_indexes.get(position).copied().flatten();
        let outcome = status.into_result();
        let affected = match owner {
            Some(index) => results.get_mut(index..=index).unwrap_or_default(),
            // An error for the whole batch applies to every operation.
            None => results.as_mut_slice(),
        };
        for result in affected.iter_mut().filter(|result| result.is_ok()) {
            result.clone_from(&outcome);
        }
    }
    Ok(results)
}

/// Commits messages atomically, and returns the first error.
pub(super) fn commit_messages(
    socket: &mut NetlinkSocket,
    messages: Vec<NetlinkRequest>,
) -> Result<(), NetlinkError> {
    let batch = EncodedTransaction::new(1, messages.into_iter().map(|it| (0, it)).collect());
    commit_batch(socket, &batch)?.into_iter().collect()
}

fn exchange(
    socket: &mut NetlinkSocket,
    batch: &EncodedTransaction,
) -> Result<(u32, Vec<BatchMessageAck>), NetlinkError> {
    let count = u32::try_from(batch.messages.len()).unwrap_or(u32::MAX);
    let sequences = socket.reserve_sequences(count);
    let first = *sequences.start();
    let bytes = batch.bytes(first, socket.port());
    let size = |bytes: usize| bytes.min(MAX_BUFFER_BYTES);
    let send = (bytes.len() > DEFAULT_SEND_BYTES)
        .then_some(bytes.len())
        .map(size);
    let errors = batch.messages.len();
    let receive = (errors > DEFAULT_ERROR_CAPACITY)
        .then_some(errors * ERROR_BYTES)
        .map(size);
    socket.set_buffers(send, receive)?;
    socket.send_batch(&bytes)?;
    let replies = socket.receive_replies(sequences)?;
    if replies.is_empty() {
        Err(NetlinkError::TimedOut)
    } else {
        Ok((first, replies))
    }
}
