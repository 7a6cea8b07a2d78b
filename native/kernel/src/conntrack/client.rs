//! Lists and deletes conntrack entries. The kernel filters each dump as far as it can, and this
//! module then matches the entries exactly.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use super::codec;
use super::entry::{ConnectionTuple, ConntrackEntry, DnatFlowFilter};
use crate::connection::TransportProtocol;
use crate::netlink::{NetlinkError, NetlinkRequest, NetlinkSocket};

/// Up to this many flow filters each get their own conntrack dump. More filters share a dump,
/// because the kernel walks the whole conntrack table for every dump.
const MAX_SEPARATE_DUMPS: usize = 4;

/// Lists the conntrack entries that match any of the filters in `flows`, without duplicates. An
/// entry that is created during the call may be missed.
///
/// Up to four filters get one kernel dump each. A larger number of filters share dumps, which the
/// kernel narrows down by the fields that the filters have in common, such as the backend address.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::dump`].
pub fn list_entries(
    socket: &mut NetlinkSocket,
    flows: &[DnatFlowFilter],
) -> Result<Vec<ConntrackEntry>, NetlinkError> {
    let mut found = Vec::new();
    let mut seen = HashSet::new();
    for group in group_flows(flows) {
        let Some(request) = codec::build_dump_request(&group)? else {
            continue;
        };
        let wanted: HashSet<&DnatFlowFilter> = group.into_iter().collect();
        for message in socket.dump(&request)? {
            let Some(entry) = codec::decode_entry(&message.payload)? else {
                continue;
            };
            let flow = DnatFlowFilter::from_entry(&entry);
            let is_wanted = wanted.contains(&flow) || wanted.contains(&flow.with_any_backend());
            // A dump may contain an entry twice, and an entry may match several flows.
            if is_wanted && seen.insert((entry.protocol, entry.original, entry.zone)) {
                found.push(entry);
            }
        }
    }
    Ok(found)
}

/// Lists the TCP entries that have a translated destination and have not seen a reply.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::dump`].
pub fn list_unreplied_entries(
    socket: &mut NetlinkSocket,
) -> Result<Vec<ConntrackEntry>, NetlinkError> {
    let mut found = Vec::new();
    for message in socket.dump(&codec::build_unreplied_dump_request()?)? {
        found.extend(codec::decode_entry(&message.payload)?.filter(is_unreplied_dnat));
    }
    Ok(found)
}

/// Lists the established TCP connections without NAT that one of `sources` has opened.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::dump`].
pub fn list_direct_connections(
    socket: &mut NetlinkSocket,
    sources: &BTreeSet<IpAddr>,
) -> Result<HashSet<ConnectionTuple>, NetlinkError> {
    let is_exact = sources.len() <= MAX_SEPARATE_DUMPS;
    let mut dumped_families = HashSet::new();
    let mut found = HashSet::new();
    for source in sources {
        let has_own_dump = is_exact && source.is_ipv4();
        if !dumped_families.insert(source.is_ipv4()) && !has_own_dump {
            continue;
        }
        for message in socket.dump(&codec::build_source_dump_request(*source, is_exact)?)? {
            let entry = codec::decode_entry(&message.payload)?.filter(is_direct_connection);
            let tuple = entry.map(|entry| entry.original);
            found.extend(tuple.filter(|tuple| sources.contains(&tuple.source.address)));
        }
    }
    Ok(found)
}

fn is_direct_connection(entry: &ConntrackEntry) -> bool {
    entry.protocol == TransportProtocol::Tcp
        && entry.status & codec::ASSURED != 0
        && !entry.is_over
        && entry.zone == 0
        && entry.reply == entry.original.reversed()
}

/// Deletes the entries of these TCP connections, and returns the number that existed.
///
/// # Errors
/// Returns the same errors as [`delete_entries`].
pub fn untrack_connections(
    socket: &mut NetlinkSocket,
    connections: &[ConnectionTuple],
) -> Result<usize, NetlinkError> {
    let requests = connections.iter().map(codec::build_untrack_request);
    let gone = send_tolerating(socket, requests, libc::ENOENT)?;
    Ok(connections.len().saturating_sub(gone.len()))
}

fn is_unreplied_dnat(entry: &ConntrackEntry) -> bool {
    entry.protocol == TransportProtocol::Tcp
        && entry.status & codec::SEEN_REPLY == 0
        && entry.reply.source != entry.original.destination
}

/// Deletes exactly the entries that match these flows and returns their number. An entry that
/// expires in the meantime is not counted.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::request_all`]; some may have been deleted.
pub fn delete_entries(
    socket: &mut NetlinkSocket,
    flows: &[DnatFlowFilter],
) -> Result<usize, NetlinkError> {
    let found = list_entries(socket, flows)?;
    delete_exact_entries(socket, &found)
}

/// Deletes the matching TCP entries that have a translated destination and have not seen a reply.
///
/// # Errors
/// Returns the same errors as [`delete_entries`].
pub fn delete_unreplied_entries(
    socket: &mut NetlinkSocket,
    flows: &[DnatFlowFilter],
) -> Result<usize, NetlinkError> {
    let mut found = list_entries(socket, flows)?;
    found.retain(is_unreplied_dnat);
    delete_exact_entries(socket, &found)
}

fn delete_exact_entries(
    socket: &mut NetlinkSocket,
    found: &[ConntrackEntry],
) -> Result<usize, NetlinkError> {
    let requests = found.iter().map(codec::build_delete_request);
    let gone = send_tolerating(socket, requests, libc::ENOENT)?;
    Ok(found.len().saturating_sub(gone.len()))
}

/// Splits flow filters into groups, each of which is served by one conntrack dump. All filters in a
/// group have the same protocol and address family.
fn group_flows(flows: &[DnatFlowFilter]) -> Vec<Vec<&DnatFlowFilter>> {
    if flows.len() <= MAX_SEPARATE_DUMPS {
        return flows.iter().map(|flow| vec![flow]).collect();
    }
    let mut group_flows: HashMap<(TransportProtocol, bool), Vec<&DnatFlowFilter>> = HashMap::new();
    for flow in flows {
        group_flows.entry(group_key(flow)).or_default().push(flow);
    }
    group_flows.into_values().collect()
}

fn group_key(flow: &DnatFlowFilter) -> (TransportProtocol, bool) {
    (flow.protocol, flow.original_destination.address.is_ipv4())
}

/// Sends all requests and returns the indexes of those that failed with `tolerated_errno`. Any
/// other error fails the call.
pub(super) fn send_tolerating(
    socket: &mut NetlinkSocket,
    requests: impl Iterator<Item = Result<NetlinkRequest, NetlinkError>>,
    tolerated_errno: i32,
) -> Result<Vec<usize>, NetlinkError> {
    let mut failed = Vec::new();
    for (at, result) in socket.request_all(requests)?.into_iter().enumerate() {
        match result {
            Err(error) if error.errno().0 == tolerated_errno => failed.push(at),
            result => result?,
        }
    }
    Ok(failed)
}
