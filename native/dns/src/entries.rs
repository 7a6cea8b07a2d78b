//! The text format of the server's configuration, used on the control socket and in the journal.
//!
//! The daemon describes the desired state as entries, each with a table, a key and a value:
//!
//! | table | key | value |
//! |---|---|---|
//! | `listen` | `198.51.100.1:53` | |
//! | `zone` | `l4lb.thisdcos.directory` | TTL, SOA RDATA in base64, `complete` or `filling`, optionally `shared` |
//! | `record` | `web.marathon.l4lb.thisdcos.directory A` | TTL, rotated records, trailing records |
//! | `alias` | `dclb.thisdcos.directory` | `l4lb.thisdcos.directory` |
//! | `rule` | `corp.example`, `.` | `10.0.0.2:53,[fe80::2%3]:5353`, then `tcp` to rule out UDP |
//! | `timeout` | `upstream` | `9500`, the milliseconds for which a query waits for the upstreams |
//! | `search` | `cluster` | the cluster's domain, its search domain, the host's search domains |
//! | `view` | `10.56.0.0/20` | a project's domain, `forward` or `refuse`, search domains, names |
//! | `scope` | `shop` | the names that Docker answers for a project or network on this host |
//!
//! The fields of a value are separated by spaces. Records are comma-separated RDATA in base64, and
//! names are comma-separated too.

use std::net::SocketAddr;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use crate::name::DomainName;
use crate::query::{Transport, rtype};
use crate::records::{AuthoritativeZone, SearchPath};
use crate::rrset::{RECORD_HEADER_BYTES, RrSet};
use crate::views::{AddressRange, View, parse_names};

#[cfg(test)]
mod tests;

/// One item of the DNS server's configuration, such as a listen address, a zone or a record set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsConfigEntry {
    /// The kind of configuration entry: `listen`, `zone`, `record` or another of the tables above.
    pub table: String,
    /// Identifies the object that this entry configures. Examples are a listen address such as
    /// `198.51.100.1:53`, or the domain name of a zone.
    pub key: String,
    /// The object's settings as text. `None` removes the object from the configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// One parsed change to the DNS server's configuration. In each variant, a last field of `None` or
/// `false` removes the listener, zone, record set, alias or forwarding rule.
#[derive(Debug)]
pub enum DnsConfigChange {
    /// Starts or stops listening on an address.
    Listen(SocketAddr, bool),
    /// Makes this server authoritative for a domain, or removes the zone.
    Zone(DomainName, Option<AuthoritativeZone>),
    /// Replaces the records of one name and type.
    Records(DomainName, u16, Option<RrSet>),
    /// Maps one domain to another: names in the first are resolved as if they were in the second.
    Alias(DomainName, Option<DomainName>),
    /// Forwards queries for this domain and its subdomains to these upstream servers.
    Rule(DomainName, Option<(Vec<SocketAddr>, Transport)>),
    /// Sets how long a query waits for the upstream servers, or restores the default.
    UpstreamTimeout(Option<Duration>),
    /// Enables or disables the resolution of single-label names in the cluster's domain.
    Search(Option<SearchPath>),
    /// Gives the clients in this range the names of a Compose project.
    View(AddressRange, Option<View>),
    /// Sets the names that the containers of a project or network on this host have.
    Scope(DomainName, Option<Vec<DomainName>>),
}

impl DnsConfigEntry {
    /// Creates an item of the DNS server's configuration. `table` is its kind, such as `zone` or
    /// `record`.
    #[must_use]
    pub fn new(table: &str, key: String, value: String) -> Self {
        Self {
            table: table.to_owned(),
            key,
            value: Some(value),
        }
    }

    /// Parses this configuration item from its text form into a typed change.
    ///
    /// # Errors
    /// Returns a message that names the invalid table, key or value.
    pub fn parse(&self) -> Result<DnsConfigChange, String> {
        let name = |text: &str| {
            DomainName::parse(text).ok_or_else(|| format!("'{text}' is not a valid name"))
        };
        let value = self.value.as_deref();
        let invalid = || {
            format!(
                "'{}' is not a valid {} value",
                value.unwrap_or_default(),
                self.table
            )
        };
        let parsed =
            |parse: fn(&str) -> Option<_>| value.map(|text| parse(text).ok_or_else(invalid));
        match self.table.as_str() {
            "listen" => {
                let address = self
                    .key
                    .parse()
                    .map_err(|_| format!("'{}' is not a valid socket address", self.key))?;
                Ok(DnsConfigChange::Listen(address, value.is_some()))
            }
            "zone" => {
                let zone = value
                    .map(|text| parse_zone(text).ok_or_else(invalid))
                    .transpose()?;
                Ok(DnsConfigChange::Zone(name(&self.key)?, zone))
            }
            "record" => {
                let (owner, rtype) = self.key.rsplit_once(' ').unwrap_or((&self.key, ""));
                let rtype =
                    parse_rtype(rtype).ok_or_else(|| format!("'{rtype}' is not a record type"))?;
                let set = value
                    .map(|text| parse_rrset(rtype, text).ok_or_else(invalid))
                    .transpose()?;
                Ok(DnsConfigChange::Records(name(owner)?, rtype, set))
            }
            "alias" => Ok(DnsConfigChange::Alias(
                name(&self.key)?,
                parsed(DomainName::parse).transpose()?,
            )),
            "rule" => {
                let servers = value
                    .map(|text| parse_upstreams(text).ok_or_else(invalid))
                    .transpose()?;
                Ok(DnsConfigChange::Rule(name(&self.key)?, servers))
            }
            "timeout" if self.key == "upstream" => {
                let milliseconds = value
                    .map(|text| text.parse::<u16>().map_err(|_| invalid()))
                    .transpose()?;
                let timeout = milliseconds.map(|count| Duration::from_millis(count.into()));
                Ok(DnsConfigChange::UpstreamTimeout(timeout))
            }
            "search" if self.key == "cluster" => {
                let path = value.map(|text| SearchPath::parse(text).ok_or_else(invalid));
                Ok(DnsConfigChange::Search(path.transpose()?))
            }
            "view" => {
                let range = AddressRange::parse(&self.key)
                    .ok_or_else(|| format!("'{}' is not a valid prefix", self.key))?;
                let view = value.map(|text| View::parse(text).ok_or_else(invalid));
                Ok(DnsConfigChange::View(range, view.transpose()?))
            }
            "scope" => {
                let names = value.map(|text| parse_names(text).ok_or_else(invalid));
                Ok(DnsConfigChange::Scope(name(&self.key)?, names.transpose()?))
            }
            other => Err(format!("unknown table '{other}'")),
        }
    }
}

