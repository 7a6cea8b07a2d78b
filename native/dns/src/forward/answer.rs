//! An upstream's response, parsed once, cached as bytes and copied into each client's response.
//!
//! RDATA is never decoded, so unknown record types pass through unchanged. EDNS is hop-by-hop, so
//! the upstream's OPT record, with its cookies and padding, is dropped.
//!
//! **Source:** RFC 1035 §4.1, RFC 2181 §8 (TTL range) and §9 (when to set TC), RFC 2308 §5
//! (negative caching), RFC 6891 §6.1

use crate::message::DnsResponseBuilder;
use crate::query::{DNS_HEADER_BYTES, DnsQuery, Rcode, flag, read_u16_be, rtype, skip_domain_name};

/// The maximum TTL of a forwarded record. Longer TTLs from upstream servers are reduced to this.
const MAX_SECONDS: u32 = 86_400;

/// The longest time for which an NXDOMAIN or NODATA answer is cached. RFC 2308 §5 allows hours, but
/// a short limit lets clients see a newly created name sooner.
const NEGATIVE_MAX_SECONDS: u32 = 300;

/// How long an upstream's error response is cached. **Source:** RFC 9520 §3.2
const FAILURE_SECONDS: u32 = 5;

/// When no upstream server responds, the resulting SERVFAIL is cached for this many seconds. The
/// time is short because the servers may recover at any moment.
const TIMEOUT_SECONDS: u32 = 1;

/// The TTL given to records that are served from the cache after they have expired. **Source:** RFC
/// 8767 §4 (serve-stale)
const STALE_SECONDS: u32 = 30;

/// Extended DNS Error codes. **Source:** RFC 8914 §4
const STALE_ANSWER: u16 = 3;
const NO_REACHABLE_AUTHORITY: u16 = 22;

/// Classifies an upstream's DNS response. The variants are ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UpstreamResponseKind {
    /// An error response or a referral.
    Failure,
    /// A response with the TC flag set.
    Truncated,
    /// A complete positive or negative answer.
    Good,
}

/// An upstream DNS server's response in the form in which it is cached: flags and records, without
/// the message ID, the question or the OPT record.
#[derive(Debug)]
pub struct CacheableDnsAnswer {
    /// Whether the response is complete, truncated or an error. If several upstream servers
    /// respond, this decides which response the client gets.
    pub quality: UpstreamResponseKind,
    /// How long the answer may be cached.
    pub seconds: u32,
    /// If no upstream server gave a usable answer, a description of the failure. It is sent to the
    /// client as the text of an Extended DNS Error (RFC 8914).
    pub reason: Option<String>,
    /// Whether the response is NXDOMAIN or NODATA.
    pub is_negative: bool,
    /// Whether the upstream set the AA flag.
    pub is_authoritative: bool,
    flags: u16,
    counts: [u16; 3],
    /// The records after the question section, in wire format.
    records: Vec<u8>,
    /// The offset of each TTL field in `records`.
    ttls_at: Vec<u16>,
}

impl CacheableDnsAnswer {
    /// Creates an error response, such as SERVFAIL, that comes from this server rather than from an
    /// upstream. It has no records.
    #[must_use]
    pub fn empty(rcode: Rcode, reason: &str) -> Self {
        Self {
            quality: UpstreamResponseKind::Failure,
            seconds: TIMEOUT_SECONDS,
            reason: Some(reason.to_owned()),
            is_negative: false,
            is_authoritative: false,
            flags: rcode as u16,
            counts: [0; 3],
            records: Vec::new(),
            ttls_at: Vec::new(),
        }
    }

