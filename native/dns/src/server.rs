//! The core of the DNS server. It applies configuration changes from the navstar daemon and saves
//! them on disk. It answers queries from the local records or the cache where possible.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::clock::{monotonic_now, unix_time_seconds};
use crate::entries::{
    DnsConfigChange, DnsConfigEntry, format_rrset, format_rtype, format_upstreams,
    format_zone_config,
};
use crate::failed_lookups::FailedLookups;
use crate::forward::{CacheLookupResult, CachingForwarder, ForwarderLimits, UpstreamServerList};
use crate::journal::{ConfigSource, DnsConfigJournal};
use crate::listeners::{DnsListeners, ListenerState};
use crate::log;
use crate::message::write_error_header;
use crate::query::{self, InvalidQueryAction, Transport, read_u16_be};
use crate::records::{DomainResolutionRule, LocalDnsRecordStore};
use crate::resolved_bypass::should_bypass_stub;
use crate::upstream_lookup::PendingLookup;
use crate::views::format_names;

#[cfg(test)]
mod tests;

/// The limits for forwarding queries to upstream DNS servers: the cache size and the number of
/// concurrent queries.
const LIMITS: ForwarderLimits = ForwarderLimits {
    cache_bytes: 32 << 20,
    max_inflight: 2000,
};

/// Specifies the upstream DNS servers to which queries for one domain are forwarded.
#[derive(Debug)]
pub struct ForwardingRule {
    addresses: Vec<SocketAddr>,
    /// The upstream servers at `addresses`, with their response time statistics.
    pub upstreams: Arc<UpstreamServerList>,
}

/// The local records, zones, aliases and forwarding rules.
pub type ZoneStore = LocalDnsRecordStore<ForwardingRule>;

/// The DNS server: its local records, listeners, forwarder and saved configuration. All threads
/// share one instance.
pub struct DnsServer {
    records: RwLock<ZoneStore>,
    /// The sockets on which queries arrive.
    pub listeners: DnsListeners,
    journal: Mutex<DnsConfigJournal>,
    /// Resolves non-local names through the upstream DNS servers, and caches the answers.
    pub forwarder: Arc<CachingForwarder>,
    revision: watch::Sender<u64>,
    /// Query statistics, reported by [`DnsServer::status`].
    pub counts: QueryCounters,
    /// The failed lookups of the names that the daemon watches.
    pub failed_lookups: FailedLookups,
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

impl DnsServer {
    /// Starts the DNS server with the configuration that its previous run saved in the journal
    /// file.
    ///
    /// # Errors
    /// Fails if the journal cannot be read.
    pub fn start(journal: PathBuf, listeners: DnsListeners) -> std::io::Result<Arc<Self>> {
        let mut known = Vec::new();
        // Apply only the last saved change for each listen address. The saved log of configuration
        // changes may add and remove one address several times. Applying an old removal would close
        // a socket that stayed open across the restart, and its queued queries would be lost.
        let mut addresses = BTreeMap::new();
        let journal = DnsConfigJournal::open(journal, |entry| {
            if entry.table == "listen" {
                addresses.insert(entry.key.clone(), entry);
            } else {
                known.push(entry);
            }
        })?;
        let server = Arc::new(Self {
            records: RwLock::default(),
            listeners,
            journal: Mutex::new(journal),
            forwarder: CachingForwarder::new(LIMITS, monotonic_now),
            revision: watch::Sender::new(0),
            counts: QueryCounters::default(),
            failed_lookups: FailedLookups::default(),
        });
        // Open the listeners last, so that no query sees a partial configuration.
        for entry in known.iter().chain(addresses.values()) {
            if let Err(error) = entry.parse().map(|change| server.apply_change(change)) {
                log::warn(
                    "skipped invalid journal entry",
                    json!({ "key": entry.key, "error": error }),
                );
            }
        }
        server.listeners.close_unused_inherited();
        Ok(server)
    }

    /// Applies configuration changes and saves them to disk. Invalid changes are skipped. Returns
    /// one result per change: `None` on success, or an error message.
    pub fn apply(self: &Arc<Self>, mut changes: Vec<DnsConfigEntry>) -> Vec<Option<String>> {
        let apply_change =
            |entry: &DnsConfigEntry| entry.parse().map(|change| self.apply_change(change)).err();
        let results: Vec<_> = changes.iter().map(apply_change).collect();
        let mut failures = results.iter().map(Option::is_some);
        changes.retain(|_| failures.next() != Some(true));
        self.revision.send_modify(|revision| *revision += 1);
        if let Err(error) = self.journal.lock().add(&changes, self) {
            log::warn(
                "failed to write DNS journal",
                json!({ "error": error.to_string() }),
            );
        }
        results
    }

