//! Resource record sets, stored in wire format so that answering a query only copies bytes.

use crate::query::read_u16_be;

/// The size of a stored resource record without its RDATA: a compression pointer as the owner name,
/// then the type, class, TTL and RDLENGTH.
pub const RECORD_HEADER_BYTES: usize = 12;

/// All records of one name and type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RrSet {
    /// The type that all records of the set share.
    pub rtype: u16,
    /// The set's records in wire format, concatenated. The owner name of each is a compression
    /// pointer to the name in the question section.
    pub bytes: Box<[u8]>,
    /// The first `first` records of the set are rotated from one response to the next (round-robin
    /// DNS). The remaining records follow them in a fixed order.
    pub first: u16,
}

impl RrSet {
    /// Builds a DNS record set from the RDATA of each record. The records in `first` are rotated
    /// from one response to the next (round-robin DNS). The records in `last` are always listed
    /// after them.
    ///
    /// Returns `None` if there are no records, or if an RDATA length or the number of records in
    /// `first` exceeds 65,535.
    #[must_use]
    pub fn new(rtype: u16, ttl: u32, first: &[Vec<u8>], last: &[Vec<u8>]) -> Option<Self> {
        let mut bytes = Vec::new();
        for data in first.iter().chain(last) {
            bytes.extend([0xc0, 12]);
            bytes.extend(rtype.to_be_bytes());
            bytes.extend([0, 1]);
            bytes.extend(ttl.to_be_bytes());
            bytes.extend(u16::try_from(data.len()).ok()?.to_be_bytes());
            bytes.extend(data);
        }
        let first = u16::try_from(first.len()).ok()?;
        (!bytes.is_empty()).then(|| Self {
            rtype,
            bytes: bytes.into(),
            first,
        })
    }

    /// Returns the TTL in seconds.
    pub fn ttl(&self) -> u32 {
        let bytes = self.bytes.get(6..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u32::from_be_bytes(*bytes))
    }

    /// Iterates over the records in wire format.
    pub fn records(&self) -> impl Iterator<Item = &[u8]> + Clone {
        split_resource_records(&self.bytes)
    }

    /// Iterates over the records for one round-robin response. The first `self.first` records are
    /// rotated by `offset` positions, and the remaining records follow in a fixed order.
    pub fn rotated(&self, offset: u16) -> impl Iterator<Item = &[u8]> {
        let first = usize::from(self.first);
        let skipped = usize::from(offset.checked_rem(self.first).unwrap_or(0));
        let rotating = self.records().take(first);
        let rotated = rotating.clone().skip(skipped).chain(rotating.take(skipped));
        rotated.chain(self.records().skip(first))
    }
}

/// Splits a buffer of wire-format resource records into single records. Each record's owner name
/// must be a two-byte compression pointer.
pub fn split_resource_records(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let size = RECORD_HEADER_BYTES + usize::from(read_u16_be(rest, RECORD_HEADER_BYTES - 2)?);
        let (record, after) = rest.split_at_checked(size)?;
        rest = after;
        Some(record)
    })
}
