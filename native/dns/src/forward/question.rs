//! Builds the query that is sent to an upstream, and matches responses against it. A random ID and
//! random letter case (0x20 encoding) make responses harder to forge.
//!
//! **Source:** RFC 5452 §9 (id, port, address and question of an answer),
//! draft-vixie-dnsext-dns0x20 (case)

use super::cache::DnsCacheKey;
use crate::query::{DNS_HEADER_BYTES, DnsQuery, MAX_UDP_RESPONSE_BYTES, flag, read_u16_be};

/// This server randomizes the letter case of the names that it forwards (0x20 encoding). An
/// incoming query with exactly the same case then reveals a forwarding loop. The test is used only
/// for names with at least this many letters, since shorter ones could match by chance.
const MIN_DISTINCTIVE_LETTERS: usize = 12;

/// A query as sent to one upstream.
#[derive(Debug, Clone)]
pub struct UpstreamQueryPacket {
    /// The complete message in wire format.
    pub packet: Vec<u8>,
    /// The size of the header and the question section.
    size: usize,
    has_random_case: bool,
}

/// How closely a packet from the upstream matches the query that was sent to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamResponseMatchKind {
    /// The response has exactly the same message ID and question section as the query.
    Answer,
    /// An error response with the right ID but no question section.
    HeaderOnly,
    /// The response's question has a different letter case than the query's. Either the upstream
    /// server does not preserve case, or the response is forged.
    CaseMismatch,
}

impl UpstreamQueryPacket {
    /// Builds the query packet for an upstream server. `key` provides the question and the DNSSEC
    /// bits DO and CD. The client's EDNS options are never forwarded.
    ///
    /// # Errors
    /// Fails if the kernel cannot provide random bytes.
    pub fn new(
        key: &DnsCacheKey,
        has_random_case: bool,
        has_edns: bool,
    ) -> Result<Self, getrandom::Error> {
        let mut random = [0; 34];
        getrandom::fill(&mut random)?;
        let [id_high, id_low, capitals @ ..] = random;
        let checking = u16::from(key.is_checking_disabled()) * flag::CD;
        let flags = flag::RD | flag::AD | checking;
        let mut packet = vec![id_high, id_low];
        for number in [flags, 1, 0, 0, has_edns.into()] {
            packet.extend(number.to_be_bytes());
        }
        packet.extend(key.question());
        let size = packet.len();
        let name = packet.iter_mut().skip(DNS_HEADER_BYTES);
        let bits = capitals
            .iter()
            .flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1));
        for (byte, bit) in name.zip(bits).take(key.question().len() - 4) {
            if has_random_case && bit == 1 {
                byte.make_ascii_uppercase(); // Label lengths (0 to 63) are never ASCII letters.
            }
        }
        if has_edns {
            packet.extend([0, 0, 41]);
            packet.extend(MAX_UDP_RESPONSE_BYTES.to_be_bytes());
            packet.extend([0, 0, u8::from(key.is_dnssec_ok()) << 7, 0, 0, 0]);
        }
        Ok(Self {
            packet,
            size,
            has_random_case,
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
    pub fn match_response(&self, message: &[u8]) -> Option<UpstreamResponseMatchKind> {
        let flags = read_u16_be(message, 2)?;
        if message.get(..2) != self.packet.get(..2) || flags & (flag::QR | 0x7800) != flag::QR {
            return None;
        }
        if read_u16_be(message, 4)? == 0 {
            return (flags & 15 != 0).then_some(UpstreamResponseMatchKind::HeaderOnly);
        }
        let section = message.get(DNS_HEADER_BYTES..self.size)?;
        if read_u16_be(message, 4)? != 1 || !section.eq_ignore_ascii_case(self.section()) {
            return None;
        }
        let is_same = !self.has_random_case || section == self.section();
        Some(if is_same {
            UpstreamResponseMatchKind::Answer
        } else {
            UpstreamResponseMatchKind::CaseMismatch
        })
    }

    /// Detects a forwarding loop: returns true if the incoming `query` is a copy of this outgoing
    /// query. The questions must be identical, including the randomized letter case (0x20
    /// encoding). For a short name, whose case could match by chance, the message IDs must be equal
    /// too.
    #[must_use]
    pub fn is_looped(&self, query: &DnsQuery<'_>) -> bool {
        let section = self.section();
        let letters = section.iter().filter(|byte| byte.is_ascii_alphabetic());
        let is_distinctive = letters.clone().count() >= MIN_DISTINCTIVE_LETTERS
            && letters.clone().any(u8::is_ascii_uppercase);
        let has_our_id = query.packet.get(..2) == self.packet.get(..2);
        query.question() == section && (has_our_id || is_distinctive)
    }
}
