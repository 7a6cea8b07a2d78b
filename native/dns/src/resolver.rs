//! Answers queries, at once from the local records or the cache where possible.
//!
//! Other queries need an upstream. The whole query is forwarded, or the external target of a local
//! CNAME is merged into the local answer, or a short or shared name is checked against the site's
//! names.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::{RwLock, RwLockReadGuard};
use serde_json::{Value, json};

use crate::answer::{CnameTargetAnswer, LocalLookup, answer_as, answer_locally};
use crate::clock::monotonic_now;
use crate::failed_lookups::FailedLookups;
use crate::forward::{
    CacheLookupResult, CachingForwarder, ForwarderLimits, TracedResponse, UpstreamServerList,
};
use crate::message::{DnsResponseBuilder, write_error_header};
use crate::name::{self, DomainName};
use crate::query::{
    self, DnsQuery, InvalidQueryAction, Rcode, Transport, build_query, read_u16_be,
};
use crate::records::DomainResolutionRule;
use crate::resolved_bypass::{is_container, should_bypass_stub};
use crate::shared_zones::{SharedName, choose_response};
use crate::short_names::ShortName;
use crate::zone_store::{ForwardingRule, ZoneStore, find_bypass_upstreams};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The limits for forwarding queries to upstream DNS servers: the cache size and the number of
/// concurrent queries.
const LIMITS: ForwarderLimits = ForwarderLimits {
    cache_bytes: 32 << 20,
    max_inflight: 2000,
};

/// Describes the work left when a query cannot be answered locally.
pub enum PendingLookup {
    /// The client's query is forwarded unchanged.
    Forward(Arc<UpstreamServerList>),
    /// The queried name is a local CNAME, and this target outside the local zones is resolved.
    ChaseCname(Arc<UpstreamServerList>, DomainName),
    /// The queried name is a short name, which is answered only if it hides no outside name.
    ShortName(ShortName),
    /// The queried name is in a zone for which the upstream's records take precedence.
    SharedName(SharedName),
}

impl PendingLookup {
    /// Writes the response to `out` and returns `None` if the local records suffice to answer.
    pub fn answer_or_defer(
        (records, forwarder): (&ZoneStore, &Arc<CachingForwarder>),
        query: &DnsQuery<'_>,
        client: IpAddr,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        let view = records.views.find(client);
        let has_records = |name: &[u8]| records.has_records(name);
        if let Some(name) = view.and_then(|view| view.qualify(query.name(), has_records)) {
            return Self::from_resolution(answer_as(records, (query, name.wire()), None, out));
        }
        let short = ShortName::find(records, query)
            .filter(|short| view.is_some() || !short.is_ambiguous(records));
        let is_forwarding = view.is_none_or(|view| view.is_forwarding);
        // Local records do not wait for an upstream that lacked them last time.
        let shared = SharedName::find(records, query.name()).filter(|shared| {
            !shared.is_local || is_forwarding && !forwarder.had_no_records(query, &shared.upstreams)
        });
        let lookup = match (short, shared) {
            (Some(short), _) => Self::ShortName(short),
            (None, Some(shared)) => Self::SharedName(shared),
            (None, None) => Self::from_resolution(answer_locally(records, query, None, out))?,
        };
        if !is_forwarding {
            // Docker then asks the container's next server.
            let _ = DnsResponseBuilder::start(query, out).finish(Rcode::Refused);
            return None;
        }
        Some(lookup)
    }

    fn from_resolution(resolution: LocalLookup<'_, ForwardingRule>) -> Option<Self> {
        match resolution {
            LocalLookup::Answered(_) => None,
            LocalLookup::Forward(rule) => Some(Self::Forward(rule.upstreams.clone())),
            LocalLookup::ChaseCname(rule, name) => {
                Some(Self::ChaseCname(rule.upstreams.clone(), name))
            }
        }
    }

    /// Returns the upstream servers if the client's query is forwarded as it is.
    #[must_use]
    pub const fn forwarded_upstreams(&self) -> Option<&Arc<UpstreamServerList>> {
        match self {
            Self::Forward(upstreams) => Some(upstreams),
            _ => None,
        }
    }
}

/// The DNS server's query and response counters since the start of the process.
#[derive(Debug, Default, serde::Serialize)]
pub struct QueryCounters {
    /// The number of answered queries per transport (UDP, TCP).
    pub queries: [AtomicU64; 2],
    /// The number of responses sent, indexed by DNS response code.
    pub rcodes: [AtomicU64; 16],
    /// The number of packets that were dropped because they are not DNS queries.
    pub ignored: AtomicU64,
}

/// The result of trying to answer a packet from the local records or the cache.
pub enum Immediate {
    /// The response is in the output buffer.
    Ready,
    /// The query cannot be answered from local data or the cache. The caller must query the
    /// upstream servers as described by this value, and respond afterwards.
    Deferred(PendingLookup),
    /// The packet gets no response.
    Drop,
}

/// The state that answering a query needs. All threads share one instance.
pub struct Resolver {
    pub(crate) records: RwLock<ZoneStore>,
    /// Resolves non-local names through the upstream DNS servers, and caches the answers.
    pub forwarder: Arc<CachingForwarder>,
    /// Query statistics, reported in the server's status.
    pub counts: QueryCounters,
    /// The failed lookups of the names that the daemon watches.
    pub failed_lookups: FailedLookups,
}

