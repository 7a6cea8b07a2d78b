//! The in-memory store of local DNS records, zones, aliases and forwarding rules.
//!
//! One hash table maps each DNS name to its records. Two others map a domain to its zone or alias
//! and to its forwarding rule, and are searched by longest suffix match. The first table also
//! contains the parent domains of every name. A query for such a parent (an empty non-terminal)
//! thus gets NOERROR instead of NXDOMAIN.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::AtomicU64;

use foldhash::fast::RandomState;

use crate::name::{self, DomainName, iter_name_suffixes};
use crate::rrset::RrSet;
use crate::views::Views;

/// The DNS records of one domain name.
#[derive(Debug, Default)]
pub struct DomainNameRecords {
    /// The name's record sets, at most one per record type.
    pub sets: Vec<RrSet>,
    /// The number of subdomains that have records. If it is positive, this DNS name exists even
    /// without records of its own (an empty non-terminal).
    descendants: u32,
}

impl DomainNameRecords {
    /// Returns the record set of the given type.
    #[must_use]
    pub fn set(&self, rtype: u16) -> Option<&RrSet> {
        self.sets.iter().find(|set| set.rtype == rtype)
    }
}

/// A zone for which this server is authoritative.
#[derive(Debug)]
pub struct AuthoritativeZone {
    /// The TTL of the SOA record, in seconds.
    pub ttl: u32,
    /// The RDATA of the zone's SOA record. In responses, its serial number is replaced with the
    /// `serial` field of this struct.
    pub soa: Box<[u8]>,
    /// True once the daemon has sent all of the zone's records. Until then, a query for an unknown
    /// name gets SERVFAIL instead of NXDOMAIN.
    pub is_complete: bool,
    /// True if the site's DNS may serve the zone too; see [`crate::shared_zones`].
    pub is_shared: bool,
    /// The zone's SOA serial number. Every change to the zone sets it to `max(Unix time, serial +
    /// 1)`, so that it keeps increasing across restarts.
    serial: u32,
    /// The number of names in the zone that have records.
    pub names: usize,
    /// The number of lookups in the zone.
    pub queries: AtomicU64,
}

/// The size of the five 32-bit fields at the end of SOA RDATA: serial, refresh, retry, expire and
/// minimum. **Source:** RFC 1035 §3.3.13
const SOA_NUMBERS_BYTES: usize = 20;

impl AuthoritativeZone {
    /// Creates a zone. Returns `None` if `soa` is not valid SOA RDATA.
    #[must_use]
    pub fn new(ttl: u32, soa: Vec<u8>, is_complete: bool) -> Option<Self> {
        let names = soa.get(..soa.len().checked_sub(SOA_NUMBERS_BYTES)?)?;
        let ends = iter_name_suffixes(names)
            .filter(|suffix| suffix.first() == Some(&0))
            .count();
        let soa = soa.into_boxed_slice();
        (ends == 1).then(|| Self {
            ttl,
            soa,
            is_complete,
            is_shared: false,
            serial: 0,
            names: 0,
            queries: AtomicU64::new(0),
        })
    }

    /// Returns the SOA RDATA with the current serial.
    pub fn soa_data(&self) -> Vec<u8> {
        let mut data = self.soa.to_vec();
        let serial_at = data.len() - SOA_NUMBERS_BYTES;
        if let Some(serial) = data.get_mut(serial_at..serial_at + 4) {
            serial.copy_from_slice(&self.serial.to_be_bytes());
        }
        data
    }

    fn bump_serial(&mut self, now: u32) {
        self.serial = now.max(self.serial.wrapping_add(1));
    }

    /// Returns the TTL of negative answers, in seconds. **Source:** RFC 2308 §5
    pub fn negative_ttl(&self) -> u32 {
        let minimum = self
            .soa
            .last_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes));
        self.ttl.min(minimum)
    }
}

/// How the DNS names under a domain suffix are resolved.
#[derive(Debug)]
pub enum DomainResolutionRule<Upstreams> {
    /// Names under the suffix are answered from this authoritative zone.
    Zone(AuthoritativeZone),
    /// The domain is an alias of this other domain, as with a DNAME record. The suffix of the
    /// queried name is replaced, and the resulting name is looked up.
    Alias(DomainName),
    /// Names under the suffix are forwarded to these upstream servers.
    Rule(Upstreams),
}