    /// Parses an upstream's response, or returns `None` if it is malformed. The caller must have
    /// checked that the response echoes `question`.
    #[must_use]
    pub fn parse(message: &[u8], question: &[u8]) -> Option<Self> {
        let flags = read_u16_be(message, 2)?;
        let mut answer = Self {
            quality: UpstreamResponseKind::Failure,
            seconds: 0,
            reason: None,
            is_negative: false,
            is_authoritative: flags & flag::AA != 0,
            flags: flags & (flag::AD | flag::TC | 15),
            counts: [0; 3],
            records: Vec::with_capacity(message.len()),
            ttls_at: Vec::new(),
        };
        let mut summary = RecordSummary::default();
        let start = DNS_HEADER_BYTES + question.len();
        let (name, type_and_class) = question.split_at_checked(question.len().checked_sub(4)?)?;
        let mut at = start;
        'records: for section in 0..3 {
            for _ in 0..read_u16_be(message, 6 + 2 * section)? {
                let fixed = skip_domain_name(message, at)?;
                let kind = read_u16_be(message, fixed)?;
                let end = fixed + 10 + usize::from(read_u16_be(message, fixed + 8)?);
                let record = message.get(at..end)?;
                if kind == rtype::OPT {
                    if *message.get(fixed + 4)? != 0 {
                        return None; // An extended rcode is hop-by-hop and cannot be relayed.
                    }
                    break 'records; // Any further additional records are optional.
                }
                let ttl = u32_at(message, fixed + 4)?;
                summary.note(section, kind, ttl, record);
                summary.has_wanted |=
                    section == 0 && [kind, rtype::ANY].contains(&read_u16_be(type_and_class, 0)?);
                answer.ttls_at.push(u16::try_from(fixed + 4 - start).ok()?);
                *answer.counts.get_mut(section)? += 1;
                answer.records.extend(record);
                // Upstreams copy the letter case of the question into their records. The cache
                // serves all spellings, so convert the record's owner name to lowercase.
                let owner = answer.records.get_mut(at - start..at - start + name.len());
                if let Some(owner) = owner.filter(|owner| owner.eq_ignore_ascii_case(name)) {
                    owner.make_ascii_lowercase();
                }
                at = end;
            }
        }
        (answer.quality, answer.seconds) = summary.quality(flags);
        answer.is_negative = answer.quality == UpstreamResponseKind::Good && !summary.has_wanted;
        Some(answer)
    }

    /// Limits how long this server and its clients may cache the answer.
    pub fn limit_ttl(&mut self, seconds: u32) {
        self.seconds = self.seconds.min(seconds);
        for at in self.ttls_at.iter().map(|at| usize::from(*at)) {
            if let Some(bytes) = self.records.get_mut(at..at + 4) {
                let ttl = u32_at(bytes, 0).unwrap_or(0).min(seconds);
                bytes.copy_from_slice(&ttl.to_be_bytes());
            }
        }
    }

    /// Passes the upstream's AA flag on to clients. By default, it is cleared.
    pub fn keep_authoritative_flag(&mut self) {
        if self.is_authoritative {
            self.flags |= flag::AA;
        }
    }

    /// Returns true if the upstream's response has an error code or at least one record.
    #[must_use]
    pub fn is_informative(&self) -> bool {
        self.flags & 15 != 0 || self.counts != [0; 3]
    }

    /// Returns true if the answer section is not empty.
    #[must_use]
    pub const fn has_records(&self) -> bool {
        self.counts[0] > 0
    }

    /// Returns the heap memory that the answer uses.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.records.capacity()
            + 2 * self.ttls_at.capacity()
            + self.reason.as_ref().map_or(0, String::len)
    }

    /// Writes this cached answer as the response to a client's `query`, omitting records that do
    /// not fit. `age` is the number of seconds spent in the cache, which is subtracted from each
    /// TTL. If the answer has expired, pass `None`: all TTLs are then `STALE_SECONDS`.
    pub fn write(&self, query: &DnsQuery<'_>, age: Option<u32>, out: &mut Vec<u8>) {
        let mut message = DnsResponseBuilder::start(query, out);
        match (&self.reason, age) {
            (Some(reason), _) => message.set_extended_error(NO_REACHABLE_AUTHORITY, reason),
            (None, None) => message.set_extended_error(STALE_ANSWER, ""),
            (None, Some(_)) => {}
        }
        let (size, counts, truncation) = self.fitting(message.room(), query);
        let wants_ad = query.flags & flag::AD != 0 || validates(query);
        let flags = self.flags & if wants_ad { u16::MAX } else { !flag::AD };
        let records = self.records.get(..size).unwrap_or_default();
        let records = message.copy(flags | truncation, counts, records);
        for at in self.ttls_at.iter().map(|at| usize::from(*at)) {
            let Some(bytes) = records.get_mut(at..at + 4) else {
                break;
            };
            let ttl = u32_at(bytes, 0).unwrap_or(0).min(MAX_SECONDS);
            let left = age.map_or(STALE_SECONDS, |age| ttl.saturating_sub(age));
            bytes.copy_from_slice(&left.to_be_bytes());
        }
        let _ = message.finish(Rcode::NoError); // The copied flags already contain the real rcode.
    }

    /// Determines how many whole records fit into `room` bytes. Returns their total size, their
    /// count per section, and the TC flag if a required record does not fit.
    fn fitting(&self, room: usize, query: &DnsQuery<'_>) -> (usize, [u16; 3], u16) {
        if self.records.len() <= room {
            return (self.records.len(), self.counts, 0);
        }
        let ends = self.ttls_at.iter().map(|at| {
            let data_at = usize::from(*at) + 6;
            data_at + read_u16_be(&self.records, data_at - 2).map_or(0, usize::from)
        });
        let (mut size, mut whole) = (0, 0_u16);
        for end in ends.take_while(|end| *end <= room) {
            (size, whole) = (end, whole + 1);
        }
        let [answers, authorities, _] = self.counts;
        let behind = whole.saturating_sub(answers);
        let kept = [
            whole.min(answers),
            behind.min(authorities),
            behind.saturating_sub(authorities),
        ];
        // TC is set only if a required record was cut off. Answer records are always required.
        // Authority records are required only if the answer is negative or the client asked for
        // DNSSEC records.
        let needed = if answers == 0 || validates(query) {
            answers + authorities
        } else {
            answers
        };
        (size, kept, if whole < needed { flag::TC } else { 0 })
    }
}

