//! nf_tables over netlink: tables, chains, rules, sets and their elements, in families inet and bridge.
//!
//! The caller defines the content of the tables. A register's byte order depends on the expression
//! that wrote it: `payload` copies network byte order, while `meta` (mark, interface indexes),
//! `numgen` and `hash` write a u32 in host byte order. Lookups compare raw bytes, so set keys and
//! `cmp` operands must use the same order.

pub mod batch;
mod body;
pub mod bytes;
pub mod codes;
pub mod decode;
pub mod elements;
pub mod encode;
pub mod expression;
pub mod generation;
pub mod operation;
pub mod register;
pub mod table;
pub mod transaction;

pub use batch::encode_batch;
pub use elements::SetElementDump;
pub use expression::Expression;
pub use generation::read_ruleset_generation;
pub use operation::{
    BaseChainHook, NftOperation, NftSetDefinition, PackedSetElements, TableChange,
};
pub use table::{ObservedTable, has_set_element, read_set_elements, read_table};
pub use transaction::commit_batch;

#[cfg(test)]
mod tests;
