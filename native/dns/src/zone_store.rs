//! The record store, with the forwarder's upstream servers in its forwarding rules.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::forward::UpstreamServerList;
use crate::records::{DomainResolutionRule, LocalDnsRecordStore};
use crate::resolved_bypass::BYPASS_RULE_SUFFIX;

/// Specifies the upstream DNS servers to which queries for one domain are forwarded.
#[derive(Debug)]
pub struct ForwardingRule {
    pub(crate) addresses: Vec<SocketAddr>,
    /// The upstream servers at `addresses`, with their response time statistics.
    pub upstreams: Arc<UpstreamServerList>,
}

/// The local records, zones, aliases and forwarding rules.
pub type ZoneStore = LocalDnsRecordStore<ForwardingRule>;

/// Returns the upstreams of systemd-resolved, if queries may go past that service.
pub(crate) fn find_bypass_upstreams(records: &ZoneStore) -> Option<Arc<UpstreamServerList>> {
    match records.longest_match(BYPASS_RULE_SUFFIX)? {
        (suffix, DomainResolutionRule::Rule(rule)) if suffix == BYPASS_RULE_SUFFIX => {
            Some(Arc::clone(&rule.upstreams))
        }
        _ => None,
    }
}