/// The domains that take part in resolving a single-label name.
#[derive(Debug)]
pub struct SearchPath {
    /// The zone that has the short names.
    pub cluster_domain: DomainName,
    /// A label in this domain is treated like the bare label.
    pub search_domain: DomainName,
    /// The host's own search domains, whose names take precedence.
    pub host_domains: Vec<DomainName>,
}

impl SearchPath {
    /// Parses the domains, separated by spaces and in the order of the fields.
    pub fn parse(text: &str) -> Option<Self> {
        let mut domains = text.split(' ').map(DomainName::parse);
        Some(Self {
            cluster_domain: domains.next()??,
            search_domain: domains.next()??,
            host_domains: domains.collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for SearchPath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.cluster_domain, self.search_domain)?;
        self.host_domains
            .iter()
            .try_for_each(|domain| write!(out, " {domain}"))
    }
}

/// The DNS server's local data: records, authoritative zones, domain aliases and per-domain
/// forwarding rules. The type parameter represents a rule's list of upstream servers.
#[derive(Debug)]
pub struct LocalDnsRecordStore<Upstreams> {
    names: HashMap<DomainName, DomainNameRecords, RandomState>,
    suffixes: HashMap<DomainName, DomainResolutionRule<Upstreams>, RandomState>,
    /// Apart from the zones, because a shared zone can have a rule too.
    rules: HashMap<DomainName, DomainResolutionRule<Upstreams>, RandomState>,
    /// The domains in which single-label names are looked up, if the cluster has a domain.
    pub search_path: Option<SearchPath>,
    /// The networks whose clients see the names of their own Compose project.
    pub views: Views,
    /// The names of this host's other containers, by their project or network.
    pub scopes: BTreeMap<DomainName, Vec<DomainName>>,
}

impl<Upstreams> Default for LocalDnsRecordStore<Upstreams> {
    fn default() -> Self {
        Self {
            names: HashMap::default(),
            suffixes: HashMap::default(),
            rules: HashMap::default(),
            search_path: None,
            views: Views::default(),
            scopes: BTreeMap::new(),
        }
    }
}

impl<Upstreams> LocalDnsRecordStore<Upstreams> {
    /// Looks up a name given in lowercase wire format.
    #[must_use]
    pub fn node(&self, name: &[u8]) -> Option<&DomainNameRecords> {
        self.names.get(name)
    }

    /// Returns true if a name in lowercase wire format has records of its own.
    #[must_use]
    pub fn has_records(&self, name: &[u8]) -> bool {
        self.node(name).is_some_and(|node| !node.sets.is_empty())
    }

    /// Finds the zone, domain alias or forwarding rule with the longest suffix match for `name`.
    #[must_use]
    pub fn longest_match<'a>(
        &self,
        name: &'a [u8],
    ) -> Option<(&'a [u8], &DomainResolutionRule<Upstreams>)> {
        iter_name_suffixes(name).find_map(|suffix| {
            let found = self.suffixes.get(suffix).or_else(|| self.rules.get(suffix));
            Some((suffix, found?))
        })
    }

    /// Finds the forwarding rule with the longest suffix match, regardless of zones and aliases.
    #[must_use]
    pub fn forwarding_rule(&self, name: &[u8]) -> Option<&Upstreams> {
        match iter_name_suffixes(name).find_map(|suffix| self.rules.get(suffix))? {
            DomainResolutionRule::Rule(upstreams) => Some(upstreams),
            _ => None,
        }
    }

    /// Returns the total number of stored DNS names, zones, domain aliases and forwarding rules.
    #[must_use]
    pub fn count(&self) -> usize {
        self.names.len() + self.suffixes.len() + self.rules.len()
    }

    /// Iterates over the names that have records, skipping empty non-terminals.
    pub fn names(&self) -> impl Iterator<Item = (&DomainName, &DomainNameRecords)> {
        self.names.iter().filter(|(_, node)| !node.sets.is_empty())
    }

    /// Iterates over all zones, aliases and forwarding rules.
    pub fn suffix_actions(
        &self,
    ) -> impl Iterator<Item = (&DomainName, &DomainResolutionRule<Upstreams>)> {
        self.suffixes.iter().chain(&self.rules)
    }

