//! Completes queries that need an upstream. Either the whole query is forwarded, or only the
//! external target of a local CNAME is resolved and merged into the local answer.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::answer::{CnameTargetAnswer, LocalDnsLookupOutcome, answer_from_local_records};
use crate::forward::{DnsResponseWithDiagnostics, UpstreamServerList};
use crate::name::{self, DomainName};
use crate::query::{self, DNS_HEADER_BYTES, Transport, flag};
use crate::records::DomainResolutionRule;
use crate::resolved_bypass::{BYPASS_RULE_SUFFIX, is_container, should_bypass_stub};
use crate::server::{DnsServer, ForwardingRule};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Describes the work left when a query cannot be answered locally: which upstream servers to ask,
/// and for which name.
pub struct PendingUpstreamDnsLookup {
    upstreams: Arc<UpstreamServerList>,
    /// If the queried name is a local CNAME that points outside the local zones, the CNAME's
    /// target, which is resolved upstream. `None` if the client's query is forwarded unchanged.
    target: Option<DomainName>,
}

impl PendingUpstreamDnsLookup {
    /// Determines the upstream query that is still needed after a lookup in the local DNS records.
    /// That is either the client's own query, or a query for the target of a local CNAME. Returns
    /// `None` if the local records fully answered the client.
    #[must_use]
    pub fn from_resolution(resolution: LocalDnsLookupOutcome<'_, ForwardingRule>) -> Option<Self> {
        let (rule, target) = match resolution {
            LocalDnsLookupOutcome::Answered(_) => return None,
            LocalDnsLookupOutcome::Forward(rule) => (rule, None),
            LocalDnsLookupOutcome::ChaseCname(rule, name) => (rule, Some(name)),
        };
        Some(Self {
            upstreams: rule.upstreams.clone(),
            target,
        })
    }

    /// Returns the upstream servers if the client's query is forwarded as it is. Returns `None` if
    /// only the target of a local CNAME is resolved upstream.
    #[must_use]
    pub fn forwarded_upstreams(&self) -> Option<&Arc<UpstreamServerList>> {
        self.target.is_none().then_some(&self.upstreams)
    }
}

impl DnsServer {
    /// Resolves a DNS name for diagnostics, and returns the response and how it was obtained as
    /// JSON.
    pub async fn explain(&self, name: &DomainName, rtype: u16) -> Value {
        let packet = build_query(name, rtype);
        let mut written = Vec::new();
        let (decider, lookup) = {
            let records = self.records();
            let decider = records.longest_match(name.wire()).map(|(suffix, decider)| {
                let kind = match decider {
                    DomainResolutionRule::Zone(_) => "zone",
                    DomainResolutionRule::Alias(_) => "alias",
                    DomainResolutionRule::Rule(_) => "rule",
                };
                json!({ "kind": kind, "suffix": name::format_domain_name(suffix) })
            });
            let lookup = query::parse_query(&packet, Transport::Tcp)
                .ok()
                .and_then(|query| {
                    PendingUpstreamDnsLookup::from_resolution(answer_from_local_records(
                        &records,
                        &query,
                        None,
                        &mut written,
                    ))
                });
            (decider, lookup)
        };
        let found = match lookup {
            Some(lookup) => Some(
                self.resolve_upstream(&packet, Transport::Tcp, LOCALHOST, &lookup)
                    .await,
            ),
            None => None,
        };
        json!({
            "decider": decider,
            "cache": found.as_ref().map(|found| found.cache),
            "asked": found.as_ref().map(|found| &found.attempts),
            "answer": BASE64_STANDARD.encode(found.as_ref().map_or(&written, |found| &found.answer)),
        })
    }

    /// Asks the upstream DNS servers on behalf of a client whose query could not be answered
    /// locally, and builds the response. `packet` is the client's query and must be valid.
    pub async fn resolve_upstream(
        &self,
        packet: &[u8],
        transport: Transport,
        client: IpAddr,
        PendingUpstreamDnsLookup { upstreams, target }: &PendingUpstreamDnsLookup,
    ) -> DnsResponseWithDiagnostics {
        let (Some(name), Ok(query)) = (target, query::parse_query(packet, transport)) else {
            return self.forward(packet, transport, client, upstreams).await;
        };
        let packet = build_query(name, query.rtype);
        let found = self
            .forward(&packet, Transport::Tcp, client, upstreams)
            .await;
        let upstream_answer = CnameTargetAnswer::parse(name.clone(), query.rtype, &found.answer);
        let mut written = Vec::new();
        answer_from_local_records(
            &self.records(),
            &query,
            Some(&upstream_answer),
            &mut written,
        );
        DnsResponseWithDiagnostics {
            answer: written,
            ..found
        }
    }

    /// Resolves a query through `upstreams`, or for a container past systemd-resolved if necessary.
    async fn forward(
        &self,
        packet: &[u8],
        transport: Transport,
        client: IpAddr,
        upstreams: &Arc<UpstreamServerList>,
    ) -> DnsResponseWithDiagnostics {
        let found = self
            .forwarder
            .resolve(packet, transport, client, upstreams)
            .await;
        let is_bypassed = upstreams.is_resolved_stub()
            && is_container(client)
            && query::parse_query(packet, transport).is_ok_and(|query| {
                should_bypass_stub(&query, &found.answer, upstreams.is_unreachable())
            });
        match is_bypassed.then(|| self.bypass_upstreams()).flatten() {
            Some(direct) => {
                self.forwarder
                    .resolve(packet, transport, client, &direct)
                    .await
            }
            None => found,
        }
    }

    fn bypass_upstreams(&self) -> Option<Arc<UpstreamServerList>> {
        match self.records().longest_match(BYPASS_RULE_SUFFIX)? {
            (suffix, DomainResolutionRule::Rule(rule)) if suffix == BYPASS_RULE_SUFFIX => {
                Some(Arc::clone(&rule.upstreams))
            }
            _ => None,
        }
    }
}

/// Builds a recursive query for `name` in class IN.
fn build_query(name: &DomainName, rtype: u16) -> Vec<u8> {
    let mut packet = vec![0; DNS_HEADER_BYTES];
    packet.splice(2..6, [flag::RD.to_be_bytes(), [0, 1]].concat());
    packet.extend(name.wire());
    packet.extend([rtype.to_be_bytes(), [0, 1]].concat());
    packet
}
