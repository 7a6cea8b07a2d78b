//! Converts nftables set elements between netlink attributes and the form that TypeScript uses: one
//! buffer of concatenated keys and one of concatenated values.
//!
//! In those buffers, an interval is its first and last key. If the key has a single field, the
//! kernel instead stores an interval as two elements: the start, and the exclusive end with a flag.

use super::body::NftObjectAttributes;
use super::codes::set::ELEMENT_INTERVAL_END;
use super::operation::{NftSetDefinition, PackedSetElements};
use crate::netlink::AttributeListBuilder;

/// The maximum size of the set elements in one netlink message. It stays below the 65,535-byte
/// limit of a nested attribute.
const LIST_BYTES: usize = 60 << 10;
const LIST: u16 = 3;
const ELEMENT: u16 = 1;
const VALUE: u16 = 1;
const KEY: u16 = 1;
const DATA: u16 = 2;
const FLAGS: u16 = 3;
const TIMEOUT: u16 = 4;
const EXPRESSION: u16 = 7;
const KEY_END: u16 = 10;

/// Encodes the messages that add or delete these elements. `target` writes the table and set name
/// at the start of each message.
///
/// # Errors
/// A description, if the buffers do not hold whole keys and one value per key.
pub fn encode_element_messages(
    elements: &PackedSetElements,
    is_addition: bool,
    target: impl Fn(&mut AttributeListBuilder),
) -> Result<Vec<AttributeListBuilder>, &'static str> {
    let spec = &elements.set_spec;
    let count = count(elements, is_addition)?;
    let value_length = if is_addition { value_length(spec) } else { 0 };
    let mut keys = elements.keys.chunks_exact(spec.record_length());
    let mut values = elements.values.chunks_exact(value_length.max(1));
    let per_message = (LIST_BYTES / max_element_bytes(spec, value_length)).max(1);
    let mut messages = Vec::with_capacity(count / per_message + 1);
    while keys.len() > 0 {
        let mut message = AttributeListBuilder::new();
        target(&mut message);
        message.nest(LIST, |list| {
            for key in keys.by_ref().take(per_message) {
                let value = values.next().filter(|_| value_length > 0);
                put_element(list, elements, key, value);
            }
        });
        messages.push(message);
    }
    Ok(messages)
}

/// Appends a list with one key, which selects an element of a set without intervals.
pub fn put_key(message: &mut AttributeListBuilder, key: &[u8]) {
    message.nest(LIST, |list| {
        list.nest(ELEMENT, |element| put_value(element, KEY, key));
    });
}

fn put_value(target: &mut AttributeListBuilder, kind: u16, bytes: &[u8]) {
    target.nest(kind, |data| {
        data.put(VALUE, bytes);
    });
}

fn value_length(spec: &NftSetDefinition) -> usize {
    spec.value_length.unwrap_or(0) as usize
}

fn count(elements: &PackedSetElements, is_addition: bool) -> Result<usize, &'static str> {
    let spec = &elements.set_spec;
    let length = spec.record_length();
    let bytes = elements.keys.len();
    if length == 0 || !bytes.is_multiple_of(length) {
        return Err("not a whole number of keys");
    }
    let keys = bytes / length;
    if is_addition && elements.values.len() != keys * value_length(spec) {
        return Err("not one value per key");
    }
    Ok(keys)
}

/// Returns an upper bound for the encoded size of an element: headers, key or interval, and value.
fn max_element_bytes(spec: &NftSetDefinition, value_length: usize) -> usize {
    let key = (spec.key_length as usize).next_multiple_of(4) + 8;
    4 + key * if spec.is_interval { 2 } else { 1 } + 8 + value_length.next_multiple_of(4) + 16
}

fn put_element(
    target: &mut AttributeListBuilder,
    elements: &PackedSetElements,
    record: &[u8],
    value: Option<&[u8]>,
) {
    let spec = &elements.set_spec;
    let (first, last) = record.split_at(record.len().min(spec.key_length as usize));
    target.nest(ELEMENT, |element| {
        put_value(element, KEY, first);
        if spec.is_interval_concatenation() {
            put_value(element, KEY_END, last);
        }
        if let Some(value) = value {
            put_value(element, DATA, value);
        }
        if let Some(timeout_ms) = elements.timeout_ms {
            element.put_u64_be(TIMEOUT, timeout_ms);
        }
    });
    if spec.is_interval
        && !spec.is_interval_concatenation()
        && let Some(end) = successor(last)
    {
        target.nest(ELEMENT, |element| {
            element.put_u32_be(FLAGS, ELEMENT_INTERVAL_END);
            put_value(element, KEY, &end);
        });
    }
}