fn parse_zone(text: &str) -> Option<AuthoritativeZone> {
    let mut words = text.split(' ');
    let ttl = words.next()?.parse().ok()?;
    let soa = BASE64_STANDARD.decode(words.next()?).ok()?;
    let is_complete = match words.next()? {
        "complete" => true,
        "filling" => false,
        _ => return None,
    };
    let mut zone = AuthoritativeZone::new(ttl, soa, is_complete)?;
    zone.is_shared = words.next() == Some("shared");
    Some(zone)
}

/// Formats a zone's settings as text for the daemon and the journal file: the TTL, the SOA RDATA in
/// base64, whether all of the zone's records have been loaded, and whether it is shared.
pub fn format_zone_config(zone: &AuthoritativeZone) -> String {
    let state = if zone.is_complete {
        "complete"
    } else {
        "filling"
    };
    let sharing = if zone.is_shared { " shared" } else { "" };
    let soa = BASE64_STANDARD.encode(&zone.soa);
    format!("{} {soa} {state}{sharing}", zone.ttl)
}

fn parse_rrset(rtype: u16, text: &str) -> Option<RrSet> {
    let mut words = text.split(' ');
    let ttl = words.next()?.parse().ok()?;
    let mut lists = [words.next()?, words.next().unwrap_or_default()]
        .into_iter()
        .map(|list| {
            let data = list.split(',').filter(|data| !data.is_empty());
            data.map(|data| BASE64_STANDARD.decode(data).ok())
                .collect::<Option<Vec<_>>>()
        });
    RrSet::new(rtype, ttl, &lists.next()??, &lists.next()??)
}

/// Formats a DNS record set as text: the TTL, followed by each record's RDATA in base64. This
/// format is used in responses to the navstar daemon and in the server's saved configuration.
#[must_use]
pub fn format_rrset(set: &RrSet) -> String {
    let data: Vec<String> = set
        .records()
        .map(|record| BASE64_STANDARD.encode(record.get(RECORD_HEADER_BYTES..).unwrap_or_default()))
        .collect();
    let (first, last) = data
        .split_at_checked(set.first.into())
        .unwrap_or((&data, &[]));
    let last = if last.is_empty() {
        String::new()
    } else {
        format!(" {}", last.join(","))
    };
    format!("{} {}{last}", set.ttl(), first.join(","))
}

fn parse_upstreams(text: &str) -> Option<(Vec<SocketAddr>, Transport)> {
    let (servers, transport) = match text.strip_suffix(" tcp") {
        Some(servers) => (servers, Transport::Tcp),
        None => (text, Transport::Udp),
    };
    let addresses = servers.split(',').map(|server| server.parse().ok());
    Some((addresses.collect::<Option<_>>()?, transport))
}

/// Formats the value of a forwarding rule.
#[must_use]
pub fn format_upstreams(addresses: &[SocketAddr], transport: Transport) -> String {
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let suffix = match transport {
        Transport::Udp => "",
        Transport::Tcp => " tcp",
    };
    format!("{}{suffix}", addresses.join(","))
}

const RTYPES: [(&str, u16); 10] = [
    ("A", rtype::A),
    ("NS", rtype::NS),
    ("CNAME", rtype::CNAME),
    ("SOA", rtype::SOA),
    ("PTR", 12),
    ("MX", 15),
    ("TXT", rtype::TXT),
    ("AAAA", rtype::AAAA),
    ("SRV", rtype::SRV),
    ("ANY", rtype::ANY),
];

/// Parses a record type given as a mnemonic (`A`) or in generic form (`TYPE65`).
#[must_use]
pub fn parse_rtype(text: &str) -> Option<u16> {
    let known = RTYPES.iter().find(|(name, _)| *name == text);
    known
        .map(|(_, number)| *number)
        .or_else(|| text.strip_prefix("TYPE")?.parse().ok())
}

/// Formats a record type as its mnemonic (`A`). An unknown type is formatted by number (`TYPE65`).
#[must_use]
pub fn format_rtype(number: u16) -> String {
    let known = RTYPES.iter().find(|(_, other)| *other == number);
    known.map_or_else(|| format!("TYPE{number}"), |(name, _)| (*name).to_owned())
}
