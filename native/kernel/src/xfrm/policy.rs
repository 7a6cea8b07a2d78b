//! Security policies, which either require ESP for the selected packets or drop them.

use std::fmt;
use std::net::IpAddr;

use netlink_packet_xfrm::constants::{
    AF_INET, AF_INET6, IPPROTO_ESP, IPPROTO_UDP, XFRM_MODE_TRANSPORT, XFRM_POLICY_ALLOW,
    XFRM_POLICY_BLOCK, XFRM_POLICY_IN, XFRM_POLICY_OUT,
};
use netlink_packet_xfrm::policy::{DelGetMessage, ModifyMessage};
use netlink_packet_xfrm::{Selector, UserPolicyId, UserPolicyInfo, UserTemplate, XfrmAttrs};
use serde::{Deserialize, Serialize};

use super::codec::decode_address;
use crate::route::Prefix;

/// The traffic direction that a policy applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PolicyDirection {
    /// Packets delivered to this host.
    In,
    /// Packets sent by this host.
    Out,
}

/// An `IPsec` policy for UDP packets to one port. Its direction, family, addresses and port
/// identify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SecurityPolicy {
    /// Whether the policy applies to inbound or outbound packets.
    pub direction: PolicyDirection,
    /// The IP version, 4 or 6.
    pub family: u8,
    /// The source host; `None` matches any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<IpAddr>,
    /// The destination host; `None` matches any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<IpAddr>,
    /// UDP destination port.
    pub port: u16,
    /// Policies with lower values take precedence.
    pub priority: u32,
    /// The `reqid` of the security association that must protect matching packets. If it is `None`,
    /// the policy drops them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<u32>,
    /// The SPI of the required SA. `None` accepts any SA with the request id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spi: Option<u32>,
}

/// Formats as `policy out from 10.0.0.1 to 10.0.0.2 udp 64001`.
impl fmt::Display for SecurityPolicy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = match self.direction {
            PolicyDirection::In => "in",
            PolicyDirection::Out => "out",
        };
        let any = Prefix::everything(self.family == 6).to_string();
        let text = |address: Option<IpAddr>| address.map_or(any.clone(), |ip| ip.to_string());
        let (source, destination) = (text(self.source), text(self.destination));
        let port = self.port;
        write!(
            formatter,
            "policy {direction} from {source} to {destination} udp {port}"
        )
    }
}

impl SecurityPolicy {
    fn selector(&self) -> Selector {
        let any = Prefix::everything(self.family == 6).address;
        let host_length = if self.family == 6 { 128 } else { 32 };
        let mut selector = Selector {
            proto: IPPROTO_UDP,
            dport: self.port,
            dport_mask: u16::MAX,
            ..Selector::default()
        };
        // `netlink-packet-xfrm` treats the unspecified address (`0.0.0.0` or `::`) as a wildcard.
        selector.source_prefix(&self.source.unwrap_or(any), host_length);
        selector.destination_prefix(&self.destination.unwrap_or(any), host_length);
        selector
    }

    fn direction_code(&self) -> u8 {
        match self.direction {
            PolicyDirection::In => XFRM_POLICY_IN,
            PolicyDirection::Out => XFRM_POLICY_OUT,
        }
    }
}

/// Builds the message that adds or replaces the policy.
pub(super) fn new_message(policy: &SecurityPolicy) -> ModifyMessage {
    let selector = policy.selector();
    let template = |request_id| {
        let mut template = UserTemplate {
            family: selector.family,
            mode: XFRM_MODE_TRANSPORT,
            reqid: request_id,
            ..UserTemplate::default()
        };
        template.id.proto = IPPROTO_ESP;
        template.id.spi = policy.spi.unwrap_or(0);
        XfrmAttrs::Template(vec![template])
    };
    ModifyMessage {
        user_policy_info: UserPolicyInfo {
            selector,
            priority: policy.priority,
            direction: policy.direction_code(),
            action: match policy.request_id {
                Some(_) => XFRM_POLICY_ALLOW,
                None => XFRM_POLICY_BLOCK,
            },
            ..UserPolicyInfo::default()
        },
        nlas: policy.request_id.map(template).into_iter().collect(),
    }
}

/// Builds the message that deletes the policy.
pub(super) fn delete_message(policy: &SecurityPolicy) -> DelGetMessage {
    DelGetMessage {
        user_policy_id: UserPolicyId {
            selector: policy.selector(),
            index: 0,
            direction: policy.direction_code(),
        },
        nlas: Vec::new(),
    }
}

/// Decodes a dumped policy. Returns `None` if [`SecurityPolicy`] cannot represent it.
pub(super) fn read(message: &ModifyMessage) -> Option<SecurityPolicy> {
    let info = &message.user_policy_info;
    let selector = &info.selector;
    let is_to_one_port = selector.proto == IPPROTO_UDP
        && selector.dport_mask == u16::MAX
        && selector.sport_mask == 0
        && selector.ifindex == 0;
    is_to_one_port.then_some(())?;
    let (family, host_length) = match selector.family {
        AF_INET => (4, 32),
        AF_INET6 => (6, 128),
        _ => return None,
    };
    let host = |address, length: u8| match length {
        0 => Some(None),
        _ if length == host_length => decode_address(address, selector.family).map(Some),
        _ => None,
    };
    let (request_id, spi) = protection(message)?;
    Some(SecurityPolicy {
        direction: match info.direction {
            XFRM_POLICY_IN => PolicyDirection::In,
            XFRM_POLICY_OUT => PolicyDirection::Out,
            _ => return None,
        },
        family,
        source: host(&selector.saddr, selector.prefixlen_s)?,
        destination: host(&selector.daddr, selector.prefixlen_d)?,
        port: selector.dport,
        priority: info.priority,
        request_id,
        spi,
    })
}

/// Returns the request id and SPI of the SA that a policy requires. Both are `None` for a policy
/// that drops packets.
fn protection(message: &ModifyMessage) -> Option<(Option<u32>, Option<u32>)> {
    let templates = message.nlas.iter().find_map(|attribute| match attribute {
        XfrmAttrs::Template(templates) => Some(templates.as_slice()),
        _ => None,
    });
    match (
        message.user_policy_info.action,
        templates.unwrap_or_default(),
    ) {
        (XFRM_POLICY_BLOCK, []) => Some((None, None)),
        (XFRM_POLICY_ALLOW, [one]) => {
            let is_esp =
                one.id.proto == IPPROTO_ESP && one.mode == XFRM_MODE_TRANSPORT && one.optional == 0;
            let spi = Some(one.id.spi).filter(|spi| *spi != 0);
            is_esp.then_some((Some(one.reqid), spi))
        }
        _ => None,
    }
}
