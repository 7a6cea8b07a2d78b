//! Reads a consistent snapshot of a table or of a set's elements. A read is repeated until the
//! ruleset generation is the same before and after it.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;

use super::batch::build_nftables_request;
use super::body::NftObjectAttributes;
use super::codes::{chain, message, rule, set, split_table_family};
use super::elements::{self, SetElementDump};
use super::generation::read_ruleset_generation;
use super::operation::NftSetDefinition;
use crate::errno::Errno;
use crate::netlink::{AttributeListBuilder, NetlinkError, NetlinkSocket};

/// The maximum number of attempts for a read during which the ruleset keeps changing.
const MAX_READ_ATTEMPTS: u32 = 64;
/// The table flag `NFT_TABLE_F_DORMANT`, which disables all chains of a table.
const DORMANT: u32 = 1;

/// A table as read from the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedTable {
    /// True if the table is dormant, which means that its chains see no packets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dormant: bool,
    /// All named chains.
    pub chains: Vec<ObservedChain>,
    /// All rules. The rules of each chain are in evaluation order.
    pub rules: Vec<ObservedRule>,
    /// All named sets and maps, without their elements.
    pub sets: Vec<ObservedSet>,
}

/// A chain as read from the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedChain {
    /// The chain's name.
    pub name: String,
    /// The number by which `nft` can delete it, whatever its name is.
    pub handle: u64,
    /// A hash of the type, hook, priority and policy.
    pub hash: String,
    /// True if the chain is a block in a rule.
    #[serde(skip)]
    is_anonymous: bool,
}

/// A rule as read from the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedRule {
    /// The name of the rule's chain.
    pub chain: String,
    /// The chain to which the rule jumps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// A hash of the raw expressions, without the values of counters.
    pub hash: String,
}

/// A set or map as read from the kernel, without its elements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedSet {
    /// The set's name.
    pub name: String,
    /// The number by which `nft` can delete it, whatever its name is.
    pub handle: u64,
    /// True if the set is a literal in a rule.
    #[serde(skip)]
    is_anonymous: bool,
    /// The set's definition.
    #[serde(flatten)]
    pub spec: NftSetDefinition,
}

/// Reads a table; see [`split_table_family`] for its name. Returns `None` if it does not exist.
///
/// # Errors
/// Returns [`NetlinkError::Interrupted`] when it changed during every attempt.
pub fn read_table(
    socket: &mut NetlinkSocket,
    table: &str,
) -> Result<Option<ObservedTable>, NetlinkError> {
    read_consistent(socket, |socket| {
        let Some(flags) = read_table_flags(socket, table)? else {
            return Ok(None);
        };
        let mut chains = dump(socket, message::GETCHAIN, table, decode_chain)?;
        chains.retain(|each| !each.is_anonymous);
        let mut sets = dump(socket, message::GETSET, table, decode_set)?;
        sets.retain(|each| !each.is_anonymous);
        Ok(Some(ObservedTable {
            is_dormant: flags & DORMANT != 0,
            chains,
            rules: dump(socket, message::GETRULE, table, decode_rule)?,
            sets,
        }))
    })
}

/// Reads a consistent snapshot of a set's elements. `lengths` holds the expected key and value
/// lengths in bytes; the value length of a plain set is 0.
///
/// # Errors
/// Returns [`NetlinkError::Malformed`] if the set's key or value length differs.
pub fn read_set_elements(
    socket: &mut NetlinkSocket,
    table: &str,
    set: &str,
    lengths: (u32, u32),
) -> Result<SetElementDump, NetlinkError> {
    let (family, table) = split_table_family(table);
    let target = || {
        let mut attributes = AttributeListBuilder::new();
        attributes.put_text(1, table).put_text(2, set);
        attributes
    };
    read_consistent(socket, |socket| {
        let responses = socket.request(&build_nftables_request(
            family,
            message::GETSET,
            0,
            target(),
        )?)?;
        let response = responses.first();
        let spec = response
            .and_then(|response| decode_set(NftObjectAttributes::from_message(&response.payload)))
            .ok_or(NetlinkError::Malformed { what: "set" })?
            .spec;
        if (spec.key_length, spec.value_length.unwrap_or(0)) != lengths {
            let what = "set: unexpected key or value length";
            return Err(NetlinkError::Malformed { what });
        }
        let messages = socket.dump(&build_nftables_request(
            family,
            message::GETSETELEM,
            0,
            target(),
        )?)?;
        let payloads = messages.iter().map(|message| message.payload.as_slice());
        let dump =
            elements::decode_set_elements(payloads, &spec).ok_or(NetlinkError::Malformed {
                what: "set element",
            })?;
        if has_duplicates(&dump, &spec) {
            return Err(NetlinkError::Interrupted { attempts: 1 });
        }
        Ok(dump)
    })
}

