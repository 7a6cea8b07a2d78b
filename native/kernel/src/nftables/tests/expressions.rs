//! Tests the expression decoder against bytes captured from `nft`.

use serde_json::{Value, json};

use crate::nftables::body::NftObjectAttributes;
use crate::nftables::decode;
use crate::nftables::expression::Expression;

fn bytes(hex: &str) -> Vec<u8> {
    hex.as_bytes()
        .chunks_exact(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).expect("ascii"), 16).expect("hex"))
        .collect()
}

fn decode(list: &[u8]) -> Value {
    let message = [&[1, 0, 0, 0], list].concat();
    serde_json::to_value(decode::decode_expressions(
        NftObjectAttributes::from_message(&message),
    ))
    .expect("json")
}

/// Returns the content of `NFTA_RULE_EXPRESSIONS` as printed by `nft --debug=mnl -f -` (1.0.6).
fn golden() -> Vec<(&'static str, &'static str, Value)> {
    vec![
        (
            "meta l4proto tcp reject with tcp reset",
            "24000180090001006d6574610000000014000280080002000000001008000100000000012c0001800800010063\
             6d700020000280080001000000000108000200000000000c0003800500010006000000240001800b0001007265\
             6a65637400001400028008000100000000010500020000000000",
            json!([
                {"expr": "meta", "key": "l4proto", "dreg": 8},
                {"expr": "cmp", "op": "eq", "sreg": 8, "bytes": "06"},
                {"expr": "reject", "type": "tcpReset"},
            ]),
        ),
        (
            "ct original ip6 daddr fd01:c::1 drop",
            "28000180070001006374000\
             01c00028008000200000000160800010000000001050003000000000038000180080001006\
             36d70002c00028008000100000000010800020000000000180003801400010\
             0fd01000c000000000000000000000001300001800e000100696d6d65646961746500000\
             01c0002800800010000000000100002800c000280080001000000\
             0000",
            json!([
                {"expr": "ct", "key": "dstIp6", "direction": "original", "dreg": 8},
                {"expr": "cmp", "op": "eq", "sreg": 8, "bytes": "fd01000c000000000000000000000001"},
                {"expr": "verdict", "code": "drop"},
            ]),
        ),
    ]
}

#[test]
fn decodes_rules_written_by_nft() {
    for (rule, written, expressions) in golden() {
        let written: String = written.split_whitespace().collect();
        assert_eq!(decode(&bytes(&written)), expressions, "{rule}");
    }
}

#[test]
fn decodes_unsupported_expressions_as_unknown() {
    // Two unsupported expressions, captured with `nft --debug=mnl`: a `meta` of the key `priority`
    // and a `hash` with an offset.
    let mark = "24000180090001006d657461000000001400028008000200000000020800030000000001";
    let hash = "4c0001800900010068617368000000003c0002800800010000000002080002000000000108000300\
                0000000408000400000000100800050000000001080006000000000308000700000000 00";
    for (written, name) in [(mark, "meta"), (hash, "hash")] {
        let written: String = written.split_whitespace().collect();
        let unknown = json!([{"expr": "unknown", "name": name}]);
        assert_eq!(decode(&bytes(&written)), unknown);
    }
}

#[test]
fn does_not_panic_on_truncated_or_corrupted_expressions() {
    for (_, written, _) in golden() {
        let written = bytes(&written.split_whitespace().collect::<String>());
        for length in 0..written.len() {
            let _ = decode(&written[..length]);
            let mut flipped = written.clone();
            flipped[length] ^= 0xff;
            let _ = decode(&flipped);
        }
    }
}

#[test]
fn rejects_invalid_registers_fields_and_bytes() {
    for wrong in [
        json!({"expr": "meta", "key": "nfproto", "dreg": 7}),
        json!({"expr": "meta", "key": "nfproto", "dreg": 24}),
        json!({"expr": "meta", "key": "moon", "dreg": 8}),
        json!({"expr": "meta", "key": "nfproto", "dreg": 8, "sreg": 8}),
        json!({"expr": "cmp", "op": "eq", "sreg": 8, "bytes": "0"}),
        json!({"expr": "cmp", "op": "eq", "sreg": 8, "bytes": "0g"}),
        json!({"expr": "unknown", "name": "limit"}),
    ] {
        assert!(
            serde_json::from_value::<Expression>(wrong.clone()).is_err(),
            "{wrong}"
        );
    }
}
