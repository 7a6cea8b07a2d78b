//! Builds a DNS response record by record, within the client's size limit.
//!
//! **Source:** RFC 1035 §4.1, RFC 2181 §9 (when to set TC), RFC 6891 §6.1, RFC 8914 (Extended DNS
//! Errors)

use crate::query::{DNS_HEADER_BYTES, DnsQuery, MAX_UDP_RESPONSE_BYTES, Rcode, flag, read_u16_be};

/// The size of an OPT record without options.
const OPT_BYTES: usize = 11;

/// The size of an Extended DNS Error option, excluding its text.
const EXTENDED_ERROR_BYTES: usize = 6;

/// The largest offset that a compression pointer can encode.
const POINTER_MAX: usize = 0x3fff;

/// The record sections of a message, in wire order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsMessageSection {
    /// The records that answer the question.
    Answer = 0,
    /// The authority section, which holds the zone's SOA record in a negative answer.
    Authority = 1,
    /// The additional section, which holds the addresses of SRV and NS targets.
    Additional = 2,
}

/// A DNS response under construction.
pub struct DnsResponseBuilder<'a> {
    out: &'a mut Vec<u8>,
    limit_bytes: usize,
    flags: u16,
    counts: [u16; 3],
    /// `None` if the client did not use EDNS. Otherwise the response gets an OPT record, and this
    /// is the value of its DO (DNSSEC OK) bit.
    edns: Option<bool>,
    /// The code and text of the Extended DNS Error.
    extended_error: Option<(u16, &'a str)>,
}

impl<'a> DnsResponseBuilder<'a> {
    /// Starts a response by echoing the query's ID and question. [`Self::finish`] completes the
    /// header.
    pub fn start(query: &DnsQuery<'_>, out: &'a mut Vec<u8>) -> Self {
        out.clear();
        out.extend([0; DNS_HEADER_BYTES]);
        out.splice(..2, query.id.to_be_bytes());
        out.extend(query.question());
        let edns = query.edns.map(|edns| edns.is_dnssec_ok);
        Self {
            limit_bytes: query.limit_bytes() - edns.map_or(0, |_| OPT_BYTES),
            flags: flag::QR | flag::RA | query.flags & (flag::RD | flag::CD),
            out,
            counts: [0; 3],
            edns,
            extended_error: None,
        }
    }

    /// Appends a record to the response. Its owner name is written as a compression pointer to the
    /// offset `owner_at`. If the record does not fit, it is omitted, and the TC flag is set unless
    /// the record belongs to the additional section.
    pub fn push(&mut self, section: DnsMessageSection, owner_at: usize, record: &[u8]) {
        if self.is_truncated() {
            return;
        }
        let fits = self.has_room(record.len()) && owner_at <= POINTER_MAX;
        let (Some((_, rest)), true) = (record.split_at_checked(2), fits) else {
            if section != DnsMessageSection::Additional {
                self.flags |= flag::TC;
            }
            return;
        };
        let pointer = 0xc000 | u16::try_from(owner_at).unwrap_or(0);
        self.out.extend(pointer.to_be_bytes());
        self.out.extend(rest);
        if let Some(count) = self.counts.get_mut(section as usize) {
            *count += 1;
        }
    }

    /// Attaches an Extended DNS Error (RFC 8914) if the client uses EDNS.
    pub fn set_extended_error(&mut self, code: u16, text: &'a str) {
        if self.edns.is_some() {
            self.extended_error = Some((code, text));
            self.limit_bytes -= EXTENDED_ERROR_BYTES + text.len();
        }
    }

    /// Copies records in wire format, such as a cached answer, into the response, and sets the
    /// header's flags and record counts. Returns the copy, so that the caller can adjust the TTLs.
    pub fn copy(&mut self, flags: u16, counts: [u16; 3], records: &[u8]) -> &mut [u8] {
        self.flags |= flags;
        self.counts = counts;
        let start = self.out.len();
        self.out.extend(records);
        self.out.get_mut(start..).unwrap_or_default()
    }

    /// Sets the AA flag.
    pub fn set_authoritative(&mut self) {
        self.flags |= flag::AA;
    }

    /// Returns the bytes written so far.
    #[must_use]
    pub fn written(&self) -> &[u8] {
        self.out
    }

    /// Returns true if the response has no records, and none was omitted for lack of space.
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        self.counts == [0; 3] && !self.is_truncated()
    }

    /// Returns the number of bytes left within the size limit.
    #[must_use]
    pub fn room(&self) -> usize {
        self.limit_bytes.saturating_sub(self.out.len())
    }

    /// Returns true if another `bytes` bytes fit into the response. Callers use it to avoid adding
    /// part of a record set, which a client would mistake for the complete set.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        bytes <= self.room()
    }

    /// Returns true if the TC flag is set.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.flags & flag::TC != 0
    }

    /// Appends the OPT record, writes the header's flags and counts, and returns `rcode`.
    #[must_use]
    pub fn finish(mut self, rcode: Rcode) -> Rcode {
        if let Some(is_dnssec_ok) = self.edns {
            let [size_high, size_low] = MAX_UDP_RESPONSE_BYTES.to_be_bytes();
            let extended = rcode as u8 >> 4;
            let dnssec = if is_dnssec_ok { 0x80 } else { 0 };
            self.out
                .extend([0, 0, 41, size_high, size_low, extended, 0, dnssec, 0]);
            self.write_extended_error();
            self.counts[2] += 1;
        }
        let [answers, authorities, additionals] = self.counts;
        let numbers = [
            self.flags | rcode as u16 & 15,
            1,
            answers,
            authorities,
            additionals,
        ];
        for (at, number) in (2..DNS_HEADER_BYTES).step_by(2).zip(numbers) {
            if let Some(bytes) = self.out.get_mut(at..at + 2) {
                bytes.copy_from_slice(&number.to_be_bytes());
            }
        }
        rcode
    }

    fn write_extended_error(&mut self) {
        let Some((code, text)) = self.extended_error else {
            self.out.extend([0, 0]);
            return;
        };
        let size = u16::try_from(text.len()).unwrap_or(0) + 2;
        for number in [size + 4, 15, size, code] {
            self.out.extend(number.to_be_bytes());
        }
        self.out.extend(text.as_bytes());
    }
}

/// Writes a header-only error response, for a query that could not be parsed beyond its header.
pub fn write_error_header(packet: &[u8], rcode: Rcode, out: &mut Vec<u8>) {
    let flags = read_u16_be(packet, 2).unwrap_or(0) & (0x7800 | flag::RD);
    out.clear();
    out.extend(packet.iter().take(2));
    out.extend((flag::QR | flags | rcode as u16).to_be_bytes());
    out.resize(DNS_HEADER_BYTES, 0);
}
