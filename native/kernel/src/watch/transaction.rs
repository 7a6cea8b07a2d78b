//! Collapses the notifications of an nf_tables transaction into one event per table. It performs no
//! I/O.
//!
//! **Source:** `include/uapi/linux/netfilter/nf_tables.h` (`enum nf_tables_msg_types`)

use super::event::{KernelChangeEvent, KernelChangeKind, coalesce};
use crate::netlink::{NetlinkMessage, parse_attributes};
use crate::nftables::codes::FAMILY_PREFIXES;

const SUBSYSTEM_NFTABLES: u16 = 10;
const DELETE_TABLE: u16 = 2;
/// `NFT_MSG_NEWCHAIN` to `NFT_MSG_DELRULE`, the messages that affect only chains and rules.
const CHAINS_AND_RULES: std::ops::RangeInclusive<u16> = 3..=8;
const NEW_GENERATION: u16 = 15;
/// The attribute that holds the table's name in every message about a table or its content.
const ATTRIBUTE_TABLE: u16 = 1;

/// Collects the tables that a transaction changes, until `NFT_MSG_NEWGEN` marks its end.
#[derive(Debug, Default)]
pub struct NftChangeCollector {
    touched: Vec<KernelChangeEvent>,
}

impl NftChangeCollector {
    /// Processes one nftables notification. If it marks the end of a transaction, returns one event
    /// for each table in `watched` that the transaction changed. Otherwise returns an empty list.
    pub fn process(
        &mut self,
        message: &NetlinkMessage,
        watched: &[String],
    ) -> Vec<KernelChangeEvent> {
        if message.kind >> 8 != SUBSYSTEM_NFTABLES {
            return Vec::new();
        }
        let kind = message.kind & 0xff;
        if kind == NEW_GENERATION {
            return std::mem::take(&mut self.touched);
        }
        let is_watched = |table: &String| watched.iter().any(|it| it == table || it == "*");
        if let Some(table) = table_name(message).filter(is_watched) {
            self.record(kind, table);
        }
        Vec::new()
    }

    /// Records a change event for the nftables table named `subject`. The event says either that
    /// only chains and rules changed, or that any part of the table may have changed. If one
    /// transaction causes both events, only the second, broader event is kept.
    fn record(&mut self, message: u16, subject: String) {
        let is_known =
            |it: &KernelChangeEvent| it.kind == KernelChangeKind::Nftables && it.subject == subject;
        let kind = if !CHAINS_AND_RULES.contains(&message) {
            self.touched
                .retain(|it| it.subject != subject || it.kind != KernelChangeKind::Chains);
            KernelChangeKind::Nftables
        } else if self.touched.iter().any(is_known) {
            return;
        } else {
            KernelChangeKind::Chains
        };
        let is_removal = message == DELETE_TABLE;
        let event = KernelChangeEvent {
            kind,
            subject,
            is_removal,
        };
        coalesce(&mut self.touched, event);
    }
}

fn table_name(message: &NetlinkMessage) -> Option<String> {
    let (header, rest) = message.payload.split_first_chunk::<4>()?;
    let (_, family) = FAMILY_PREFIXES
        .iter()
        .find(|(number, _)| *number == header[0])?;
    let first = parse_attributes(rest)
        .filter_map(Result::ok)
        .find(|it| it.kind == ATTRIBUTE_TABLE)?;
    Some(format!("{family}{}", first.text().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::AttributeListBuilder;

    const FAMILY_INET: u8 = 1;
    const FAMILY_IPV4: u8 = 2;

    fn table_message(kind: u16, family: u8, table: &str) -> NetlinkMessage {
        let mut attributes = AttributeListBuilder::new();
        attributes.put_text(ATTRIBUTE_TABLE, table);
        let mut payload = vec![family, 0, 0, 0];
        payload.extend(attributes.into_bytes().unwrap());
        NetlinkMessage {
            kind: 0x0a00 | kind,
            flags: 0,
            sequence: 1,
            port: 9,
            payload,
        }
    }

    #[test]
    fn makes_one_event_per_watched_table_at_the_end_of_a_transaction() {
        let watched = ["ours", "other", "ip theirs"].map(str::to_owned);
        let mut transaction = NftChangeCollector::default();
        let messages = [
            table_message(3, FAMILY_INET, "ours"),
            table_message(12, FAMILY_INET, "ours"),
            table_message(0, FAMILY_INET, "foreign"),
            table_message(0, FAMILY_IPV4, "other"),
            table_message(3, FAMILY_IPV4, "theirs"),
            table_message(DELETE_TABLE, FAMILY_INET, "other"),
        ];
        for message in &messages {
            assert!(transaction.process(message, &watched).is_empty());
        }
        let end = table_message(NEW_GENERATION, 0, "");
        let events = transaction.process(&end, &watched);
        let summary: Vec<_> = events
            .iter()
            .map(|it| (it.kind, it.subject.as_str(), it.is_removal))
            .collect();
        assert_eq!(
            summary,
            [
                (KernelChangeKind::Nftables, "ours", false),
                (KernelChangeKind::Chains, "ip theirs", false),
                (KernelChangeKind::Nftables, "other", true)
            ]
        );
        assert!(transaction.process(&end, &watched).is_empty());
    }

    #[test]
    fn reports_chains_unless_a_set_changed_too() {
        let watched = ["ours".to_owned()];
        let mut transaction = NftChangeCollector::default();
        let end = table_message(NEW_GENERATION, 0, "");
        for (kinds, expected) in [
            (vec![3, 6, 8], KernelChangeKind::Chains),
            (vec![8, 14], KernelChangeKind::Nftables),
            (vec![12, 6], KernelChangeKind::Nftables),
        ] {
            for kind in kinds {
                transaction.process(&table_message(kind, FAMILY_INET, "ours"), &watched);
            }
            let events = transaction.process(&end, &watched);
            let kinds: Vec<KernelChangeKind> = events.iter().map(|event| event.kind).collect();
            assert_eq!(kinds, [expected]);
        }
    }
}
