//! Builds the query that is sent to an upstream, and matches responses against it. A random ID and
//! source port make responses hard to forge.
//!
//! The query keeps the client's letter case and uses EDNS only if the client did, because some
//! upstreams answer nothing else.
//!
//! **Source:** RFC 5452 §9 (id, port, address and question of an answer)

use crate::query::{DNS_HEADER_BYTES, DnsQuery, MAX_UDP_RESPONSE_BYTES, flag, read_u16_be};

/// The start of the EDNS option that reveals a forwarding loop: a code for local use (RFC 6891 §9)
/// and the length of the random value that follows. Forwarders such as dnsmasq pass it on.
const LOOP_MARK_HEADER: [u8; 4] = [0xff, 0x98, 0, 8];

/// The parts of a client's query that are passed on to the upstreams. EDNS options never are.
pub struct ForwardedQuestion {
    /// The question section in the client's letter case.
    section: Box<[u8]>,
    /// The header flags for the upstream query.
    flags: u16,
    is_dnssec_ok: bool,
    pub has_edns: bool,
    pub has_capitals: bool,
}

impl ForwardedQuestion {
    pub fn new(query: &DnsQuery<'_>) -> Self {
        Self {
            section: query.question().into(),
            flags: flag::RD | flag::AD | (query.flags & flag::CD),
            is_dnssec_ok: query.edns.is_some_and(|edns| edns.is_dnssec_ok),
            has_edns: query.edns.is_some(),
            has_capitals: !query.question().starts_with(query.name()),
        }
    }
}

/// The kind of OPT record in a query to an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamEdns {
    Absent,
    Plain,
    /// For an upstream on this host, which may read `resolv.conf` and forward to this server.
    WithLoopMark,
}

/// A query as sent to one upstream.
#[derive(Debug, Clone)]
pub struct UpstreamQueryPacket {
    /// The complete message in wire format.
    pub packet: Vec<u8>,
    /// The size of the header and the question section.
    size: usize,
    loop_mark: Option<[u8; 8]>,
}

/// How closely a packet from the upstream matches the query that was sent to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseMatch {
    /// The response has the query's message ID and question, in any letter case.
    Answer,
    /// An error response with the right ID but no question section.
    HeaderOnly,
}

impl UpstreamQueryPacket {
    /// Builds the query packet for an upstream server.
    ///
    /// # Errors
    /// Fails if the kernel cannot provide random bytes.
    pub fn new(question: &ForwardedQuestion, edns: UpstreamEdns) -> Result<Self, getrandom::Error> {
        let mut random = [0; 10];
        getrandom::fill(&mut random)?;
        let [id_high, id_low, mark @ ..] = random;
        let loop_mark = (edns == UpstreamEdns::WithLoopMark).then_some(mark);
        let has_edns = edns != UpstreamEdns::Absent;
        let mut packet = vec![id_high, id_low];
        for number in [question.flags, 1, 0, 0, has_edns.into()] {
            packet.extend(number.to_be_bytes());
        }
        packet.extend(&question.section);
        let size = packet.len();
        if has_edns {
            packet.extend([0, 0, 41]);
            packet.extend(MAX_UDP_RESPONSE_BYTES.to_be_bytes());
            let options_bytes = if loop_mark.is_some() { 12 } else { 0 };
            packet.extend([
                0,
                0,
                u8::from(question.is_dnssec_ok) << 7,
                0,
                0,
                options_bytes,
            ]);
        }
        if let Some(mark) = loop_mark {
            packet.extend(LOOP_MARK_HEADER);
            packet.extend(mark);
        }
        Ok(Self {
            packet,
            size,
            loop_mark,
        })
    }

    /// Returns the question section, which a response must echo.
    pub fn section(&self) -> &[u8] {
        self.packet
            .get(DNS_HEADER_BYTES..self.size)
            .unwrap_or_default()
    }

    /// Builds a probe query for the root NS records, which any running DNS server answers at once.
    /// The probe shows whether an upstream server is down or merely slow to resolve the client's
    /// name.
    pub fn liveness_probe(&self) -> [u8; DNS_HEADER_BYTES + 5] {
        let mut packet = [0; DNS_HEADER_BYTES + 5];
        let [id_high, id_low] = self.probe_id();
        packet[..6].copy_from_slice(&[id_high, id_low, 1, 0, 0, 1]);
        packet[DNS_HEADER_BYTES + 2] = 2;
        packet[DNS_HEADER_BYTES + 4] = 1;
        packet
    }

    /// Returns true if `message` is the response to [`Self::liveness_probe`].
    pub fn is_probe_response(&self, message: &[u8]) -> bool {
        message.get(..2) == Some(&self.probe_id())
            && read_u16_be(message, 2).is_some_and(|flags| flags & flag::QR != 0)
    }

    fn probe_id(&self) -> [u8; 2] {
        (read_u16_be(&self.packet, 0).unwrap_or(0) ^ 1).to_be_bytes()
    }

    /// Checks a received message against this upstream query. Returns `None` if the message is
    /// forged or responds to a different query.
    #[must_use]
    pub fn match_response(&self, message: &[u8]) -> Option<ResponseMatch> {
        let flags = read_u16_be(message, 2)?;
        if message.get(..2) != self.packet.get(..2) || flags & (flag::QR | 0x7800) != flag::QR {
            return None;
        }
        if read_u16_be(message, 4)? == 0 {
            return (flags & 15 != 0).then_some(ResponseMatch::HeaderOnly);
        }
        let section = message.get(DNS_HEADER_BYTES..self.size)?;
        if read_u16_be(message, 4)? != 1 || !section.eq_ignore_ascii_case(self.section()) {
            return None;
        }
        Some(ResponseMatch::Answer)
    }

    /// Detects a forwarding loop: returns true if the incoming `query`, which has the same question,
    /// also has this outgoing query's message ID or loop mark.
    #[must_use]
    pub fn is_looped(&self, query: &DnsQuery<'_>) -> bool {
        let has_mark = |mark: [u8; 8]| query.packet.windows(mark.len()).any(|part| part == mark);
        query.packet.get(..2) == self.packet.get(..2) || self.loop_mark.is_some_and(has_mark)
    }
}
