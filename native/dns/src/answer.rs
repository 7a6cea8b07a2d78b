//! Resolves a query against the local records, or selects the upstreams to forward it to.
//!
//! The longest matching suffix of the name selects a local zone, an alias or a forwarding rule.
//! Aliases and CNAMEs restart the lookup with the new name. This module performs no I/O: if a CNAME
//! points outside the local zones, the caller resolves the target and calls
//! [`answer_locally`] again.
//!
//! **Source:** RFC 1034 §4.3.2, RFC 2308 §2 (negative answers), RFC 6604 §3 (rcode of a CNAME
//! chain), RFC 8020 and RFC 4592 §2.2.2 (empty non-terminals)

use std::sync::atomic::Ordering;

use crate::message::{DnsMessageSection, DnsResponseBuilder};
use crate::name::{self, DomainName};
use crate::query::{DNS_HEADER_BYTES, DnsQuery, Rcode, flag, read_u16_be, rtype, skip_domain_name};
use crate::records::{AuthoritativeZone, DomainResolutionRule, LocalDnsRecordStore};
use crate::rrset::{RECORD_HEADER_BYTES, RrSet, split_resource_records};

#[cfg(test)]
mod tests;

/// The query types IXFR and AXFR. Zone transfers are refused.
const TRANSFERS: [u16; 2] = [251, 252];

/// The maximum number of names looked up to answer one query. It limits the length of a chain of
/// CNAMEs or domain aliases.
const MAX_CHAIN_LENGTH: usize = 16;

/// When a local CNAME points to an external name, this server resolves that name upstream, but only
/// for these query types. A and AAAA records contain no compressed names, so they can be copied
/// into the client's response unchanged.
const CHASED_TYPES: [u16; 2] = [rtype::A, rtype::AAAA];

/// The result of resolving a CNAME's target through the upstream servers. It is needed when a CNAME
/// in a local zone points to a name outside the local zones.
#[derive(Debug)]
pub struct CnameTargetAnswer {
    name: DomainName,
    rcode: Rcode,
    set: Option<RrSet>,
}

impl CnameTargetAnswer {
    /// Extracts the records of type `rtype` from an upstream server's response for `name`. Any
    /// CNAME records in the response are dropped. The extracted records all get the lowest TTL
    /// found in the answer section.
    #[must_use]
    pub fn parse(name: DomainName, rtype: u16, message: &[u8]) -> Self {
        let rcode = match read_u16_be(message, 2).map(|flags| flags & 15) {
            Some(0) => Rcode::NoError,
            Some(3) => Rcode::NxDomain,
            _ => Rcode::ServFail,
        };
        let mut data = Vec::new();
        let mut min_ttl = u32::MAX;
        let mut at = DNS_HEADER_BYTES + name.wire().len() + 4;
        for _ in 0..read_u16_be(message, 6).unwrap_or(0) {
            let Some(fixed) = skip_domain_name(message, at) else {
                break;
            };
            let Some(head) = message.get(fixed..).and_then(<[u8]>::first_chunk::<10>) else {
                break;
            };
            let [kind_high, kind_low, _, _, ttl @ .., size_high, size_low] = *head;
            at = fixed + head.len() + usize::from(u16::from_be_bytes([size_high, size_low]));
            min_ttl = min_ttl.min(u32::from_be_bytes(ttl));
            let rdata = message.get(fixed + head.len()..at);
            if u16::from_be_bytes([kind_high, kind_low]) == rtype {
                data.extend(rdata.map(<[u8]>::to_vec));
            }
        }
        let set = RrSet::new(rtype, min_ttl, &data, &[]);
        Self { name, rcode, set }
    }

    /// Returns true if the response has a record of the requested type.
    #[must_use]
    pub const fn has_records(&self) -> bool {
        self.set.is_some()
    }
}

/// The result of looking a query up in the local records.
#[derive(Debug, PartialEq, Eq)]
pub enum LocalLookup<'a, Upstreams> {
    /// The response has been written to the output buffer.
    Answered(Rcode),
    /// The queried name is not local. The query must be forwarded to these upstream servers.
    Forward(&'a Upstreams),
    /// The queried name is a local CNAME whose target is outside the local zones. The caller must
    /// resolve that target through these upstream servers.
    ChaseCname(&'a Upstreams, DomainName),
}

/// Looks up a query in the local DNS records. If they can answer it, writes the response to `out`.
///
/// If the result is [`LocalLookup::ChaseCname`], the caller must resolve the CNAME's
/// target through an upstream server. It then calls this function again, with that server's
/// response in `upstream_answer`.
pub fn answer_locally<'a, Upstreams>(
    records: &'a LocalDnsRecordStore<Upstreams>,
    query: &DnsQuery<'_>,
    upstream_answer: Option<&CnameTargetAnswer>,
    out: &mut Vec<u8>,
) -> LocalLookup<'a, Upstreams> {
    answer_as(records, (query, query.name()), upstream_answer, out)
}

