//! The expressions that make up a rule. Each is one instruction of the nf_tables virtual machine.
//!
//! TypeScript exchanges them as JSON, e.g. `{"expr":"meta","key":"nfproto","dreg":8}` or
//! `{"expr":"cmp","op":"eq","sreg":8,"bytes":"02"}`. Bytes are lower-case hexadecimal in register
//! order. Fields with default values are omitted, so that desired and observed rules can be
//! compared structurally.
//!
//! **Source:** `include/uapi/linux/netfilter/nf_tables.h`

use serde::{Deserialize, Serialize};

use super::bytes::HexBytes;
use super::codes::{
    CompareOperator, CtDirection, CtKey, DynsetOperation, HashType, MetaKey, NatFamily, NatType,
    NumgenType, PayloadBase,
};
use super::register::Register;

/// One instruction of an nf_tables rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    tag = "expr",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
#[serde(deny_unknown_fields)]
pub enum Expression {
    /// Loads a property of the packet. Integers are in host order.
    Meta {
        /// The property to load.
        key: MetaKey,
        /// The destination register.
        dreg: Register,
    },
    /// Copies bytes from a packet header into a register, in network byte order. The value is
    /// padded with zeroes to a multiple of 4 bytes.
    Payload {
        /// The header to load from.
        base: PayloadBase,
        /// Byte offset in that header.
        offset: u32,
        /// The number of bytes to load.
        length: u32,
        /// The destination register.
        dreg: Register,
    },
    /// Ends the rule without a verdict unless the comparison holds.
    Cmp {
        /// The comparison operator.
        op: CompareOperator,
        /// The register with the left operand.
        sreg: Register,
        /// The right operand.
        bytes: HexBytes,
    },
    /// Computes `(sreg & mask) ^ xor` and stores the result in `dreg`.
    Bitwise {
        /// The source register.
        sreg: Register,
        /// The destination register.
        dreg: Register,
        /// The operand of the bitwise AND. It must have the same length as `xor`.
        mask: HexBytes,
        /// The operand of the bitwise XOR. It must have the same length as `mask`.
        xor: HexBytes,
    },
    /// Looks up a key in a set. The rule stops matching if the key is absent or, for an inverted
    /// lookup, present.
    ///
    /// Do not use the result of one lookup as the key of another: `nft list` 1.0.6 (Debian 12)
    /// aborts on such a rule. Comparing the result with `cmp` is safe.
    Lookup {
        /// The set's or map's name.
        set: String,
        /// The register at which the lookup key starts. A longer key continues in the next
        /// registers.
        sreg: Register,
        /// For a lookup in a map, the register that receives the value. A longer value continues in
        /// the next registers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dreg: Option<Register>,
        /// Inverts the lookup, so that the rule matches when the key is not in the set.
        #[serde(default, skip_serializing_if = "is_false")]
        is_inverted: bool,
    },
    /// Adds an element to a dynamic set. `update` also restarts an existing element's timeout.
    Dynset {
        /// The operation to apply to the element.
        op: DynsetOperation,
        /// The set's name.
        set: String,
        /// The register at which the element's key starts. A longer key continues in the next
        /// registers.
        sreg: Register,
        /// The element's timeout.
        timeout_ms: u64,
        /// Attaches a counter to the element.
        #[serde(default, skip_serializing_if = "is_false")]
        is_counting: bool,
    },
    /// Loads constant bytes.
    Immediate {
        /// The destination register.
        dreg: Register,
        /// The constant to load.
        bytes: HexBytes,
    },
    /// Ends the rule with a verdict.
    Verdict {
        /// The verdict to issue.
        code: VerdictCode,
        /// The target of `goto` and `jump`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        chain: Option<String>,
    },
    /// Generates a number below `modulus` and stores it as a u32 in **host** byte order.
    Numgen {
        /// Whether numbers are sequential or random.
        r#type: NumgenType,
        /// The exclusive upper bound of the result.
        modulus: u32,
        /// The destination register.
        dreg: Register,
    },
    /// Hashes register contents to a number below `modulus`, stored as a u32 in **host** order.
    Hash {
        /// The hash function.
        r#type: HashType,
        /// The register at which the data to hash starts.
        sreg: Register,
        /// The input's length in bytes.
        length: u32,
        /// The exclusive upper bound of the result.
        modulus: u32,
        /// The hash's seed.
        seed: u32,
        /// The destination register.
        dreg: Register,
    },
    /// Translates the connection's source or destination.
    Nat {
        /// The kind of NAT.
        r#type: NatType,
        /// The address family of the translated address.
        family: NatFamily,
        /// The register that holds the translated address, in network byte order.
        address_register: Register,
        /// The register that holds the translated port, in network byte order.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port_register: Option<Register>,
        /// The register that holds the end of a port range that starts at `port_register`. A port
        /// outside the range always maps to the same port in it, unless that is taken.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_port_register: Option<Register>,
    },
    /// Translates the connection's source to the address of the outgoing interface.
    Masquerade {},
    /// Translates the connection's destination to an address of this host.
    Redirect {},
    /// Keeps the packet out of connection tracking.
    Notrack {},
    /// Overwrites a TCP or UDP port without connection tracking, and updates the checksum.
    Setport {
        /// Byte offset in the transport header: 0 for the source port, 2 for the destination port.
        offset: u32,
        /// The register that holds the port, in network byte order.
        sreg: Register,
    },
    /// Overwrites the destination address without connection tracking, and updates the checksums.
    Setdestination {
        /// The length of the address in bytes: 4 for IPv4, 16 for IPv6.
        length: u32,
        /// The register at which the address starts.
        sreg: Register,
    },
    /// Drops the packet and sends an error to its source.
    Reject {
        /// The kind of error to send.
        r#type: RejectType,
        /// The ICMP code. For `icmpx`: 0 is no route, 1 port unreachable, 2 host unreachable and
        /// 3 administratively prohibited.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code: Option<u8>,
    },
    /// Loads a property of the packet's conntrack entry into a register. Integers are in host byte
    /// order, and the `direction` property is a single byte.
    Ct {
        /// The property to load.
        key: CtKey,
        /// Selects the original or reply tuple. Omitted for properties of the whole connection.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        direction: Option<CtDirection>,
        /// The destination register.
        dreg: Register,
    },
    /// Stores a register in a property of the packet's conntrack entry.
    CtSet {
        /// The property to change.
        key: CtKey,
        /// Limits a zone to one direction of the connection.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        direction: Option<CtDirection>,
        /// The source register.
        sreg: Register,
    },
    /// Stores a register in a property of the packet.
    MetaSet {
        /// The property to change.
        key: MetaKey,
        /// The source register.
        sreg: Register,
    },
    /// Lowers the maximum segment size option of a TCP segment. The kernel never raises it.
    Setmss {
        /// The register that holds the size, as two bytes in network byte order.
        sreg: Register,
    },
    /// Looks up the route to the packet's source (`fib saddr . iif oif`). Loads the index of the
    /// input interface if that route uses it, and 0 otherwise.
    ReversePath {
        /// The destination register.
        dreg: Register,
    },
    /// Counts packets and bytes. The counter values are ignored when rules are compared.
    Counter {},
    /// An expression read from the kernel that this crate cannot represent or encode.
    #[serde(skip_deserializing)]
    Unknown {
        /// The kernel's name for the expression, e.g. `limit`.
        name: String,
    },
}

/// A verdict of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VerdictCode {
    /// Let the packet pass this hook.
    Accept,
    /// Drop the packet.
    Drop,
    /// Return to the calling chain.
    Return,
    /// Continue in another chain without returning.
    Goto,
    /// Call another chain and continue here when it returns.
    Jump,
}

/// The response that `reject` sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RejectType {
    /// A TCP reset.
    TcpReset,
    /// An ICMP or `ICMPv6` error, depending on the IP version of the rejected packet.
    Icmpx,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_false(value: &bool) -> bool {
    !*value
}