impl Resolver {
    /// Creates a resolver without records or forwarding rules, on the current Tokio runtime.
    pub(crate) fn new() -> Self {
        Self {
            records: RwLock::default(),
            forwarder: CachingForwarder::new(LIMITS, monotonic_now),
            counts: QueryCounters::default(),
            failed_lookups: FailedLookups::default(),
        }
    }

    /// Locks the record table for reading. Configuration changes block until the guard is dropped.
    pub fn records(&self) -> RwLockReadGuard<'_, ZoneStore> {
        self.records.read()
    }

    /// Responds to a packet from the local records or the cache, without blocking.
    pub fn respond(
        &self,
        records: &ZoneStore,
        packet: &[u8],
        (client, transport): (IpAddr, Transport),
        out: &mut Vec<u8>,
    ) -> Immediate {
        let query = match query::parse_query(packet, transport) {
            Ok(query) => query,
            Err(InvalidQueryAction::Drop) => {
                self.counts.ignored.fetch_add(1, Ordering::Relaxed);
                return Immediate::Drop;
            }
            Err(InvalidQueryAction::Respond(rcode)) => {
                write_error_header(packet, rcode, out);
                return Immediate::Ready;
            }
        };
        match PendingLookup::answer_or_defer((records, &self.forwarder), &query, client, out) {
            None => Immediate::Ready,
            Some(lookup) => match lookup.forwarded_upstreams() {
                Some(upstreams)
                    if self.forwarder.cached(&query, upstreams, out) != CacheLookupResult::Miss
                        // The deferred lookup decides whether the stub is bypassed.
                        && !(upstreams.is_resolved_stub()
                            && should_bypass_stub(&query, out, upstreams.is_unreachable())) =>
                {
                    Immediate::Ready
                }
                _ => Immediate::Deferred(lookup),
            },
        }
    }

    /// Increments the statistics counters for the transport and the response code of a sent
    /// response.
    pub fn count(&self, transport: Transport, answer: &[u8]) {
        let rcode = usize::from(read_u16_be(answer, 2).unwrap_or(0) & 15);
        let queries = self.counts.queries.get(transport as usize);
        for count in queries.into_iter().chain(self.counts.rcodes.get(rcode)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if rcode != 0 {
            self.failed_lookups.count(answer);
        }
    }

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
                    PendingLookup::answer_or_defer(
                        (&records, &self.forwarder),
                        &query,
                        LOCALHOST,
                        &mut written,
                    )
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
        lookup: &PendingLookup,
    ) -> TracedResponse {
        let Ok(query) = query::parse_query(packet, transport) else {
            return untraced(Vec::new());
        };
        match lookup {
            PendingLookup::Forward(upstreams) => {
                self.forward(packet, transport, client, upstreams).await
            }
            PendingLookup::ChaseCname(upstreams, name) => {
                self.chase_cname(&query, client, upstreams, name).await
            }
            PendingLookup::ShortName(short) => {
                let name = if short.hides_outside_name(&self.forwarder, client).await {
                    query.name()
                } else {
                    short.target.wire()
                };
                self.resolve_as(&query, name, client).await
            }
            PendingLookup::SharedName(shared) => {
                let site = shared.ask_site(&self.forwarder, &query, client).await;
                let local = self.resolve_as(&query, query.name(), client).await;
                match site {
                    Some(site) => choose_response(site, local.answer),
                    None => local,
                }
            }
        }
    }

    /// Answers the query with the records of `name`, from its zone or through its forwarding rule.
    async fn resolve_as(
        &self,
        query: &DnsQuery<'_>,
        name: &[u8],
        client: IpAddr,
    ) -> TracedResponse {
        let mut answer = Vec::new();
        let remaining = PendingLookup::from_resolution(answer_as(
            &self.records(),
            (query, name),
            None,
            &mut answer,
        ));
        match remaining {
            Some(PendingLookup::Forward(upstreams)) => {
                self.forward(query.packet, query.transport, client, &upstreams)
                    .await
            }
            Some(PendingLookup::ChaseCname(upstreams, target)) => {
                self.chase_cname(query, client, &upstreams, &target).await
            }
            _ => untraced(answer),
        }
    }

    async fn chase_cname(
        &self,
        query: &DnsQuery<'_>,
        client: IpAddr,
        upstreams: &Arc<UpstreamServerList>,
        name: &DomainName,
    ) -> TracedResponse {
        let packet = build_query(name, query.rtype);
        let found = self
            .forward(&packet, Transport::Tcp, client, upstreams)
            .await;
        let upstream_answer = CnameTargetAnswer::parse(name.clone(), query.rtype, &found.answer);
        let mut written = Vec::new();
        answer_locally(&self.records(), query, Some(&upstream_answer), &mut written);
        TracedResponse {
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
    ) -> TracedResponse {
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
        find_bypass_upstreams(&self.records())
    }
}

const fn untraced(answer: Vec<u8>) -> TracedResponse {
    TracedResponse {
        answer,
        cache: CacheLookupResult::Miss,
        attempts: Vec::new(),
    }
}
