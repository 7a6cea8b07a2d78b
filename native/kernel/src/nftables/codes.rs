//! The constants of `nf_tables.h`, and the names under which the enums appear in JSON.

use serde::{Deserialize, Serialize};

/// Declares an enum that mirrors kernel constants. Each variant has a numeric value for netlink and
/// a name for JSON.
macro_rules! codes {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $code:literal $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum $name {
            $(#[doc = concat!("`", $text, "`")] #[serde(rename = $text)] $variant = $code),+
        }

        impl $name {
            /// Returns the numeric value of this variant in the kernel's headers.
            #[must_use]
            pub const fn code(self) -> u32 {
                self as u32
            }

            /// Returns the variant that corresponds to this kernel constant, if there is one.
            #[must_use]
            pub const fn from_code(code: u32) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

codes! {
    /// The packet property that a `meta` expression loads. **Source:** `enum nft_meta_keys`
    MetaKey {
        Mark = 3 "mark", Iif = 4 "iif", Oif = 5 "oif", IifName = 6 "iifname", OifName = 7 "oifname",
        NfProto = 15 "nfproto", L4Proto = 16 "l4proto", IifKind = 26 "iifkind",
    }
}

codes! {
    /// The connection property that a `ct` expression loads. Addresses and ports require a
    /// direction and are in network byte order.
    /// **Source:** `enum nft_ct_keys`
    CtKey {
        State = 0 "state", Direction = 1 "direction", Status = 2 "status", Mark = 3 "mark",
        Protocol = 10 "protocol", ProtoSrc = 11 "protoSrc", ProtoDst = 12 "protoDst", Zone = 17 "zone",
        SrcIp = 19 "srcIp", DstIp = 20 "dstIp", SrcIp6 = 21 "srcIp6", DstIp6 = 22 "dstIp6",
    }
}

codes! {
    /// The direction of a tracked connection. **Source:** `enum ip_conntrack_dir`
    CtDirection { Original = 0 "original", Reply = 1 "reply" }
}

codes! {
    /// The operator of a `cmp` expression. **Source:** `enum nft_cmp_ops`
    CompareOperator { Equal = 0 "eq", NotEqual = 1 "neq" }
}

codes! {
    /// Which header a payload offset counts from. **Source:** `enum nft_payload_bases`
    PayloadBase { Link = 0 "link", Network = 1 "network", Transport = 2 "transport" }
}

codes! {
    /// Whether the `numgen` expression generates sequential or random numbers. **Source:** `enum
    /// nft_ng_types`
    NumgenType { Incremental = 0 "inc", Random = 1 "random" }
}

codes! {
    /// The operation that `dynset` applies to an element. **Source:** `enum nft_dynset_ops`
    DynsetOperation { Update = 1 "update" }
}

codes! {
    /// The hash function of a `hash` expression. **Source:** `enum nft_hash_types`
    HashType { Jenkins = 0 "jhash" }
}

codes! {
    /// Which address `nat` rewrites. **Source:** `enum nft_nat_types`
    NatType { Source = 0 "snat", Destination = 1 "dnat" }
}

codes! {
    /// The address family of a translation. **Source:** `NFPROTO_*` in `linux/netfilter.h`
    NatFamily { Ip = 2 "ip", Ip6 = 10 "ip6" }
}

codes! {
    /// The netfilter hook of a base chain. The `bridge` family uses the same numbers.
    /// **Source:** `enum nf_inet_hooks`
    HookPoint {
        Prerouting = 0 "prerouting", Input = 1 "input", Forward = 2 "forward",
        Output = 3 "output", Postrouting = 4 "postrouting",
    }
}

codes! {
    /// The default verdict of a base chain. **Source:** `NF_DROP`, `NF_ACCEPT`
    Policy { Drop = 0 "drop", Accept = 1 "accept" }
}

/// The type of a base chain, which the kernel identifies by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ChainType {
    /// A NAT chain, which processes only the first packet of a connection.
    Nat,
    /// A filter chain, which processes every packet.
    Filter,
    /// A filter chain on the output hook, after which a packet with a new address is routed again.
    Route,
}

impl ChainType {
    /// The kernel's name, such as `nat`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nat => "nat",
            Self::Filter => "filter",
            Self::Route => "route",
        }
    }
}

