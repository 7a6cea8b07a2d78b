//! Domain names in wire format: length-prefixed labels, terminated by the zero-length root label.
//!
//! **Source:** RFC 1035 §3.1, RFC 4343 (case)

use std::fmt;

/// The maximum length of a name in wire format, including the root label.
const MAX_BYTES: usize = 255;

/// The root in wire format.
pub const ROOT: &[u8] = b"\0";

/// A domain name in wire format, lowercased so that comparisons are case-insensitive.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DomainName(Box<[u8]>);

impl DomainName {
    /// Parses a name such as `web.marathon.l4lb.thisdcos.directory`, with or without a trailing
    /// dot. The escapes `\DDD` and `\.` are supported. Returns `None` for an invalid name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut wire = vec![0];
        let mut label_at = 0;
        let mut rest = text.strip_suffix('.').unwrap_or(text).bytes();
        while let Some(byte) = rest.next() {
            let byte = match byte {
                b'.' => {
                    close_label(&mut wire, label_at)?;
                    label_at = wire.len();
                    wire.push(0);
                    continue;
                }
                b'\\' => parse_escape(&mut rest)?,
                byte => byte,
            };
            wire.push(byte.to_ascii_lowercase());
        }
        if wire.len() > 1 {
            close_label(&mut wire, label_at)?;
            wire.push(0);
        }
        (wire.len() <= MAX_BYTES).then(|| Self(wire.into()))
    }

    /// Replaces `suffix` at the end of `name` with `self`. For example, `web.old` with the suffix
    /// `old` becomes `web.new` if `self` is `new`. Returns `None` if the result is too long.
    #[must_use]
    pub fn replace_suffix(&self, name: &[u8], suffix: &[u8]) -> Option<Self> {
        let before = name.get(..name.len().checked_sub(suffix.len())?)?;
        let wire = [before, &self.0].concat();
        (wire.len() <= MAX_BYTES).then(|| Self(wire.into()))
    }

    /// Returns the name in wire format.
    #[must_use]
    pub fn wire(&self) -> &[u8] {
        &self.0
    }
}

fn close_label(wire: &mut [u8], at: usize) -> Option<()> {
    let size = u8::try_from(wire.len() - at - 1).ok()?;
    *wire.get_mut(at)? = (1..=63).contains(&size).then_some(size)?;
    Some(())
}

fn parse_escape(rest: &mut std::str::Bytes<'_>) -> Option<u8> {
    let first = rest.next()?;
    if !first.is_ascii_digit() {
        return Some(first);
    }
    let digits = [first, rest.next()?, rest.next()?];
    std::str::from_utf8(&digits).ok()?.parse().ok()
}

impl std::borrow::Borrow<[u8]> for DomainName {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&format_domain_name(&self.0))
    }
}

impl fmt::Debug for DomainName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// Reads and lowercases the uncompressed name at the start of `wire`.
#[must_use]
pub fn read_lowercase_name(wire: &[u8]) -> Option<DomainName> {
    let root = iter_name_suffixes(wire).find(|suffix| suffix.first() == Some(&0))?;
    let name = wire.get(..=wire.len() - root.len())?;
    (name.len() <= MAX_BYTES).then(|| DomainName(name.to_ascii_lowercase().into()))
}

/// Formats a wire-format name without a trailing dot. The root is formatted as `.`.
#[must_use]
pub fn format_domain_name(wire: &[u8]) -> String {
    let labels: Vec<String> = iter_name_suffixes(wire)
        .filter_map(|suffix| suffix.get(1..=usize::from(*suffix.first()?)))
        .filter(|label| !label.is_empty())
        .map(|label| label.iter().map(|byte| format_byte(*byte)).collect())
        .collect();
    if labels.is_empty() {
        return ".".to_owned();
    }
    labels.join(".")
}

fn format_byte(byte: u8) -> String {
    match byte {
        b'.' | b'\\' => format!("\\{}", char::from(byte)),
        b'!'..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:03}"),
    }
}

/// Iterates over the name and each of its ancestors, ending with the root.
pub fn iter_name_suffixes(wire: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors((!wire.is_empty()).then_some(wire), |suffix| parent(suffix))
}

fn parent(name: &[u8]) -> Option<&[u8]> {
    match *name.first()? {
        0 => None,
        size => name.get(1 + usize::from(size)..),
    }
}
