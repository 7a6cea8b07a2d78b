//! Answers the names of a zone that the site's own DNS may serve too, such as `mesos` (ADR 28).
//!
//! An existing Mesos-DNS knows the tasks of all agents, and this server only those of the agents
//! that have joined. The upstream's answer therefore takes precedence, and the local records answer
//! what the upstream lacks. NXDOMAIN always comes from the local zone, whose TTL is short.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::answer::CnameTargetAnswer;
use crate::clock::monotonic_now;
use crate::forward::{CacheLookupResult, CachingForwarder, TracedResponse, UpstreamServerList};
use crate::name::read_lowercase_name;
use crate::query::{DnsQuery, Transport, build_query, flag, parse_query, read_u16_be, rtype};
use crate::records::DomainResolutionRule;
use crate::zone_store::{ZoneStore, find_bypass_upstreams};

/// How long a name with local records waits for the upstreams.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const CANARY_TIMEOUT: Duration = Duration::from_millis(250);

/// The label under which the daemon gives each shared zone a TXT record.
const CANARY_LABEL: &[u8] = b"\x08_navstar";
/// A name that no resolver may know. **Source:** RFC 6761 §6.4
const INVALID_NAME: &[u8] = b"\x07navstar\x07invalid\0";

/// A name in a shared zone.
pub struct SharedName {
    /// The servers that would be asked for the name if the zone did not exist.
    pub upstreams: Arc<UpstreamServerList>,
    /// True if the local zone has records of any type for the name.
    pub is_local: bool,
    canary: Vec<u8>,
}

impl SharedName {
    /// Returns `None` if the name, in wire format, is in no shared zone or has no upstream.
    #[must_use]
    pub fn find(records: &ZoneStore, name: &[u8]) -> Option<Self> {
        let (origin, DomainResolutionRule::Zone(zone)) = records.longest_match(name)? else {
            return None;
        };
        if !zone.is_shared || name.starts_with(CANARY_LABEL) {
            return None;
        }
        let rule = records.forwarding_rule(name)?;
        // systemd-resolved routes the zone back to this server.
        let upstreams = if rule.upstreams.has_resolved_stub() {
            find_bypass_upstreams(records)?
        } else {
            Arc::clone(&rule.upstreams)
        };
        Some(Self {
            // Without navstar, the C library would ask Mesos-DNS for every lookup.
            upstreams: upstreams.to_volatile(),
            is_local: records.has_records(name),
            canary: [CANARY_LABEL, origin].concat(),
        })
    }

    /// Returns the site's response to the query, or `None` if there is none that counts.
    pub async fn ask_site(
        &self,
        forwarder: &Arc<CachingForwarder>,
        query: &DnsQuery<'_>,
        client: IpAddr,
    ) -> Option<TracedResponse> {
        let has_records = |name, rtype| self.has_records(forwarder, (name, rtype), client);
        // The site forwards the zone to navstar, so asking it would form a loop.
        if has_records(&self.canary, rtype::TXT).await {
            return None;
        }
        let lookup = forwarder.resolve(query.packet, query.transport, client, &self.upstreams);
        let response = if self.is_local {
            timeout(self.limit(ANSWER_TIMEOUT), lookup).await.ok()?
        } else {
            lookup.await
        };
        // Some resolvers invent an address for every name that does not exist.
        let is_invented = Content::of(&response.answer) != Content::Nothing
            && has_records(&self.canary, rtype::A).await
            && has_records(INVALID_NAME, rtype::A).await;
        (!is_invented).then_some(response)
    }

    async fn has_records(
        &self,
        forwarder: &Arc<CachingForwarder>,
        (name, rtype): (&[u8], u16),
        client: IpAddr,
    ) -> bool {
        let Some(name) = read_lowercase_name(name) else {
            return false;
        };
        let packet = build_query(&name, rtype);
        let query = parse_query(&packet, Transport::Tcp);
        if query.is_ok_and(|query| forwarder.had_no_records(&query, &self.upstreams)) {
            return false;
        }
        let lookup = forwarder.resolve(&packet, Transport::Tcp, client, &self.upstreams);
        timeout(self.limit(CANARY_TIMEOUT), lookup)
            .await
            .is_ok_and(|found| CnameTargetAnswer::parse(name, rtype, &found.answer).has_records())
    }

    /// Upstreams that are down still get the query, but the client does not wait for them.
    fn limit(&self, wait: Duration) -> Duration {
        if self.upstreams.is_responsive(monotonic_now()) {
            wait
        } else {
            Duration::ZERO
        }
    }
}

/// What a response shows of the queried name, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Nothing,
    /// The name exists without records of the queried type.
    NoData,
    Records,
}

impl Content {
    fn of(response: &[u8]) -> Self {
        match (read_u16_be(response, 2), read_u16_be(response, 6)) {
            (Some(flags), _) if flags & 15 != 0 => Self::Nothing,
            (Some(flags), Some(0)) if flags & flag::TC == 0 => Self::NoData,
            (Some(_), _) => Self::Records,
            (None, _) => Self::Nothing,
        }
    }
}

/// Chooses between the site's response and that of the local zone. An expired answer of the site
/// yields to local records, because its Mesos-DNS may have been shut down.
#[must_use]
pub fn choose_response(site: TracedResponse, local: Vec<u8>) -> TracedResponse {
    let content = Content::of(&site.answer);
    let has_current_records = content == Content::Records && site.cache != CacheLookupResult::Stale;
    if has_current_records || content > Content::of(&local) {
        return site;
    }
    TracedResponse {
        answer: local,
        ..site
    }
}