    /// Replaces the records of one name and type, or deletes them if `set` is `None`. `now` is the
    /// Unix time in seconds, used for the zone's serial.
    pub fn put(&mut self, name: DomainName, rtype: u16, set: Option<RrSet>, now: u32) {
        let node = self.names.entry(name.clone()).or_default();
        let was_empty = node.sets.is_empty();
        node.sets.retain(|other| other.rtype != rtype);
        node.sets.extend(set);
        node.sets.shrink_to_fit();
        let is_empty = node.sets.is_empty();
        if was_empty != is_empty {
            self.update_ancestors(&name, was_empty);
        }
        if let Some(zone) = find_zone(&mut self.suffixes, name.wire()) {
            zone.bump_serial(now);
            zone.names = zone.names + usize::from(was_empty) - usize::from(is_empty);
        }
        self.remove_if_empty(name);
    }

    /// Sets or removes the forwarding rule of a domain.
    pub fn set_rule(&mut self, name: DomainName, upstreams: Option<Upstreams>) {
        match upstreams {
            Some(upstreams) => self
                .rules
                .insert(name, DomainResolutionRule::Rule(upstreams)),
            None => self.rules.remove(&name),
        };
    }

    /// Configures a domain as an authoritative zone or an alias. `None` removes
    /// that configuration. If an existing zone is updated, its statistics are preserved.
    pub fn set_suffix(
        &mut self,
        name: DomainName,
        suffix: Option<DomainResolutionRule<Upstreams>>,
        now: u32,
    ) {
        let old = self.suffixes.remove(&name);
        let is_zone = |suffix: &Option<DomainResolutionRule<Upstreams>>| {
            matches!(suffix, Some(DomainResolutionRule::Zone(_)))
        };
        let zones_changed = is_zone(&old) != is_zone(&suffix);
        if let Some(mut suffix) = suffix {
            if let DomainResolutionRule::Zone(new) = &mut suffix {
                if let Some(DomainResolutionRule::Zone(old)) = old {
                    *new = AuthoritativeZone {
                        ttl: new.ttl,
                        soa: std::mem::take(&mut new.soa),
                        is_complete: new.is_complete,
                        is_shared: new.is_shared,
                        ..old
                    };
                }
                new.bump_serial(now);
            }
            self.suffixes.insert(name, suffix);
        }
        if zones_changed {
            self.count_names();
        }
    }

    /// Recounts the DNS names in every zone. Adding or removing a zone can change which zone a name
    /// belongs to.
    fn count_names(&mut self) {
        for suffix in self.suffixes.values_mut() {
            if let DomainResolutionRule::Zone(zone) = suffix {
                zone.names = 0;
            }
        }
        for (name, _) in self.names.iter().filter(|(_, node)| !node.sets.is_empty()) {
            if let Some(zone) = find_zone(&mut self.suffixes, name.wire()) {
                zone.names += 1;
            }
        }
    }

    fn update_ancestors(&mut self, name: &DomainName, is_added: bool) {
        for ancestor in iter_name_suffixes(name.wire()).skip(1) {
            let Some(ancestor) = name::read_lowercase_name(ancestor) else {
                continue;
            };
            let node = self.names.entry(ancestor.clone()).or_default();
            node.descendants = if is_added {
                node.descendants + 1
            } else {
                node.descendants.saturating_sub(1)
            };
            self.remove_if_empty(ancestor);
        }
    }

    fn remove_if_empty(&mut self, name: DomainName) {
        if let Entry::Occupied(node) = self.names.entry(name)
            && node.get().sets.is_empty()
            && node.get().descendants == 0
        {
            node.remove();
        }
    }
}

fn find_zone<'a, Upstreams>(
    suffixes: &'a mut HashMap<DomainName, DomainResolutionRule<Upstreams>, RandomState>,
    name: &[u8],
) -> Option<&'a mut AuthoritativeZone> {
    let suffix = name::iter_name_suffixes(name).find(|suffix| suffixes.contains_key(*suffix))?;
    match suffixes.get_mut(suffix)? {
        DomainResolutionRule::Zone(zone) => Some(zone),
        _ => None,
    }
}