/// Looks up one key with a single request. Returns false if the table or the set does not exist.
///
/// # Errors
/// Returns [`NetlinkError::Refused`] if the key has the wrong length.
pub fn has_set_element(
    socket: &mut NetlinkSocket,
    table: &str,
    set: &str,
    key: &[u8],
) -> Result<bool, NetlinkError> {
    let (family, table) = split_table_family(table);
    let mut attributes = AttributeListBuilder::new();
    attributes.put_text(1, table).put_text(2, set);
    elements::put_key(&mut attributes, key);
    let request = build_nftables_request(family, message::GETSETELEM, 0, attributes)?;
    match socket.request(&request) {
        Ok(_) => Ok(true),
        Err(NetlinkError::Refused { errno, .. }) if errno.0 == libc::ENOENT => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns true if a dump of set elements contains a key twice, which means that the dump also
/// skipped a key. This happens if the kernel resizes the set's hash table during the dump.
/// Duplicates are the only sign of it: the ruleset generation does not change, and the dump is not
/// flagged as interrupted.
fn has_duplicates(dump: &SetElementDump, spec: &NftSetDefinition) -> bool {
    let mut seen = HashSet::with_capacity(dump.keys.len() / spec.record_length().max(1));
    !dump
        .keys
        .chunks_exact(spec.record_length().max(1))
        .all(|key| seen.insert(key))
}

/// Repeats a read until the ruleset generation is the same before and after it, which shows that no
/// transaction was committed in between.
fn read_consistent<T>(
    socket: &mut NetlinkSocket,
    mut read: impl FnMut(&mut NetlinkSocket) -> Result<T, NetlinkError>,
) -> Result<T, NetlinkError> {
    let mut before = read_ruleset_generation(socket)?;
    for _ in 0..MAX_READ_ATTEMPTS {
        let outcome = read(socket);
        let after = read_ruleset_generation(socket)?;
        let is_interrupted = matches!(outcome, Err(NetlinkError::Interrupted { .. }));
        if before == after && !is_interrupted {
            return outcome;
        }
        before = after;
    }
    Err(NetlinkError::Interrupted {
        attempts: MAX_READ_ATTEMPTS,
    })
}

/// Reads a table's flags (`NFTA_TABLE_FLAGS`). Returns `None` if the table does not exist.
fn read_table_flags(socket: &mut NetlinkSocket, table: &str) -> Result<Option<u32>, NetlinkError> {
    let (family, table) = split_table_family(table);
    let mut name = AttributeListBuilder::new();
    name.put_text(1, table);
    match socket.request(&build_nftables_request(family, message::GETTABLE, 0, name)?) {
        Ok(responses) => {
            let body = responses
                .first()
                .map(|each| NftObjectAttributes::from_message(&each.payload));
            Ok(Some(body.and_then(|body| body.u32(2)).unwrap_or(0)))
        }
        Err(NetlinkError::Refused {
            errno: Errno(libc::ENOENT),
            ..
        }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Dumps one kind of object, filtering out any that the kernel returns for other tables.
pub(super) fn dump<T>(
    socket: &mut NetlinkSocket,
    kind: u16,
    table: &str,
    read: impl Fn(NftObjectAttributes<'_>) -> Option<T>,
) -> Result<Vec<T>, NetlinkError> {
    let (family, table) = split_table_family(table);
    let mut filter = AttributeListBuilder::new();
    filter.put_text(1, table);
    let responses = socket.dump(&build_nftables_request(family, kind, 0, filter)?)?;
    responses
        .iter()
        .map(|response| NftObjectAttributes::from_message(&response.payload))
        .filter(|body| body.text(1).as_deref() == Some(table))
        .map(|body| {
            read(body).ok_or(NetlinkError::Malformed {
                what: "nf_tables object",
            })
        })
        .collect()
}

fn decode_chain(body: NftObjectAttributes<'_>) -> Option<ObservedChain> {
    Some(ObservedChain {
        name: body.text(chain::NAME)?,
        handle: body.u64(chain::HANDLE)?,
        hash: hash_of(&[chain::TYPE, chain::HOOK, chain::POLICY].map(|kind| body.nested(kind))),
        is_anonymous: body.u32(chain::FLAGS).unwrap_or(0) & chain::BINDING != 0,
    })
}

fn decode_rule(body: NftObjectAttributes<'_>) -> Option<ObservedRule> {
    let stateless: Vec<_> = body
        .expressions()
        .filter(|(name, _)| name != "counter")
        .collect();
    let verdict = stateless.last().filter(|(name, _)| name == "immediate");
    Some(ObservedRule {
        chain: body.text(rule::CHAIN)?,
        // NFTA_IMMEDIATE_DATA, NFTA_DATA_VERDICT, NFTA_VERDICT_CHAIN
        target: verdict.and_then(|(_, data)| data.nested(2)?.nested(2)?.text(2)),
        hash: hash_of(&stateless),
    })
}

fn hash_of(value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

fn decode_set(body: NftObjectAttributes<'_>) -> Option<ObservedSet> {
    let flags = body.u32(set::FLAGS).unwrap_or(0);
    // Treat a verdict map as a set without values, because this module cannot represent verdicts.
    let has_value = flags & set::MAP != 0 && body.u32(6) != Some(set::DATA_VERDICT);
    Some(ObservedSet {
        name: body.text(set::NAME)?,
        handle: body.u64(set::HANDLE)?,
        is_anonymous: flags & set::ANONYMOUS != 0,
        spec: NftSetDefinition {
            key_length: body.u32(5)?,
            key_type: body.u32(4).unwrap_or(0),
            value_length: has_value.then(|| body.u32(7)).flatten(),
            is_interval: flags & set::INTERVAL != 0,
            is_dynamic: flags & set::EVAL != 0,
            has_timeouts: flags & set::TIMEOUT != 0,
        },
    })
}