    fn apply_change(self: &Arc<Self>, change: DnsConfigChange) {
        let now = unix_time_seconds();
        match change {
            DnsConfigChange::Listen(address, true) => self.listeners.open(address, self),
            DnsConfigChange::Listen(address, false) => self.listeners.close(address),
            DnsConfigChange::Records(name, rtype, set) => {
                self.records.write().put(name, rtype, set, now);
            }
            DnsConfigChange::Zone(name, zone) => {
                self.records
                    .write()
                    .set_suffix(name, zone.map(DomainResolutionRule::Zone), now);
            }
            DnsConfigChange::Alias(name, to) => {
                self.records
                    .write()
                    .set_suffix(name, to.map(DomainResolutionRule::Alias), now);
            }
            DnsConfigChange::Rule(name, addresses) => {
                let rule = addresses.map(|(addresses, transport)| {
                    let upstreams = self.forwarder.upstreams(&addresses, transport);
                    ForwardingRule {
                        addresses,
                        upstreams,
                    }
                });
                self.records.write().set_rule(name, rule);
            }
            DnsConfigChange::UpstreamTimeout(timeout) => self.forwarder.set_timeout(timeout),
            DnsConfigChange::Search(path) => self.records.write().search_path = path,
            DnsConfigChange::View(range, view) => self.records.write().views.set(range, view),
            DnsConfigChange::Scope(scope, Some(names)) => {
                self.records.write().scopes.insert(scope, names);
            }
            DnsConfigChange::Scope(scope, None) => {
                self.records.write().scopes.remove(&scope);
            }
        }
    }

    /// Returns the revision number of the DNS configuration. It is 0 at startup and increases with
    /// each call of [`Self::apply`].
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Waits until the configuration's revision number differs from `known`.
    pub async fn wait_for_change(&self, known: u64) {
        let mut revisions = self.revision.subscribe();
        // Ignore the result: waiting fails only if the channel's sender is dropped, and `self` owns
        // it.
        let _ = revisions.wait_for(|revision| *revision != known).await;
    }

    /// Returns the server's status as JSON for the navstar daemon: listeners, zones, query counters
    /// and forwarder statistics.
    pub fn status(&self) -> Value {
        let listeners = self
            .listeners
            .states()
            .into_iter()
            .map(|(address, state)| match state {
                ListenerState::Starting => json!({ "address": address, "state": "starting" }),
                ListenerState::Listening(bound) => {
                    json!({ "address": bound, "state": "listening" })
                }
                ListenerState::Absent(bound) => json!({ "address": bound, "state": "absent" }),
                ListenerState::Failed(error) => {
                    json!({ "address": address, "state": "failed", "error": error })
                }
            });
        let records = self.records();
        let zones = records
            .suffix_actions()
            .filter_map(|(name, action)| match action {
                DomainResolutionRule::Zone(zone) => Some((
                    name.to_string(),
                    json!({ "names": zone.names, "queries": zone.queries }),
                )),
                _ => None,
            });
        json!({
            "version": env!("CARGO_PKG_VERSION"),
            "pid": std::process::id(),
            "revision": self.revision(),
            "listeners": listeners.collect::<Vec<_>>(),
            "zones": zones.collect::<serde_json::Map<_, _>>(),
            "counts": self.counts,
            "forwarder": self.forwarder.status(),
        })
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
}

impl ConfigSource for Arc<DnsServer> {
    fn count(&self) -> usize {
        self.records().count()
    }

    fn entries(&self) -> Vec<DnsConfigEntry> {
        let records = self.records();
        let listen = self.listeners.addresses().into_iter();
        let listen =
            listen.map(|address| DnsConfigEntry::new("listen", address.to_string(), String::new()));
        let suffix_actions = records.suffix_actions().map(|(name, action)| match action {
            DomainResolutionRule::Zone(zone) => {
                DnsConfigEntry::new("zone", name.to_string(), format_zone_config(zone))
            }
            DomainResolutionRule::Alias(to) => {
                DnsConfigEntry::new("alias", name.to_string(), to.to_string())
            }
            DomainResolutionRule::Rule(rule) => {
                let value = format_upstreams(&rule.addresses, rule.upstreams.transport);
                DnsConfigEntry::new("rule", name.to_string(), value)
            }
        });
        let search = records.search_path.as_ref();
        let search = search
            .map(|path| DnsConfigEntry::new("search", "cluster".to_owned(), path.to_string()));
        let views = (records.views.iter())
            .map(|(range, view)| DnsConfigEntry::new("view", range.to_string(), view.to_string()));
        let scopes = (records.scopes.iter()).map(|(scope, names)| {
            DnsConfigEntry::new("scope", scope.to_string(), format_names(names))
        });
        let records = records.names().flat_map(|(name, node)| {
            node.sets.iter().map(move |set| {
                let key = format!("{name} {}", format_rtype(set.rtype));
                DnsConfigEntry::new("record", key, format_rrset(set))
            })
        });
        let timeout = self.forwarder.configured_timeout().map(|timeout| {
            let milliseconds = timeout.as_millis().to_string();
            DnsConfigEntry::new("timeout", "upstream".to_owned(), milliseconds)
        });
        listen
            .chain(timeout)
            .chain(views)
            .chain(scopes)
            .chain(search)
            .chain(suffix_actions)
            .chain(records)
            .collect()
    }
}
