//! Answers a single-label query such as `db` with the records of `db.<cluster domain>` (ADR 32).
//!
//! Resolvers try the bare name and their search domains in different orders, and systemd-resolved
//! tries them in parallel. The position in a search list therefore cannot keep a short name from
//! hiding an outside name. Instead, this server first asks its upstreams for every name that the
//! host's search path would produce, and uses the short name only if none of them has an address.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::answer::CnameTargetAnswer;
use crate::forward::{CachingForwarder, UpstreamServerList};
use crate::name::{DomainName, ROOT, iter_name_suffixes, read_lowercase_name};
use crate::query::{DnsQuery, build_query, rtype};
use crate::records::DomainResolutionRule;
use crate::rrset::RECORD_HEADER_BYTES;
use crate::shared_zones::SharedName;
use crate::zone_store::{ZoneStore, find_bypass_upstreams};

const ADDRESS_TYPES: [u16; 2] = [rtype::A, rtype::AAAA];

/// A queried label that has records in the cluster's domain.
pub struct ShortName {
    /// The label's name in the cluster's domain.
    pub target: DomainName,
    /// The outside names that the label can also stand for, each with the upstreams that know it.
    rivals: Vec<(DomainName, Arc<UpstreamServerList>)>,
}

impl ShortName {
    /// Returns the short name that an address query asks for, or `None` for any other query.
    #[must_use]
    pub fn find(records: &ZoneStore, query: &DnsQuery<'_>) -> Option<Self> {
        let path = records.search_path.as_ref()?;
        let name = query.name();
        let suffix = name.get(usize::from(*name.first()?) + 1..)?;
        let is_searched = suffix == ROOT || suffix == path.search_domain.wire();
        if !is_searched || !ADDRESS_TYPES.contains(&query.rtype) {
            return None;
        }
        let target = path.cluster_domain.replace_suffix(name, suffix)?;
        records.node(target.wire())?.set(rtype::CNAME)?;
        let root = read_lowercase_name(ROOT)?;
        let mut rivals = Vec::new();
        for domain in path.host_domains.iter().chain([&root]) {
            let rival = domain.replace_suffix(name, suffix)?;
            let upstreams = match records.longest_match(rival.wire()) {
                // systemd-resolved would answer a single label only after its LLMNR timeout.
                Some((_, DomainResolutionRule::Rule(rule)))
                    if *domain == root && rule.upstreams.is_resolved_stub() =>
                {
                    find_bypass_upstreams(records)
                }
                Some((_, DomainResolutionRule::Rule(rule))) => Some(Arc::clone(&rule.upstreams)),
                // One of this server's own names, such as `localhost`, takes precedence too.
                Some(_) if has_address(records, &rival) => return None,
                _ => SharedName::find(records, rival.wire()).map(|shared| shared.upstreams),
            };
            rivals.extend(upstreams.map(|upstreams| (rival, upstreams)));
        }
        Some(Self { target, rivals })
    }

    /// Returns true if the name belongs to one namespace, while the containers of another project on
    /// this host mean their own service by it. Docker forwards their queries from the host's address.
    #[must_use]
    pub fn is_ambiguous(&self, records: &ZoneStore) -> bool {
        let target = self.target.wire();
        let alias = records.node(target).and_then(|node| node.set(rtype::CNAME));
        let full = alias.and_then(|set| set.records().next()?.get(RECORD_HEADER_BYTES..));
        let owner = full.and_then(|full| iter_name_suffixes(full).nth(1));
        let (Some(owner), Some(domain)) = (owner, iter_name_suffixes(target).nth(1)) else {
            return false;
        };
        let label = first_label(target);
        records.scopes.iter().any(|(scope, names)| {
            let scope = first_label(scope.wire());
            // The owner is a DNS label, in which an underscore has become a hyphen.
            let as_label = scope
                .iter()
                .map(|byte| if *byte == b'_' { b'-' } else { *byte });
            !as_label.eq(first_label(owner).iter().copied())
                && (names
                    .iter()
                    .any(|name| name.wire().strip_suffix(ROOT) == Some(label))
                    || records.has_records(&[label, scope, domain].concat()))
        })
    }

    /// Returns true if one of the short name's outside names has an address. While the upstreams are
    /// down, only their cached answers count, so that the cluster's names keep working without delay.
    pub(crate) async fn hides_outside_name(
        &self,
        forwarder: &Arc<CachingForwarder>,
        client: IpAddr,
    ) -> bool {
        let mut lookups = JoinSet::new();
        for (name, upstreams) in &self.rivals {
            for rtype in ADDRESS_TYPES {
                let (name, upstreams) = (name.clone(), Arc::clone(upstreams));
                let forwarder = Arc::clone(forwarder);
                lookups.spawn(async move {
                    let packet = build_query(&name, rtype);
                    let answer = forwarder
                        .resolve_unless_down(&packet, client, &upstreams)
                        .await;
                    CnameTargetAnswer::parse(name, rtype, &answer).has_records()
                });
            }
        }
        while let Some(result) = lookups.join_next().await {
            if result.unwrap_or(false) {
                return true;
            }
        }
        false
    }
}

/// Returns the first label of a name in wire format, with its length byte.
fn first_label(name: &[u8]) -> &[u8] {
    let label = name
        .first()
        .and_then(|size| name.get(..=usize::from(*size)));
    label.unwrap_or_default()
}

fn has_address(records: &ZoneStore, name: &DomainName) -> bool {
    records.node(name.wire()).is_some_and(|node| {
        let types = [rtype::A, rtype::AAAA, rtype::CNAME];
        types.iter().any(|each| node.set(*each).is_some())
    })
}
