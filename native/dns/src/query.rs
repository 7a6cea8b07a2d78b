//! Parses a client's query: the header, the question and the EDNS OPT record. All other records
//! are skipped. This module also defines the protocol constants that the crate shares.
//!
//! **Source:** RFC 1035 §4.1, RFC 6891 §6.1

use crate::name::DomainName;

/// The size of the DNS message header.
pub const DNS_HEADER_BYTES: usize = 12;

/// The maximum UDP payload without EDNS. **Source:** RFC 1035 §4.2.1
const UDP_DEFAULT_BYTES: u16 = 512;

/// The largest UDP response we send, chosen to avoid fragmentation. **Source:** DNS flag day 2020
pub const MAX_UDP_RESPONSE_BYTES: u16 = 1232;

/// Bits of the flags field. **Source:** RFC 1035 §4.1.1, RFC 4035 §3
pub mod flag {
    /// The message is a response.
    pub const QR: u16 = 0x8000;
    /// Authoritative answer.
    pub const AA: u16 = 0x0400;
    /// The message is truncated.
    pub const TC: u16 = 0x0200;
    /// Recursion desired.
    pub const RD: u16 = 0x0100;
    /// Recursion available.
    pub const RA: u16 = 0x0080;
    /// Authentic data: the resolver validated the answer with DNSSEC.
    pub const AD: u16 = 0x0020;
    /// Checking disabled: the client does its own DNSSEC validation.
    pub const CD: u16 = 0x0010;
}

/// The numeric codes of the DNS record types that this crate refers to. **Source:** IANA DNS
/// parameters
pub mod rtype {
    /// An IPv4 address.
    pub const A: u16 = 1;
    /// An authoritative name server.
    pub const NS: u16 = 2;
    /// The canonical name of an alias.
    pub const CNAME: u16 = 5;
    /// The start of a zone of authority.
    pub const SOA: u16 = 6;
    /// Text.
    pub const TXT: u16 = 16;
    /// An IPv6 address.
    pub const AAAA: u16 = 28;
    /// The host and port of a service.
    pub const SRV: u16 = 33;
    /// The EDNS pseudo-record.
    pub const OPT: u16 = 41;
    /// A query for all record types.
    pub const ANY: u16 = 255;
}

/// Response codes. **Source:** IANA DNS RCODEs
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rcode {
    /// The name exists, although it may have no records of the requested type.
    NoError = 0,
    /// The query is malformed.
    FormErr = 1,
    /// The server or its upstreams failed to resolve the name.
    ServFail = 2,
    /// The name does not exist.
    NxDomain = 3,
    /// The opcode is not implemented.
    NotImp = 4,
    /// The query is rejected by policy, such as a limit or an unsupported class.
    Refused = 5,
    /// The EDNS version is not supported.
    BadVers = 16,
}

/// The transport on which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Transport {
    /// UDP: responses are truncated to the client's maximum payload size.
    Udp,
    /// TCP: responses may be up to 65,535 bytes long.
    Tcp,
}

/// The fields of the client's OPT record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EdnsParameters {
    /// The largest UDP response that the client accepts.
    pub size_bytes: u16,
    /// The EDNS version. Only version 0 is supported.
    pub version: u8,
    /// The DO bit: the client wants DNSSEC records.
    pub is_dnssec_ok: bool,
}

/// A query with one question.
#[derive(Debug, Clone)]
pub struct DnsQuery<'a> {
    /// The complete message as received.
    pub packet: &'a [u8],
    /// The message ID, which the response echoes.
    pub id: u16,
    /// The header's flags field; see [`flag`].
    pub flags: u16,
    name: [u8; 255],
    name_bytes: usize,
    /// The QTYPE, such as 1 for A.
    pub rtype: u16,
    /// The QCLASS, which is 1 for IN.
    pub class: u16,
    /// The query's EDNS parameters, or `None` if it has no OPT record.
    pub edns: Option<EdnsParameters>,
    /// Whether the query arrived over UDP or TCP, which determines the size limit of the response.
    pub transport: Transport,
}

/// How to handle a packet that is not a valid query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidQueryAction {
    /// The packet is a response or is shorter than a header, and is dropped.
    Drop,
    /// The client receives a header-only response with this code.
    Respond(Rcode),
}

impl DnsQuery<'_> {
    /// Returns the queried name in lowercase wire format.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.name.get(..self.name_bytes).unwrap_or_default()
    }

    /// Returns the question section as received, preserving the client's letter case.
    #[must_use]
    pub fn question(&self) -> &[u8] {
        let end = DNS_HEADER_BYTES + self.name_bytes + 4;
        self.packet.get(DNS_HEADER_BYTES..end).unwrap_or_default()
    }

    /// Returns the maximum size of the response.
    #[must_use]
    pub fn limit_bytes(&self) -> usize {
        match (self.transport, self.edns) {
            (Transport::Tcp, _) => 65535,
            (Transport::Udp, None) => UDP_DEFAULT_BYTES.into(),
            (Transport::Udp, Some(edns)) => edns
                .size_bytes
                .clamp(UDP_DEFAULT_BYTES, MAX_UDP_RESPONSE_BYTES)
                .into(),
        }
    }
}