/// Increments a big-endian key. Returns `None` on overflow.
fn successor(key: &[u8]) -> Option<Vec<u8>> {
    let mut next = key.to_vec();
    for byte in next.iter_mut().rev() {
        let (sum, is_carry) = byte.overflowing_add(1);
        *byte = sum;
        if !is_carry {
            return Some(next);
        }
    }
    None
}

fn predecessor(key: &[u8]) -> Vec<u8> {
    let mut previous = key.to_vec();
    for byte in previous.iter_mut().rev() {
        let (difference, is_borrow) = byte.overflowing_sub(1);
        *byte = difference;
        if !is_borrow {
            break;
        }
    }
    previous
}

/// The elements read from an nftables set, as one buffer of concatenated keys and one of
/// concatenated values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SetElementDump {
    /// The concatenated keys of all elements, [`NftSetDefinition::record_length`] bytes each.
    pub keys: Vec<u8>,
    /// The concatenated values of a map's elements. Empty for a plain set.
    pub values: Vec<u8>,
    /// For each element of a dynamic set, the number of times that a rule has added it or restarted
    /// its timeout. 0 if the element has no counter.
    pub counts: Vec<u64>,
}

struct Bound<'a> {
    key: &'a [u8],
    is_end: bool,
    element: NftObjectAttributes<'a>,
}

/// Decodes the messages of a dump. Returns `None` if an element's lengths differ from the set's.
#[must_use]
pub fn decode_set_elements<'a>(
    payloads: impl Iterator<Item = &'a [u8]>,
    spec: &NftSetDefinition,
) -> Option<SetElementDump> {
    let mut dump = SetElementDump::default();
    let mut bounds = Vec::new();
    let is_range = spec.is_interval && !spec.is_interval_concatenation();
    for payload in payloads {
        let Some(content) = NftObjectAttributes::from_message(payload).nested(LIST) else {
            continue;
        };
        for attribute in content.attributes() {
            let element = NftObjectAttributes::new(&attribute);
            let key = bytes(&element, KEY, spec.key_length as usize)?;
            if is_range {
                let is_end = element.u32(FLAGS).unwrap_or(0) & ELEMENT_INTERVAL_END != 0;
                bounds.push(Bound {
                    key,
                    is_end,
                    element,
                });
                continue;
            }
            dump.keys.extend_from_slice(key);
            if spec.is_interval {
                let last = bytes(&element, KEY_END, key.len()).unwrap_or(key);
                dump.keys.extend_from_slice(last);
            }
            read_data(&mut dump, &element, spec)?;
        }
    }
    pair(&mut dump, bounds, spec)?;
    Some(dump)
}

/// Pairs the start and end elements of an interval set into inclusive (first key, last key) ranges.
fn pair(
    dump: &mut SetElementDump,
    mut bounds: Vec<Bound<'_>>,
    spec: &NftSetDefinition,
) -> Option<()> {
    bounds.sort_by(|a, b| a.key.cmp(b.key).then(b.is_end.cmp(&a.is_end)));
    let mut bounds = bounds.into_iter().peekable();
    while let Some(bound) = bounds.next() {
        if bound.is_end {
            continue;
        }
        dump.keys.extend_from_slice(bound.key);
        match bounds.peek() {
            Some(next) => dump.keys.extend_from_slice(&predecessor(next.key)),
            None => dump.keys.resize(dump.keys.len() + bound.key.len(), 0xff),
        }
        read_data(dump, &bound.element, spec)?;
    }
    Some(())
}

fn read_data(
    dump: &mut SetElementDump,
    element: &NftObjectAttributes<'_>,
    spec: &NftSetDefinition,
) -> Option<()> {
    if let Some(length) = spec.value_length {
        let value = bytes(element, DATA, length as usize)?;
        dump.values.extend_from_slice(value);
    }
    if spec.is_dynamic {
        dump.counts.push(packets(element).unwrap_or(0));
    }
    Some(())
}

/// Returns `NFTA_COUNTER_PACKETS` of the element's counter.
fn packets(element: &NftObjectAttributes<'_>) -> Option<u64> {
    element.nested(EXPRESSION)?.nested(2)?.u64(2)
}

fn bytes<'a>(element: &NftObjectAttributes<'a>, kind: u16, length: usize) -> Option<&'a [u8]> {
    let value = element.nested(kind)?.find(VALUE)?.payload;
    (value.len() == length).then_some(value)
}