/// Like [`answer_locally`], but answers the query with the records of another name, which
/// is given in wire format.
pub fn answer_as<'a, Upstreams>(
    records: &'a LocalDnsRecordStore<Upstreams>,
    (query, first_name): (&DnsQuery<'_>, &[u8]),
    upstream_answer: Option<&CnameTargetAnswer>,
    out: &mut Vec<u8>,
) -> LocalLookup<'a, Upstreams> {
    let mut message = DnsResponseBuilder::start(query, out);
    if query.edns.is_some_and(|edns| edns.version > 0) {
        return LocalLookup::Answered(message.finish(Rcode::BadVers));
    }
    if query.class != 1 || TRANSFERS.contains(&query.rtype) {
        return LocalLookup::Answered(message.finish(Rcode::Refused));
    }
    let mut owner = Owner {
        name_at: DNS_HEADER_BYTES,
        name_bytes: query.name().len(),
        // The zone's apex is no suffix of the queried name if another name is looked up.
        alias_bytes: if first_name == query.name() {
            0
        } else {
            query.name().len()
        },
    };
    let mut visited: Vec<DomainName> = Vec::new();
    let mut renamed: DomainName;
    let mut name = first_name;
    for _ in 0..MAX_CHAIN_LENGTH {
        let next = match records.longest_match(name) {
            Some((origin, DomainResolutionRule::Zone(zone))) => {
                let zone = ZoneLookup {
                    records,
                    zone,
                    origin,
                };
                match zone.write(name, &mut owner, query, &mut message) {
                    Ok(rcode) => return LocalLookup::Answered(message.finish(rcode)),
                    // Stop at a CNAME loop.
                    Err(target) if target.wire() == query.name() || visited.contains(&target) => {
                        None
                    }
                    Err(target) => {
                        visited.push(target.clone());
                        Some(target)
                    }
                }
            }
            Some((suffix, DomainResolutionRule::Alias(target))) => {
                owner.alias_bytes = owner.alias_bytes.max(suffix.len());
                target.replace_suffix(name, suffix)
            }
            // The name is in no local zone, but it may still have local records, such as a PTR
            // record. If it does, answer with them instead of forwarding the query.
            _ if write_records(records, name, query, &owner, &mut message) => None,
            Some((_, DomainResolutionRule::Rule(servers))) if message.is_unanswered() => {
                return LocalLookup::Forward(servers);
            }
            Some((_, DomainResolutionRule::Rule(servers))) => match upstream_answer {
                Some(upstream_answer) if upstream_answer.name.wire() == name => {
                    for record in upstream_answer
                        .set
                        .iter()
                        .flat_map(|set| set.rotated(query.id))
                    {
                        message.push(DnsMessageSection::Answer, owner.name_at, record);
                    }
                    return LocalLookup::Answered(message.finish(upstream_answer.rcode));
                }
                None if query.flags & flag::RD != 0 && CHASED_TYPES.contains(&query.rtype) => {
                    return match name::read_lowercase_name(name) {
                        Some(name) => LocalLookup::ChaseCname(servers, name),
                        None => LocalLookup::Answered(message.finish(Rcode::ServFail)),
                    };
                }
                _ => None,
            },
            _ => None,
        };
        let Some(next) = next else { break };
        renamed = next;
        name = renamed.wire();
    }
    let rcode = if message.is_unanswered() {
        Rcode::Refused
    } else {
        Rcode::NoError
    };
    LocalLookup::Answered(message.finish(rcode))
}

/// Appends the records of `name` that match the query type. Returns false if there are none.
fn write_records<Upstreams>(
    records: &LocalDnsRecordStore<Upstreams>,
    name: &[u8],
    query: &DnsQuery<'_>,
    owner: &Owner,
    message: &mut DnsResponseBuilder<'_>,
) -> bool {
    let sets = records.node(name).map_or(&[][..], |node| &node.sets);
    let mut wanted = sets
        .iter()
        .filter(|set| [set.rtype, rtype::ANY].contains(&query.rtype))
        .peekable();
    let is_known = wanted.peek().is_some();
    for record in wanted.flat_map(|set| set.rotated(query.id)) {
        message.push(DnsMessageSection::Answer, owner.name_at, record);
    }
    is_known
}

