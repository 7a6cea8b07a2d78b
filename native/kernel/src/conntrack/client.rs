//! Reads and deletes.

use std::collections::{HashMap, HashSet};

use super::codec;
use super::entry::{Entry, Flow};
use crate::connection::Transport;
use crate::netlink::{NetlinkError, NetlinkSocket, Request};

/// So many flows are asked for one by one: the kernel walks its table each time, but tells little.
const ASKED_ALONE: usize = 4;

/// The entries of these flows, each once. The kernel filters: few flows one by one, many by what
/// they share, e.g. all VIPs of a backend by the backend. An entry that is made meanwhile may be
/// missed.
///
/// # Errors
/// As [`NetlinkSocket::dump`].
pub fn entries(socket: &mut NetlinkSocket, flows: &[Flow]) -> Result<Vec<Entry>, NetlinkError> {
    let mut found = Vec::new();
    let mut seen = HashSet::new();
    for group in groups(flows) {
        let Some(request) = codec::entries_request(&group)? else {
            continue;
        };
        let wanted: HashSet<&Flow> = group.into_iter().collect();
        for message in socket.dump(&request)? {
            let Some(entry) = codec::entry(&message.payload)? else {
                continue;
            };
            let flow = Flow::of(&entry);
            let is_wanted = wanted.contains(&flow) || wanted.contains(&flow.to_anywhere());
            // The kernel may tell an entry twice, and it may be of several flows.
            if is_wanted && seen.insert((entry.protocol, entry.original, entry.zone)) {
                found.push(entry);
            }
        }
    }
    Ok(found)
}

/// The connections of TCP that are sent elsewhere than they are addressed to and that no answer came
/// to yet.
///
/// # Errors
/// As [`NetlinkSocket::dump`].
pub fn unanswered(socket: &mut NetlinkSocket) -> Result<Vec<Entry>, NetlinkError> {
    let mut found = Vec::new();
    for message in socket.dump(&codec::unanswered_request()?)? {
        found.extend(codec::entry(&message.payload)?.filter(is_waiting_elsewhere));
    }
    Ok(found)
}

fn is_waiting_elsewhere(entry: &Entry) -> bool {
    entry.protocol == Transport::Tcp
        && entry.status & codec::SEEN_REPLY == 0
        && entry.reply.source != entry.original.destination
}

/// Deletes the entries of these flows, and no others; tells how many. One that ended by itself
/// meanwhile is not counted.
///
/// # Errors
/// As [`NetlinkSocket::request_all`]; some may have been deleted.
pub fn delete(socket: &mut NetlinkSocket, flows: &[Flow]) -> Result<usize, NetlinkError> {
    let found = entries(socket, flows)?;
    delete_entries(socket, &found)
}

/// Deletes those of [`unanswered`] that belong to these flows; tells how many.
///
/// # Errors
/// As [`delete`].
pub fn delete_unanswered(
    socket: &mut NetlinkSocket,
    flows: &[Flow],
) -> Result<usize, NetlinkError> {
    let mut found = entries(socket, flows)?;
    found.retain(is_waiting_elsewhere);
    delete_entries(socket, &found)
}

fn delete_entries(socket: &mut NetlinkSocket, found: &[Entry]) -> Result<usize, NetlinkError> {
    let requests = found.iter().map(codec::delete_request);
    let gone = carry_out(socket, requests, libc::ENOENT)?;
    Ok(found.len().saturating_sub(gone.len()))
}

/// Flows that are asked for together, all of one protocol and family.
fn groups(flows: &[Flow]) -> Vec<Vec<&Flow>> {
    if flows.len() <= ASKED_ALONE {
        return flows.iter().map(|flow| vec![flow]).collect();
    }
    let mut groups: HashMap<(Transport, bool), Vec<&Flow>> = HashMap::new();
    for flow in flows {
        groups.entry(kind_of(flow)).or_default().push(flow);
    }
    groups.into_values().collect()
}

fn kind_of(flow: &Flow) -> (Transport, bool) {
    (flow.protocol, flow.original_destination.address.is_ipv4())
}

/// Tells which were not done since the kernel refused them with `harmless`, by their places.
pub(super) fn carry_out(
    socket: &mut NetlinkSocket,
    requests: impl Iterator<Item = Result<Request, NetlinkError>>,
    harmless: i32,
) -> Result<Vec<usize>, NetlinkError> {
    let mut undone = Vec::new();
    for (at, result) in socket.request_all(requests)?.into_iter().enumerate() {
        match result {
            Err(error) if error.errno().0 == harmless => undone.push(at),
            result => result?,
        }
    }
    Ok(undone)
}
