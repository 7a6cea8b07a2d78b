//! What is decided, and what follows from it for each packet.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::answer::answer;
use crate::clock::{instant, unix_seconds};
use crate::entries::{Change, Entry, rtype_text, set_text, zone_text};
use crate::forward::{Forwarder, Hit, Limits, Servers};
use crate::journal::{Journal, Lines};
use crate::listeners::{Listeners, State};
use crate::log;
use crate::message::write_fault;
use crate::query::{self, Fault, Transport, u16_at};
use crate::records::{Records, Suffix};
use crate::search::Search;

/// What outside names may take.
const LIMITS: Limits = Limits {
    cache_bytes: 32 << 20,
    open_questions: 2000,
};

/// Who is asked for names below a name.
#[derive(Debug)]
pub struct Rule {
    addresses: Vec<SocketAddr>,
    /// The same, as they are asked.
    pub servers: Arc<Servers>,
}

/// What is decided about names.
pub type Decisions = Records<Rule>;

/// All state of the process.
pub struct Server {
    decisions: RwLock<Decisions>,
    /// Where questions come in.
    pub listeners: Listeners,
    journal: Mutex<Journal>,
    /// Asks others.
    pub forwarder: Arc<Forwarder>,
    revision: watch::Sender<u64>,
    /// What happened so far.
    pub counts: Counts,
}

/// What happened since the start.
#[derive(Debug, Default, serde::Serialize)]
pub struct Counts {
    /// By UDP and by TCP.
    pub queries: [AtomicU64; 2],
    /// Answers by the response code in the header.
    pub rcodes: [AtomicU64; 16],
    /// Packets that are no queries.
    pub ignored: AtomicU64,
}

/// What a packet gets.
pub enum Response {
    /// The answer that is written.
    Now,
    /// What others say.
    Later(Search),
    /// Nothing.
    Never,
}

