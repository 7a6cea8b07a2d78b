//! Copies a table to one that this socket owns, so that it survives `nft flush ruleset`. `nft` cannot
//! create it, because an owned table ends with the socket of its creator.

use super::batch::build_nftables_request;
use super::body::NftObjectAttributes;
use super::codes::{FAMILY_INET, TABLE, chain, message, rule, set};
use super::table::dump;
use super::transaction::commit_messages;
use crate::netlink::message::{APPEND, CREATE};
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkSocket};

const NFTA_TABLE_FLAGS: u16 = 2;
const NFT_TABLE_F_OWNER: u32 = 2;

/// Atomically replaces the table `target` with a copy of `source`, including its elements. Both are
/// in family inet. The source must have no anonymous sets. Rules that set a TCP option are left out,
/// because the kernel does not accept them in the form in which it dumps them.
///
/// # Errors
/// Returns [`NetlinkError::Refused`] with `EOPNOTSUPP` or `EINVAL` before Linux 5.12, and
/// [`NetlinkError::Interrupted`] if the source has no rules.
pub fn copy_to_owned_table(
    socket: &mut NetlinkSocket,
    source: &str,
    target: &str,
) -> Result<(), NetlinkError> {
    // Adding the table first keeps the deletion from failing.
    let mut objects = Vec::from(
        [message::NEWTABLE, message::DELTABLE, message::NEWTABLE].map(|kind| {
            let mut table = AttributeListBuilder::new();
            table.put_u32_be(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER);
            (kind, table)
        }),
    );
    objects.extend(dump(socket, message::GETCHAIN, source, |body| {
        Some((
            message::NEWCHAIN,
            body.copy_without(&[TABLE, chain::HANDLE]),
        ))
    })?);
    objects.extend(copy_sets(socket, source)?);
    let rules = dump(socket, message::GETRULE, source, |body| {
        let copy = body.copy_without(&[TABLE, rule::HANDLE, rule::POSITION]);
        let is_accepted = body.expressions().all(|(name, _)| name != "exthdr");
        Some(is_accepted.then_some((message::NEWRULE, copy)))
    })?;
    if rules.is_empty() {
        return Err(NetlinkError::Interrupted { attempts: 1 });
    }
    objects.extend(rules.into_iter().flatten());
    let messages = objects.into_iter().map(|(kind, mut body)| {
        body.put_text(TABLE, target);
        build_nftables_request(FAMILY_INET, kind, CREATE | APPEND, body)
    });
    commit_messages(socket, messages.collect::<Result<_, _>>()?)
}

fn copy_sets(
    socket: &mut NetlinkSocket,
    table: &str,
) -> Result<Vec<(u16, AttributeListBuilder)>, NetlinkError> {
    let sets = dump(socket, message::GETSET, table, |body| {
        let omitted = [TABLE, set::HANDLE, set::TYPE, set::COUNT];
        Some((body.text(set::NAME)?, body.copy_without(&omitted)))
    })?;
    let mut objects = Vec::new();
    for (id, (name, mut declaration)) in (1..).zip(sets) {
        declaration.put_u32_be(set::ID, id);
        objects.push((message::NEWSET, declaration));
        let mut filter = AttributeListBuilder::new();
        filter.put_text(TABLE, table).put_text(set::NAME, &name);
        let request = build_nftables_request(FAMILY_INET, message::GETSETELEM, 0, filter)?;
        for part in socket.dump(&request)? {
            let body = NftObjectAttributes::from_message(&part.payload);
            objects.push((message::NEWSETELEM, body.copy_without(&[TABLE])));
        }
    }
    Ok(objects)
}
