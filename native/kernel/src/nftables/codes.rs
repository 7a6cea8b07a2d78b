//! The constants of `nf_tables.h`.

/// The netfilter family of a table whose name has no prefix: `NFPROTO_INET`.
pub const FAMILY_INET: u8 = 1;
/// The prefix of a table's name, by family (`NFPROTO_…`).
pub const FAMILY_PREFIXES: [(u8, &str); 4] =
    [(2, "ip "), (7, "bridge "), (10, "ip6 "), (FAMILY_INET, "")];

/// Splits a table name such as `bridge filter` into the netfilter family and the kernel's name for
/// the table. A name without a prefix belongs to the `inet` family.
#[must_use]
pub fn split_table_family(table: &str) -> (u8, &str) {
    FAMILY_PREFIXES
        .iter()
        .find_map(|(family, prefix)| Some((*family, table.strip_prefix(prefix)?)))
        .unwrap_or((FAMILY_INET, table))
}

/// `NFNL_SUBSYS_NFTABLES`, the high byte of every message type below.
pub const NFNL_SUBSYS_NFTABLES: u16 = 10;

/// The nf_tables netlink message types (`NFT_MSG_*` in `enum nf_tables_msg_types`).
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod message {
    pub const GETTABLE: u16 = 1;
    pub const DELTABLE: u16 = 2;
    pub const GETCHAIN: u16 = 4;
    pub const NEWRULE: u16 = 6;
    pub const GETRULE: u16 = 7;
    pub const GETSET: u16 = 10;
    pub const NEWSETELEM: u16 = 12;
    pub const GETSETELEM: u16 = 13;
    pub const DELSETELEM: u16 = 14;
    pub const GETGEN: u16 = 16;
}

/// The attributes and flags of a set. **Source:** `enum nft_set_attributes`, `enum nft_set_flags`
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod set {
    pub const NAME: u16 = 2;
    pub const FLAGS: u16 = 3;
    pub const HANDLE: u16 = 16;
    pub const ANONYMOUS: u32 = 0x1;
    pub const TIMEOUT: u32 = 0x10;
    pub const INTERVAL: u32 = 0x4;
    pub const MAP: u32 = 0x8;
    /// The set flag `NFT_SET_EVAL`: rules may add elements while they process packets.
    pub const EVAL: u32 = 0x20;
    /// `NFT_DATA_VERDICT`: the value is a verdict, not bytes.
    pub const DATA_VERDICT: u32 = 0xffff_ff00;
    /// `NFT_SET_ELEM_INTERVAL_END`: the key is the exclusive end of an interval.
    pub const ELEMENT_INTERVAL_END: u32 = 0x1;
}

/// The attribute that names the table, in every kind of object.
pub const TABLE: u16 = 1;

/// The attributes and flags of a chain. **Source:** `enum nft_chain_attributes`
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod chain {
    pub const HANDLE: u16 = 2;
    pub const NAME: u16 = 3;
    pub const HOOK: u16 = 4;
    pub const POLICY: u16 = 5;
    pub const TYPE: u16 = 7;
    pub const FLAGS: u16 = 10;
    /// The flag of an anonymous chain, which belongs to a rule.
    pub const BINDING: u32 = 0x4;
}

/// The attributes of a rule. **Source:** `enum nft_rule_attributes`
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod rule {
    pub const CHAIN: u16 = 2;
    pub const HANDLE: u16 = 3;
    pub const EXPRESSIONS: u16 = 4;
    pub const POSITION: u16 = 6;
    pub const USERDATA: u16 = 7;
}

/// The attributes of an expression in a list. **Source:** `enum nft_expr_attributes`
#[allow(missing_docs, reason = "the names are the kernel's own")]
pub mod expression {
    pub const LIST_ITEM: u16 = 1;
    pub const NAME: u16 = 1;
    pub const DATA: u16 = 2;
}
