//! The core of the DNS server. It applies configuration changes from the navstar daemon and saves
//! them on disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::clock::unix_time_seconds;
use crate::entries::{
    DnsConfigChange, DnsConfigEntry, format_rrset, format_rtype, format_upstreams,
    format_zone_config,
};
use crate::journal::{ConfigSource, DnsConfigJournal};
use crate::listeners::{DnsListeners, ListenerState};
use crate::log;
use crate::records::DomainResolutionRule;
use crate::resolver::Resolver;
use crate::views::format_names;
use crate::zone_store::ForwardingRule;

#[cfg(test)]
mod tests;

/// The DNS server: its resolver, listeners and saved configuration.
pub struct DnsServer {
    /// Answers the queries that the listeners receive.
    pub resolver: Arc<Resolver>,
    /// The sockets on which queries arrive.
    pub listeners: Arc<DnsListeners>,
    journal: Mutex<DnsConfigJournal>,
    revision: watch::Sender<u64>,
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
            resolver: Arc::new(Resolver::new()),
            listeners: Arc::new(listeners),
            journal: Mutex::new(journal),
            revision: watch::Sender::new(0),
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
    pub fn apply(&self, mut changes: Vec<DnsConfigEntry>) -> Vec<Option<String>> {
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

    fn apply_change(&self, change: DnsConfigChange) {
        let now = unix_time_seconds();
        let records = &self.resolver.records;
        match change {
            DnsConfigChange::Listen(address, true) => self.listeners.open(address, &self.resolver),
            DnsConfigChange::Listen(address, false) => self.listeners.close(address),
            DnsConfigChange::Records(name, rtype, set) => {
                records.write().put(name, rtype, set, now);
            }
            DnsConfigChange::Zone(name, zone) => {
                records
                    .write()
                    .set_suffix(name, zone.map(DomainResolutionRule::Zone), now);
            }
            DnsConfigChange::Alias(name, to) => {
                records
                    .write()
                    .set_suffix(name, to.map(DomainResolutionRule::Alias), now);
            }
            DnsConfigChange::Rule(name, addresses) => {
                let rule = addresses.map(|(addresses, transport)| {
                    let upstreams = self.resolver.forwarder.upstreams(&addresses, transport);
                    ForwardingRule {
                        addresses,
                        upstreams,
                    }
                });
                records.write().set_rule(name, rule);
            }
            DnsConfigChange::UpstreamTimeout(timeout) => {
                self.resolver.forwarder.set_timeout(timeout);
            }
            DnsConfigChange::Search(path) => records.write().search_path = path,
            DnsConfigChange::View(range, view) => records.write().views.set(range, view),
            DnsConfigChange::Scope(scope, Some(names)) => {
                records.write().scopes.insert(scope, names);
            }
            DnsConfigChange::Scope(scope, None) => {
                records.write().scopes.remove(&scope);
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
        let records = self.resolver.records();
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
            "counts": self.resolver.counts,
            "forwarder": self.resolver.forwarder.status(),
        })
    }
}

impl ConfigSource for DnsServer {
    fn count(&self) -> usize {
        self.resolver.records().count()
    }

    fn entries(&self) -> Vec<DnsConfigEntry> {
        let records = self.resolver.records();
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
        let timeout = self.resolver.forwarder.configured_timeout().map(|timeout| {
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
