//! nf_tables in the families inet and bridge. The host's `nft` loads sets, chains and rules from
//! text. Set elements and all reads use netlink.

pub mod batch;
mod body;
pub mod codes;
pub mod elements;
pub mod generation;
mod load;
pub mod operation;
mod port_offset;
pub mod table;
pub mod transaction;

pub use batch::encode_batch;
pub use elements::SetElementDump;
pub use generation::read_ruleset_generation;
pub use load::{LoadError, NftProcesses, check_script, load_script};
pub use operation::{NftOperation, NftSetDefinition, PackedSetElements, TableChange};
pub use table::{ObservedTable, has_set_element, read_set_elements, read_table};
pub use transaction::commit_batch;

#[cfg(test)]
mod tests;