/// The offset and length of a DNS name that has already been written to the response. Answer
/// records refer to this name with a compression pointer instead of repeating it.
struct Owner {
    name_at: usize,
    name_bytes: usize,
    /// A domain alias replaces the suffix of a queried name, like a DNAME record. This is the
    /// length in bytes of the original suffix, or 0 if no alias was applied.
    alias_bytes: usize,
}

/// Answers a query from one of the zones for which this server is authoritative.
struct ZoneLookup<'a, Upstreams> {
    records: &'a LocalDnsRecordStore<Upstreams>,
    zone: &'a AuthoritativeZone,
    origin: &'a [u8],
}

impl<Upstreams> ZoneLookup<'_, Upstreams> {
    /// Writes this zone's records for `name` into the response and returns the response code. If
    /// `name` is a CNAME, returns `Err` with the CNAME's target, which the caller looks up next.
    fn write(
        &self,
        name: &[u8],
        owner: &mut Owner,
        query: &DnsQuery<'_>,
        message: &mut DnsResponseBuilder<'_>,
    ) -> Result<Rcode, DomainName> {
        self.zone.queries.fetch_add(1, Ordering::Relaxed);
        message.set_authoritative();
        let written = message.written().len();
        let has_soa = name == self.origin && [rtype::SOA, rtype::ANY].contains(&query.rtype);
        if has_soa {
            message.push(
                DnsMessageSection::Answer,
                owner.name_at,
                &self.soa(self.zone.ttl),
            );
        }
        if write_records(self.records, name, query, owner, message) || has_soa {
            self.add_addresses(query.rtype, written, message);
            return Ok(Rcode::NoError);
        }
        let node = self.records.node(name);
        if let Some(alias) = node.and_then(|node| node.set(rtype::CNAME)) {
            return write_cname(alias, owner, message).map_or(Ok(Rcode::ServFail), Err);
        }
        let exists = node.is_some() || name == self.origin;
        if !exists && !self.zone.is_complete {
            return Ok(Rcode::ServFail);
        }
        let apex_bytes = if owner.alias_bytes > 0 {
            owner.alias_bytes
        } else {
            self.origin.len()
        };
        let apex_at = owner.name_at + owner.name_bytes.saturating_sub(apex_bytes);
        message.push(
            DnsMessageSection::Authority,
            apex_at,
            &self.soa(self.zone.negative_ttl()),
        );
        Ok(if exists {
            Rcode::NoError
        } else {
            Rcode::NxDomain
        })
    }

    fn soa(&self, ttl: u32) -> Box<[u8]> {
        RrSet::new(rtype::SOA, ttl, &[self.zone.soa_data()], &[])
            .map_or_else(Box::default, |set| set.bytes)
    }

    /// Adds the addresses of SRV and NS targets to the additional section, saving the client a
    /// query.
    fn add_addresses(&self, rtype: u16, first_at: usize, message: &mut DnsResponseBuilder<'_>) {
        let target_at = match rtype {
            rtype::SRV => RECORD_HEADER_BYTES + 6,
            rtype::NS => RECORD_HEADER_BYTES,
            _ => return,
        };
        let mut at = first_at;
        let mut targets: Vec<(DomainName, usize)> = Vec::new();
        for record in split_resource_records(message.written().get(first_at..).unwrap_or_default())
        {
            let target = record.get(target_at..).and_then(name::read_lowercase_name);
            if let Some(target) = target.filter(|one| targets.iter().all(|(other, _)| other != one))
            {
                targets.push((target, at + target_at));
            }
            at += record.len();
        }
        for (target, written_at) in targets {
            let sets = self
                .records
                .node(target.wire())
                .map_or(&[][..], |node| &node.sets);
            for set in sets {
                let is_address = matches!(set.rtype, rtype::A | rtype::AAAA);
                if is_address && message.has_room(set.bytes.len()) {
                    for address in set.records() {
                        message.push(DnsMessageSection::Additional, written_at, address);
                    }
                }
            }
        }
    }
}

/// Appends a CNAME record to the response and returns the CNAME's target, or `None` if its RDATA is
/// invalid. `owner` is updated so that the following records get the target as their owner name.
fn write_cname(
    alias: &RrSet,
    owner: &mut Owner,
    message: &mut DnsResponseBuilder<'_>,
) -> Option<DomainName> {
    let record = alias.records().next()?;
    let target = record
        .get(RECORD_HEADER_BYTES..)
        .and_then(name::read_lowercase_name)?;
    let name_at = message.written().len() + RECORD_HEADER_BYTES;
    message.push(DnsMessageSection::Answer, owner.name_at, record);
    *owner = Owner {
        name_at,
        name_bytes: target.wire().len(),
        alias_bytes: 0,
    };
    Some(target)
}
