//! Gives the containers of a Compose project their project's names (ADR 46).
//!
//! A container normally finds `db.shop.<domain>` through its search path. A view serves the clients
//! that use none, such as nginx, and dotted names, which resolvers try without one. It also keeps
//! the name of a stopped service from leading anywhere else.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use crate::name::{DomainName, ROOT, iter_name_suffixes, read_lowercase_name};

/// A prefix such as `10.56.0.0/20`.
#[derive(Debug, Clone, Copy)]
pub struct AddressRange {
    base: IpAddr,
    prefix_length: u32,
}

impl AddressRange {
    /// Returns `None` unless the text is an address, a slash and a valid length.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (base, length) = text.split_once('/')?;
        let range = Self {
            base: base.parse().ok()?,
            prefix_length: length.parse().ok()?,
        };
        (1..=range.address_bits())
            .contains(&range.prefix_length)
            .then_some(range)
    }

    const fn address_bits(self) -> u32 {
        if self.base.is_ipv4() { 32 } else { 128 }
    }

    fn contains(self, address: IpAddr) -> bool {
        (to_number(self.base) ^ to_number(address)) >> (self.address_bits() - self.prefix_length)
            == 0
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.base, self.prefix_length)
    }
}

fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().into(),
        IpAddr::V6(address) => address.into(),
    }
}

/// The names that the clients on one network of a project see.
#[derive(Debug)]
pub struct View {
    domain: DomainName,
    /// False if the clients have servers of their own for outside names, or may not resolve them.
    pub is_forwarding: bool,
    /// The search domains that the clients try after the project's domain.
    search_domains: Vec<DomainName>,
    /// The names in the project's Compose file.
    names: Vec<DomainName>,
}

impl View {
    /// Parses the fields, separated by spaces and in their order.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        Some(Self {
            domain: DomainName::parse(fields.next()?)?,
            is_forwarding: match fields.next()? {
                "forward" => true,
                "refuse" => false,
                _ => return None,
            },
            search_domains: parse_names(fields.next()?)?,
            names: parse_names(fields.next()?)?,
        })
    }

    /// Returns the name in the project's domain for which a queried name stands, if there is one.
    #[must_use]
    pub fn qualify(&self, name: &[u8], has_records: impl Fn(&[u8]) -> bool) -> Option<DomainName> {
        let is_declared = |name: &[u8]| self.names.iter().any(|each| each.wire() == name);
        let own = self.domain.replace_suffix(name, ROOT)?;
        if name != ROOT && (has_records(own.wire()) || is_declared(name)) {
            return Some(own);
        }
        // A resolver reaches its other search domains only if the project's domain lacks the name.
        // While the service runs, the same query therefore asks for an outside name on purpose.
        let is_searched = |suffix: &&[u8]| {
            self.search_domains
                .iter()
                .any(|each| each.wire() == *suffix)
        };
        iter_name_suffixes(name)
            .filter(is_searched)
            .find_map(|suffix| {
                let short = read_lowercase_name(ROOT)?.replace_suffix(name, suffix)?;
                let own = self.domain.replace_suffix(name, suffix)?;
                (is_declared(short.wire()) && !has_records(own.wire())).then_some(own)
            })
    }
}

impl fmt::Display for View {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.is_forwarding {
            "forward"
        } else {
            "refuse"
        };
        let (search, names) = (
            format_names(&self.search_domains),
            format_names(&self.names),
        );
        write!(out, "{} {mode} {search} {names}", self.domain)
    }
}

/// Parses a comma-separated list of names, which may be empty.
#[must_use]
pub fn parse_names(text: &str) -> Option<Vec<DomainName>> {
    text.split_terminator(',').map(DomainName::parse).collect()
}

/// The inverse of [`parse_names`].
#[must_use]
pub fn format_names(names: &[DomainName]) -> String {
    let texts: Vec<_> = names.iter().map(ToString::to_string).collect();
    texts.join(",")
}

/// The views by their address ranges, which do not overlap once the daemon has written all of them.
#[derive(Debug, Default)]
pub struct Views(BTreeMap<(u128, u32), (AddressRange, View)>);

impl Views {
    /// Replaces or removes the view of a range.
    pub fn set(&mut self, range: AddressRange, view: Option<View>) {
        let key = (to_number(range.base), range.prefix_length);
        match view {
            Some(view) => self.0.insert(key, (range, view)),
            None => self.0.remove(&key),
        };
    }

    /// Returns the view of the range that contains the client.
    #[must_use]
    pub fn find(&self, client: IpAddr) -> Option<&View> {
        let (_, (range, view)) = self.0.range(..=(to_number(client), u32::MAX)).next_back()?;
        range.contains(client).then_some(view)
    }

    /// Iterates over all views.
    pub fn iter(&self) -> impl Iterator<Item = &(AddressRange, View)> {
        self.0.values()
    }
}
