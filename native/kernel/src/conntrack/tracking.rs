//! Creates conntrack entries for connections that were established before tracking was enabled.

use super::client::send_tolerating;
use super::codec;
use super::entry::{ConnectionTuple, ConntrackEntry};
use crate::netlink::{NetlinkError, NetlinkSocket};

/// Creates conntrack entries for established TCP connections without NAT, and returns the number
/// created. A connection is skipped if conntrack already has an entry for an open connection with
/// the same addresses and ports.
///
/// If that entry belongs to a closed connection, it is deleted first. Conntrack would otherwise
/// apply it to the replies, which would break the established connection.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::request_all`]. Some entries may already have been
/// created.
pub fn track_established_connections(
    socket: &mut NetlinkSocket,
    connections: &[ConnectionTuple],
    timeout_seconds: u32,
) -> Result<usize, NetlinkError> {
    let mut skipped = 0;
    let mut retries = Vec::new();
    for tuple in insert(socket, connections, timeout_seconds)? {
        if delete_closed_conflicts(socket, &tuple)? {
            retries.push(tuple);
        } else {
            skipped += 1;
        }
    }
    skipped += insert(socket, &retries, timeout_seconds)?.len();
    Ok(connections.len().saturating_sub(skipped))
}

/// Creates conntrack entries for the connections, and returns those that conflict with an existing
/// entry.
fn insert(
    socket: &mut NetlinkSocket,
    connections: &[ConnectionTuple],
    timeout_seconds: u32,
) -> Result<Vec<ConnectionTuple>, NetlinkError> {
    let requests = connections
        .iter()
        .map(|tuple| codec::build_create_request(tuple, timeout_seconds));
    let refused = send_tolerating(socket, requests, libc::EEXIST)?;
    let refused = refused.iter().filter_map(|&at| connections.get(at));
    Ok(refused.copied().collect())
}

/// Deletes conntrack entries of closed connections that have the same addresses and ports as
/// `connection`, in either direction. Returns true if there were any.
fn delete_closed_conflicts(
    socket: &mut NetlinkSocket,
    connection: &ConnectionTuple,
) -> Result<bool, NetlinkError> {
    let mut has_deleted = false;
    for direction in [*connection, connection.reversed()] {
        let Some(conflict) = find_by_tuple(socket, &direction)?.filter(|entry| entry.is_over)
        else {
            continue;
        };
        // Ignore `ENOENT`: a conntrack entry that has just expired no longer conflicts.
        send_tolerating(
            socket,
            [codec::build_delete_request(&conflict)].into_iter(),
            libc::ENOENT,
        )?;
        has_deleted = true;
    }
    Ok(has_deleted)
}

/// Finds the entry that has this tuple in either direction.
fn find_by_tuple(
    socket: &mut NetlinkSocket,
    direction: &ConnectionTuple,
) -> Result<Option<ConntrackEntry>, NetlinkError> {
    match socket.request(&codec::build_lookup_request(direction)?) {
        Ok(messages) => messages
            .first()
            .map_or(Ok(None), |message| codec::decode_entry(&message.payload)),
        Err(NetlinkError::Refused { errno, .. }) if errno.0 == libc::ENOENT => Ok(None),
        Err(error) => Err(error),
    }
}
