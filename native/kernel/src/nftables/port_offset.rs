//! Sets the one rule attribute for which nft has no syntax: `NF_NAT_RANGE_PROTO_OFFSET` (ADR 54).
//!
//! With that flag, NAT to a port range derives the new port from the old one, and takes the next
//! free one on a collision. With random ports, a connection would often meet an unrelated one in
//! TIME-WAIT at the server, which then ignores its SYN because of an older timestamp (RFC 6191).

use super::batch::build_nftables_request;
use super::body::NftObjectAttributes;
use super::codes::{expression, message, rule, split_table_family};
use super::table::dump;
use super::transaction::commit_messages;
use crate::netlink::message::NETLINK_FLAG_REPLACE;
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkSocket};

/// The comment with which a rule asks for the flag.
const COMMENT: &[u8] = b"with NF_NAT_RANGE_PROTO_OFFSET\0";
const PROTO_OFFSET: u32 = 1 << 5;
const NFTA_NAT_FLAGS: u16 = 7;

/// Replaces each rule that has the comment with a copy that has the flag.
pub fn set_port_offsets(socket: &mut NetlinkSocket, table: &str) -> Result<(), NetlinkError> {
    let (family, _) = split_table_family(table);
    let rules = dump(socket, message::GETRULE, table, |body| {
        let comment = body.find(rule::USERDATA);
        let is_marked = comment.is_some_and(|found| found.payload.ends_with(COMMENT));
        Some(is_marked.then(|| with_port_offset(body)))
    })?;
    let replacements = rules
        .into_iter()
        .flatten()
        .map(|body| build_nftables_request(family, message::NEWRULE, NETLINK_FLAG_REPLACE, body));
    commit_messages(socket, replacements.collect::<Result<_, _>>()?)
}

fn with_port_offset(body: NftObjectAttributes<'_>) -> AttributeListBuilder {
    let mut copy = body.copy_without(&[rule::EXPRESSIONS, rule::POSITION]);
    copy.nest(rule::EXPRESSIONS, |list| {
        for (name, data) in body.expressions() {
            let mut attributes = data.copy_without(&[]);
            if name == "nat" {
                let flags = data.u32(NFTA_NAT_FLAGS).unwrap_or(0) | PROTO_OFFSET;
                attributes = data.copy_without(&[NFTA_NAT_FLAGS]);
                attributes.put_u32_be(NFTA_NAT_FLAGS, flags);
            }
            list.nest(expression::LIST_ITEM, |item| {
                item.put_text(expression::NAME, &name);
                item.nest(expression::DATA, |nested| nested.append(&attributes));
            });
        }
    });
    copy
}
