//! Decides when a container's query goes past systemd-resolved, to that service's own upstreams.
//!
//! Without navstar, Docker and podman give those upstreams to their containers. The stub listener
//! of systemd-resolved treats some names differently: it refuses single-label names and `.local`,
//! and answers from the host's `/etc/hosts`. The host's own processes never bypass the stub.

use std::net::IpAddr;

use crate::query::{DnsQuery, Rcode, flag, read_u16_be};

/// The suffix, in wire format, of the forwarding rule that lists the upstreams of systemd-resolved.
/// The daemon omits the rule if bypassing the stub would defeat DNS over TLS or DNSSEC.
pub const BYPASS_RULE_SUFFIX: &[u8] = b"\x0fresolved-bypass\x07navstar\x07invalid\0";

/// Returns true if `client` is certainly not a process of this host. Those send from the address
/// that they query, or from any IPv6 address of the host.
pub fn is_container(client: IpAddr) -> bool {
    matches!(client.to_canonical(), IpAddr::V4(address)
        if !address.is_loopback() && !matches!(address.octets(), [198, 51, 100, 0..=3]))
}

/// Returns true if the stub's `response` does not come from a DNS server. Any other failure stands,
/// so that the names of a VPN do not leak while its server is down.
pub fn should_bypass_stub(query: &DnsQuery<'_>, response: &[u8], is_stub_down: bool) -> bool {
    let flags = read_u16_be(response, 2).unwrap_or(0);
    let has_failed = [Rcode::ServFail as u16, Rcode::Refused as u16].contains(&(flags & 15));
    let name = query.name();
    let is_single_label = name
        .first()
        .is_some_and(|size| usize::from(*size) + 2 == name.len());
    let is_multicast_name = is_single_label || name.ends_with(b"\x05local\0");
    // The stub sets AA only on the answers that it synthesizes.
    flags & flag::AA != 0 || has_failed && (is_multicast_name || is_stub_down)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forward::tests::messages::{build_query, build_upstream_response};
    use crate::query::{Transport, parse_query};

    #[test]
    fn bypasses_the_stub_only_if_no_dns_server_was_asked() {
        for (name, rcode, is_stub_down, expected) in [
            ("intranet", "REFUSED", false, true),
            ("db.corp.LOCAL", "SERVFAIL", false, true),
            ("db.corp.local", "NXDOMAIN", false, false),
            ("wiki.vpn.example", "SERVFAIL", false, false),
            ("web.example", "SERVFAIL", true, true),
        ] {
            let packet = build_query(&format!("{name}. A"));
            let query = parse_query(&packet, Transport::Udp).unwrap();
            let response = build_upstream_response(&packet, rcode);
            assert_eq!(
                should_bypass_stub(&query, &response, is_stub_down),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn the_host_is_not_a_container() {
        let clients = ["172.17.0.2", "198.51.100.2", "127.0.0.1", "fd00::2"];
        let found = clients.map(|client| is_container(client.parse().unwrap()));
        assert_eq!(found, [true, false, false, false]);
    }
}