/// Parses a packet from a client.
///
/// # Errors
/// Returns whether to drop the invalid packet or which error code to respond with.
pub fn parse_query(
    packet: &[u8],
    transport: Transport,
) -> Result<DnsQuery<'_>, InvalidQueryAction> {
    let header = (read_u16_be(packet, 0), read_u16_be(packet, 2));
    let ((Some(id), Some(flags)), true) = (header, packet.len() >= DNS_HEADER_BYTES) else {
        return Err(InvalidQueryAction::Drop);
    };
    if flags & flag::QR != 0 {
        return Err(InvalidQueryAction::Drop);
    }
    if flags >> 11 & 15 != 0 {
        return Err(InvalidQueryAction::Respond(Rcode::NotImp));
    }
    let mut query = DnsQuery {
        packet,
        id,
        flags,
        name: [0; 255],
        name_bytes: 0,
        rtype: 0,
        class: 0,
        edns: None,
        transport,
    };
    let malformed = InvalidQueryAction::Respond(Rcode::FormErr);
    read_question(&mut query).ok_or(malformed)?;
    query.edns = read_edns(&query).ok_or(malformed)?;
    Ok(query)
}

/// Fills in the name, type and class of `query`. Returns `None` if the question is malformed.
fn read_question(query: &mut DnsQuery<'_>) -> Option<()> {
    let packet = query.packet;
    if read_u16_be(packet, 4)? != 1 {
        return None;
    }
    let mut at = 0;
    loop {
        // Read the length of the next label. Compression pointers are rejected, because the
        // question holds the first name in the message, so there is no earlier name to point to.
        let size = usize::from(*packet.get(DNS_HEADER_BYTES + at)?);
        let end = at + 1 + size;
        if size > 63 {
            return None;
        }
        let label = packet.get(DNS_HEADER_BYTES + at..DNS_HEADER_BYTES + end)?;
        let lower = query.name.get_mut(at..end)?;
        lower.copy_from_slice(label);
        lower.make_ascii_lowercase(); // Label lengths (0 to 63) are never ASCII letters.
        at = end;
        if size == 0 {
            break;
        }
    }
    query.name_bytes = at;
    query.rtype = read_u16_be(packet, DNS_HEADER_BYTES + at)?;
    query.class = read_u16_be(packet, DNS_HEADER_BYTES + at + 2)?;
    Some(())
}

/// Finds and parses the query's EDNS OPT record. Returns `Some(None)` if there is none, and `None`
/// if the query is malformed, for example because it has two OPT records.
#[expect(
    clippy::option_option,
    reason = "outer: well-formed; inner: OPT present"
)]
fn read_edns(query: &DnsQuery<'_>) -> Option<Option<EdnsParameters>> {
    let packet = query.packet;
    let records = [6, 8, 10]
        .iter()
        .map(|at| read_u16_be(packet, *at).map_or(0, u32::from))
        .sum::<u32>();
    let mut at = DNS_HEADER_BYTES + query.name_bytes + 4;
    let mut edns = None;
    for _ in 0..records {
        let start = at;
        let fixed = skip_domain_name(packet, at)?;
        at = fixed + 10 + usize::from(read_u16_be(packet, fixed + 8)?);
        if at > packet.len() {
            return None;
        }
        if read_u16_be(packet, fixed)? != rtype::OPT {
            continue;
        }
        if edns.is_some() || fixed != start + 1 {
            return None;
        }
        edns = Some(EdnsParameters {
            size_bytes: read_u16_be(packet, fixed + 2)?,
            version: *packet.get(fixed + 5)?,
            is_dnssec_ok: packet.get(fixed + 6)? & 0x80 != 0,
        });
    }
    Some(edns)
}

/// Returns the offset just past the possibly compressed name that starts at `at`.
#[must_use]
pub fn skip_domain_name(packet: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *packet.get(at)? {
            0 => return Some(at + 1),
            size if size >= 0xc0 => return Some(at + 2),
            size if size > 63 => return None,
            size => at += 1 + usize::from(size),
        }
    }
}

/// Reads a big-endian `u16` at offset `at`, or returns `None` if the packet is too short.
#[must_use]
pub fn read_u16_be(packet: &[u8], at: usize) -> Option<u16> {
    let bytes = packet.get(at..at + 2)?;
    Some(u16::from_be_bytes(bytes.try_into().ok()?))
}

/// Builds a recursive query for `name` in class IN.
pub(crate) fn build_query(name: &DomainName, rtype: u16) -> Vec<u8> {
    let mut packet = vec![0; DNS_HEADER_BYTES];
    packet.splice(2..6, [flag::RD.to_be_bytes(), [0, 1]].concat());
    packet.extend(name.wire());
    packet.extend([rtype.to_be_bytes(), [0, 1]].concat());
    packet
}
