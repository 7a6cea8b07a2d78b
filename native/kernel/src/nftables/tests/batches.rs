//! Tests the encoding of batches and set elements, without the kernel.

use super::{add, number_map, operation, remove};
use crate::netlink::message::split_messages;
use crate::nftables::batch::encode_batch;
use crate::nftables::body::NftObjectAttributes;
use crate::nftables::elements;
use crate::nftables::operation::{NftSetDefinition, TableChange};

#[test]
fn splits_many_elements_into_messages_of_the_same_operation() {
    let keys: Vec<u8> = (0u32..20_000).flat_map(u32::to_ne_bytes).collect();
    let operations = [
        operation(TableChange::FlushSet {
            set: "numbers".to_owned(),
        }),
        add("numbers", &number_map(), &keys, &keys),
        remove("numbers", &number_map(), &keys[..4]),
    ];
    let batch = encode_batch(&operations).expect("batch");
    let large = batch
        .operation_indexes
        .iter()
        .filter(|owner| **owner == Some(1))
        .count();
    assert!((10..30).contains(&large), "{large} messages");
    assert_eq!(batch.operation_indexes.first(), Some(&None));
    assert_eq!(
        batch.operation_indexes[batch.operation_indexes.len() - 2..],
        [Some(2), None]
    );
    let framed = batch.bytes(100, 1);
    let read: Vec<_> = split_messages(&framed)
        .collect::<Result<_, _>>()
        .expect("well formed");
    assert!(read.iter().all(|message| message.payload.len() < 65_536));
    assert_eq!(
        read.iter().filter(|message| message.flags & 4 != 0).count(),
        1
    );
    let payloads = read[2..2 + large]
        .iter()
        .map(|message| message.payload.as_slice());
    let dump = elements::decode_set_elements(payloads, &number_map()).expect("elements");
    assert_eq!((dump.keys, dump.values), (keys.clone(), keys));
}

#[test]
fn keeps_both_ends_of_an_interval() {
    let tree = NftSetDefinition {
        key_length: 4,
        is_interval: true,
        ..NftSetDefinition::default()
    };
    let keys = [
        10, 0, 0, 0, 10, 255, 255, 255, 11, 0, 0, 0, 11, 0, 0, 9, 250, 0, 0, 0, 255, 255, 255, 255,
    ];
    let fields = NftSetDefinition {
        key_length: 8,
        key_type: (7 << 6) + 13,
        ..tree.clone()
    };
    for (spec, keys) in [(tree, &keys[..]), (fields, &keys[..16])] {
        let batch = encode_batch(&[add("m", &spec, keys, &[])]).expect("batch");
        let payloads = batch.messages[1..2]
            .iter()
            .map(|message| message.payload.as_slice());
        assert_eq!(
            elements::decode_set_elements(payloads, &spec)
                .expect("elements")
                .keys,
            keys
        );
    }
}

#[test]
fn does_not_panic_on_truncated_or_corrupted_elements() {
    let batch = encode_batch(&[add("m", &number_map(), &[1; 8], &[2; 8])]).expect("batch");
    let payload = &batch.messages[1].payload;
    for length in 0..payload.len() {
        let _ = elements::decode_set_elements(std::iter::once(&payload[..length]), &number_map());
        let mut flipped = payload.clone();
        flipped[length] ^= 0xff;
        let _ = elements::decode_set_elements(std::iter::once(&flipped[..]), &number_map());
        let _ = NftObjectAttributes::from_message(&flipped).u64(3);
    }
}