/// The netfilter family of a table whose name has no prefix: `NFPROTO_INET`.
pub const FAMILY_INET: u8 = 1;
/// `NFPROTO_BRIDGE`.
const FAMILY_BRIDGE: u8 = 7;

/// Splits a table name such as `bridge filter` into the netfilter family and the kernel's name for
/// the table. A name without that prefix belongs to the `inet` family.
#[must_use]
pub fn split_table_family(table: &str) -> (u8, &str) {
    table
        .strip_prefix("bridge ")
        .map_or((FAMILY_INET, table), |name| (FAMILY_BRIDGE, name))
}

/// The result type of a `fib` expression that loads an interface index: `NFT_FIB_RESULT_OIF`.
pub const FIB_RESULT_INTERFACE: u32 = 1;
/// The `fib` flags for a reverse path lookup: `NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF`.
pub const FIB_REVERSE_PATH_FLAGS: u32 = 0x1 | 0x8;

/// `NFNL_SUBSYS_NFTABLES`, the high byte of every message type below.
pub const NFNL_SUBSYS_NFTABLES: u16 = 10;

/// The nf_tables netlink message types (`NFT_MSG_*` in `enum nf_tables_msg_types`).
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod message {
    pub const NEWTABLE: u16 = 0;
    pub const GETTABLE: u16 = 1;
    pub const DELTABLE: u16 = 2;
    pub const NEWCHAIN: u16 = 3;
    pub const GETCHAIN: u16 = 4;
    pub const DELCHAIN: u16 = 5;
    pub const NEWRULE: u16 = 6;
    pub const GETRULE: u16 = 7;
    pub const DELRULE: u16 = 8;
    pub const NEWSET: u16 = 9;
    pub const GETSET: u16 = 10;
    pub const DELSET: u16 = 11;
    pub const NEWSETELEM: u16 = 12;
    pub const GETSETELEM: u16 = 13;
    pub const DELSETELEM: u16 = 14;
    pub const GETGEN: u16 = 16;
}

/// Set flags and the verdict type of map values. **Source:** `enum nft_set_flags`
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod set {
    pub const INTERVAL: u32 = 0x4;
    pub const MAP: u32 = 0x8;
    /// The set flag `NFT_SET_TIMEOUT`: elements expire after a timeout.
    pub const TIMEOUT: u32 = 0x10;
    /// The set flag `NFT_SET_EVAL`: rules may add elements while they process packets.
    pub const EVAL: u32 = 0x20;
    pub const CONCAT: u32 = 0x80;
    /// `NFT_DATA_VERDICT`: the value is a verdict, not bytes.
    pub const DATA_VERDICT: u32 = 0xffff_ff00;
    /// `NFT_SET_ELEM_INTERVAL_END`: the key is the exclusive end of an interval.
    pub const ELEMENT_INTERVAL_END: u32 = 0x1;
}

/// The kernel's verdict codes. Those specific to nf_tables, such as `NFT_JUMP`, are negative.
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod verdict {
    pub const DROP: i32 = 0;
    pub const ACCEPT: i32 = 1;
    pub const JUMP: i32 = -3;
    pub const GOTO: i32 = -4;
    pub const RETURN: i32 = -5;
}

/// `NF_NAT_RANGE_PROTO_OFFSET`: NAT derives the new port from the old one instead of choosing at
/// random. With random ports, a connection would often meet an unrelated one in TIME-WAIT at the
/// server, which then ignores its SYN because of an older timestamp (RFC 6191).
pub(super) const NAT_PORT_OFFSET_FLAG: u32 = 1 << 5;