impl Server {
    /// Knows at once what the one before knew.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub fn start(journal: PathBuf, listeners: Listeners) -> std::io::Result<Arc<Self>> {
        let mut known = Vec::new();
        // Only the last line of an address counts: an earlier one that takes it away would close its inherited sockets.
        let mut addresses = BTreeMap::new();
        let journal = Journal::open(journal, |entry| {
            if entry.table == "listen" {
                addresses.insert(entry.key.clone(), entry);
            } else {
                known.push(entry);
            }
        })?;
        let server = Arc::new(Self {
            decisions: RwLock::default(),
            listeners,
            journal: Mutex::new(journal),
            forwarder: Forwarder::new(LIMITS, instant),
            revision: watch::Sender::new(0),
            counts: Counts::default(),
        });
        // Questions come in once all is known.
        for entry in known.iter().chain(addresses.values()) {
            if let Err(error) = entry.read().map(|change| server.make(change)) {
                log::warn(
                    "stored line skipped",
                    json!({ "key": entry.key, "error": error }),
                );
            }
        }
        server.listeners.forget_inherited();
        Ok(server)
    }

    /// Makes changes. Returns why each was refused.
    pub fn apply(self: &Arc<Self>, mut changes: Vec<Entry>) -> Vec<Option<String>> {
        let make = |entry: &Entry| entry.read().map(|change| self.make(change)).err();
        let results: Vec<_> = changes.iter().map(make).collect();
        let mut refused = results.iter().map(Option::is_some);
        changes.retain(|_| refused.next() != Some(true));
        self.revision.send_modify(|revision| *revision += 1);
        if let Err(error) = self.journal.lock().add(&changes, self) {
            log::warn(
                "decisions not stored",
                json!({ "error": error.to_string() }),
            );
        }
        results
    }

    fn make(self: &Arc<Self>, change: Change) {
        let now = unix_seconds();
        match change {
            Change::Listen(address, true) => self.listeners.open(address, self),
            Change::Listen(address, false) => self.listeners.close(address),
            Change::Records(name, rtype, set) => self.decisions.write().put(name, rtype, set, now),
            Change::Zone(name, zone) => {
                self.decisions
                    .write()
                    .decide(name, zone.map(Suffix::Zone), now);
            }
            Change::Alias(name, to) => {
                self.decisions
                    .write()
                    .decide(name, to.map(Suffix::Alias), now);
            }
            Change::Rule(name, addresses) => {
                let rule = addresses.map(|addresses| {
                    let servers = self.forwarder.servers(&addresses);
                    Suffix::Rule(Rule { addresses, servers })
                });
                self.decisions.write().decide(name, rule, now);
            }
        }
    }

    /// Grows with each change.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Waits until the revision is another one.
    pub async fn until_other_than(&self, known: u64) {
        let mut revisions = self.revision.subscribe();
        // It fails only without a sender, which is this server.
        let _ = revisions.wait_for(|revision| *revision != known).await;
    }

    /// How it does.
    pub fn status(&self) -> Value {
        let listeners = self
            .listeners
            .states()
            .into_iter()
            .map(|(address, state)| match state {
                State::Starting => json!({ "address": address, "state": "starting" }),
                State::Listening(bound) => json!({ "address": bound, "state": "listening" }),
                State::Absent(bound) => json!({ "address": bound, "state": "absent" }),
                State::Failed(error) => {
                    json!({ "address": address, "state": "failed", "error": error })
                }
            });
        let decisions = self.decisions();
        let zones = decisions
            .deciders()
            .filter_map(|(name, decider)| match decider {
                Suffix::Zone(zone) => Some((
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

    /// What is decided, while nobody changes it.
    pub fn decisions(&self) -> RwLockReadGuard<'_, Decisions> {
        self.decisions.read()
    }

    /// Answers a packet as far as that is possible at once.
    pub fn respond(
        &self,
        decisions: &Decisions,
        packet: &[u8],
        transport: Transport,
        out: &mut Vec<u8>,
    ) -> Response {
        let query = match query::read(packet, transport) {
            Ok(query) => query,
            Err(Fault::Ignored) => {
                self.counts.ignored.fetch_add(1, Ordering::Relaxed);
                return Response::Never;
            }
            Err(Fault::Answered(rcode)) => {
                write_fault(packet, rcode, out);
                return Response::Now;
            }
        };
        match Search::after(answer(decisions, &query, None, out)) {
            None => Response::Now,
            Some(search) => match search.of_query() {
                Some(servers) if self.forwarder.cached(&query, servers, out) != Hit::Miss => {
                    Response::Now
                }
                _ => Response::Later(search),
            },
        }
    }

    /// Notes an answer that is sent.
    pub fn count(&self, transport: Transport, answer: &[u8]) {
        let rcode = usize::from(u16_at(answer, 2).unwrap_or(0) & 15);
        let queries = self.counts.queries.get(transport as usize);
        for count in queries.into_iter().chain(self.counts.rcodes.get(rcode)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Lines for Arc<Server> {
    fn count(&self) -> usize {
        self.decisions().count()
    }

    fn entries(&self) -> Vec<Entry> {
        let decisions = self.decisions();
        let listen = self.listeners.addresses().into_iter();
        let listen = listen.map(|address| Entry::new("listen", address.to_string(), String::new()));
        let deciders = decisions.deciders().map(|(name, decider)| match decider {
            Suffix::Zone(zone) => Entry::new("zone", name.to_string(), zone_text(zone)),
            Suffix::Alias(to) => Entry::new("alias", name.to_string(), to.to_string()),
            Suffix::Rule(rule) => {
                let addresses: Vec<_> = rule.addresses.iter().map(ToString::to_string).collect();
                Entry::new("rule", name.to_string(), addresses.join(","))
            }
        });
        let records = decisions.names().flat_map(|(name, node)| {
            node.sets.iter().map(move |set| {
                let key = format!("{name} {}", rtype_text(set.rtype));
                Entry::new("record", key, set_text(set))
            })
        });
        listen.chain(deciders).chain(records).collect()
    }
}
