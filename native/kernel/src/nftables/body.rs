//! Looks up the attributes of an nf_tables object by type.

use super::codes::{expression, rule};
use crate::netlink::{Attribute, AttributeListBuilder, parse_attributes};

/// The attributes of an nf_tables object. Numbers are big-endian. Lookups stop at the first
/// attribute with an invalid length.
#[derive(Debug, Clone, Copy, Hash)]
pub struct NftObjectAttributes<'a>(&'a [u8]);

/// Length of `struct nfgenmsg`, which precedes the attributes of a message.
const FAMILY_HEADER: usize = 4;

impl<'a> NftObjectAttributes<'a> {
    /// An empty attribute list.
    pub const EMPTY: NftObjectAttributes<'static> = NftObjectAttributes(&[]);

    /// Wraps the attributes that are nested in a netlink attribute.
    #[must_use]
    pub const fn new(attribute: &Attribute<'a>) -> Self {
        Self(attribute.payload)
    }

    /// The attributes of a netfilter message's payload.
    #[must_use]
    pub fn from_message(payload: &'a [u8]) -> Self {
        Self(payload.get(FAMILY_HEADER..).unwrap_or_default())
    }

    /// Copies the attributes for a new message, except those of the given types.
    #[must_use]
    pub fn copy_without(self, omitted: &[u16]) -> AttributeListBuilder {
        let mut copy = AttributeListBuilder::new();
        for each in self.attributes().filter(|it| !omitted.contains(&it.kind)) {
            copy.put(each.kind, each.payload);
        }
        copy
    }

    /// The name and the attributes of each expression of a rule.
    pub fn expressions(self) -> impl Iterator<Item = (String, Self)> {
        let list = self.nested(rule::EXPRESSIONS).unwrap_or(Self::EMPTY);
        list.attributes().map(|item| Self::new(&item)).map(|item| {
            let data = item.nested(expression::DATA).unwrap_or(Self::EMPTY);
            (item.text(expression::NAME).unwrap_or_default(), data)
        })
    }

    /// Every attribute in order.
    pub fn attributes(self) -> impl Iterator<Item = Attribute<'a>> {
        parse_attributes(self.0).map_while(Result::ok)
    }

    /// The first attribute of this type.
    #[must_use]
    pub fn find(&self, kind: u16) -> Option<Attribute<'a>> {
        self.attributes().find(|attribute| attribute.kind == kind)
    }

    /// Returns the attributes that are nested in the first attribute of type `kind`.
    #[must_use]
    pub fn nested(&self, kind: u16) -> Option<Self> {
        self.find(kind).map(|attribute| Self::new(&attribute))
    }

    /// Returns the first attribute of type `kind` as a big-endian integer.
    #[must_use]
    pub fn u32(&self, kind: u16) -> Option<u32> {
        self.find(kind)?.u32_be().ok()
    }

    /// Returns the first attribute of type `kind` as a big-endian integer.
    #[must_use]
    pub fn u64(&self, kind: u16) -> Option<u64> {
        self.find(kind)?.u64_be().ok()
    }

    /// Returns the first attribute of type `kind` as a string.
    #[must_use]
    pub fn text(&self, kind: u16) -> Option<String> {
        self.find(kind)?.text().ok().map(str::to_owned)
    }
}