/// Returns true if the client set the DO bit and therefore needs the DNSSEC records.
fn validates(query: &DnsQuery<'_>) -> bool {
    query.edns.is_some_and(|edns| edns.is_dnssec_ok)
}

/// Facts collected from the records of an upstream's response. They decide whether the response is
/// a usable answer, and how long it may be cached.
#[derive(Default)]
struct RecordSummary {
    /// The answer section has a record of the queried type.
    has_wanted: bool,
    has_soa: bool,
    has_ns: bool,
    /// How long the response may be cached: the lowest TTL seen so far in its answer records and
    /// its SOA record.
    seconds: Option<u32>,
}

impl RecordSummary {
    fn note(&mut self, section: usize, kind: u16, ttl: u32, record: &[u8]) {
        let ttl = if ttl > i32::MAX as u32 { 0 } else { ttl };
        let seconds = match (section, kind) {
            (0, _) => ttl,
            (1, rtype::SOA) => {
                self.has_soa = true;
                let minimum = record
                    .len()
                    .checked_sub(4)
                    .and_then(|at| u32_at(record, at));
                ttl.min(minimum.unwrap_or(0)).min(NEGATIVE_MAX_SECONDS)
            }
            (1, rtype::NS) => {
                self.has_ns = true;
                return;
            }
            _ => return,
        };
        self.seconds = Some(self.seconds.map_or(seconds, |other| other.min(seconds)));
    }

    fn quality(&self, flags: u16) -> (UpstreamResponseKind, u32) {
        let rcode = flags & 15;
        let is_answer = rcode == Rcode::NoError as u16 || rcode == Rcode::NxDomain as u16;
        let is_referral = self.has_ns || flags & (flag::AA | flag::RA) == 0;
        if !is_answer {
            (UpstreamResponseKind::Failure, FAILURE_SECONDS)
        } else if flags & flag::TC != 0 {
            (UpstreamResponseKind::Truncated, FAILURE_SECONDS)
        } else if self.has_wanted || self.has_soa {
            (
                UpstreamResponseKind::Good,
                self.seconds.unwrap_or(0).clamp(1, MAX_SECONDS),
            )
        } else if rcode == 0 && self.seconds.is_none() && is_referral {
            (UpstreamResponseKind::Failure, FAILURE_SECONDS)
        } else {
            (UpstreamResponseKind::Good, 1) // A negative answer without an SOA record has no TTL.
        }
    }
}

fn u32_at(packet: &[u8], at: usize) -> Option<u32> {
    let bytes = packet.get(at..at + 4)?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}
