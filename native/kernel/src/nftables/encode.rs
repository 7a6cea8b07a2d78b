//! Encodes expressions as `NFTA_EXPR_*` attributes. The attribute order matches that of `nft`, so
//! that tests can compare the bytes with captures of that tool.

use super::codes::verdict;
use super::codes::{FIB_RESULT_INTERFACE, FIB_REVERSE_PATH_FLAGS};
use super::expression::{Expression, RejectType, VerdictCode};
use super::register::Register;
use crate::netlink::AttributeListBuilder;

const LIST_ELEMENT: u16 = 1;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_BODY: u16 = 2;
/// The attribute for an expression attached to a dynamic set's elements (`NFTA_DYNSET_EXPR`).
const DYNSET_EXPRESSION: u16 = 7;
/// The attribute that holds constant bytes (`NFTA_DATA_VALUE`).
const DATA_VALUE: u16 = 1;
/// The attribute that holds a verdict (`NFTA_DATA_VERDICT`).
const DATA_VERDICT: u16 = 2;

/// Appends the expressions of one rule as the elements of `NFTA_RULE_EXPRESSIONS`.
pub fn put_expressions(writer: &mut AttributeListBuilder, expressions: &[Expression]) {
    for expression in expressions {
        put_expression(writer, expression);
    }
}

/// Appends a verdict as `NFTA_DATA_VERDICT`.
fn put_verdict(writer: &mut AttributeListBuilder, code: VerdictCode, chain: Option<&str>) {
    let number = match code {
        VerdictCode::Accept => verdict::ACCEPT,
        VerdictCode::Drop => verdict::DROP,
        VerdictCode::Return => verdict::RETURN,
        VerdictCode::Goto => verdict::GOTO,
        VerdictCode::Jump => verdict::JUMP,
    };
    writer.nest(DATA_VERDICT, |writer| {
        writer.put_u32_be(1, number.cast_unsigned());
        if let Some(chain) = chain {
            writer.put_text(2, chain);
        }
    });
}

/// Appends bytes as an attribute that holds `NFTA_DATA_VALUE`.
pub fn put_value(writer: &mut AttributeListBuilder, kind: u16, bytes: &[u8]) {
    writer.nest(kind, |writer| {
        writer.put(DATA_VALUE, bytes);
    });
}

fn put_register(writer: &mut AttributeListBuilder, kind: u16, register: Register) {
    writer.put_u32_be(kind, register.wire());
}

fn put_named(
    writer: &mut AttributeListBuilder,
    name: &str,
    body: impl FnOnce(&mut AttributeListBuilder),
) {
    writer.nest(LIST_ELEMENT, |writer| {
        writer.put_text(EXPRESSION_NAME, name);
        writer.nest(EXPRESSION_BODY, body);
    });
}

fn put_expression(writer: &mut AttributeListBuilder, expression: &Expression) {
    match expression {
        Expression::Meta { .. }
        | Expression::Payload { .. }
        | Expression::Ct { .. }
        | Expression::ReversePath { .. }
        | Expression::Numgen { .. }
        | Expression::Hash { .. }
        | Expression::Immediate { .. } => put_load(writer, expression),
        Expression::Cmp { .. } | Expression::Bitwise { .. } | Expression::Lookup { .. } => {
            put_match(writer, expression);
        }
        Expression::CtSet { .. }
        | Expression::MetaSet { .. }
        | Expression::Setmss { .. }
        | Expression::Setport { .. }
        | Expression::Setdestination { .. } => put_store(writer, expression),
        _ => put_action(writer, expression),
    }
}

fn put_load(writer: &mut AttributeListBuilder, expression: &Expression) {
    match expression {
        Expression::Meta { key, dreg } => put_named(writer, "meta", |writer| {
            writer.put_u32_be(2, key.code());
            put_register(writer, 1, *dreg);
        }),
        Expression::ReversePath { dreg } => put_named(writer, "fib", |writer| {
            put_register(writer, 1, *dreg);
            writer.put_u32_be(2, FIB_RESULT_INTERFACE);
            writer.put_u32_be(3, FIB_REVERSE_PATH_FLAGS);
        }),
        Expression::Payload {
            base,
            offset,
            length,
            dreg,
        } => {
            put_named(writer, "payload", |writer| {
                put_register(writer, 1, *dreg);
                writer.put_u32_be(2, base.code());
                writer.put_u32_be(3, *offset);
                writer.put_u32_be(4, *length);
            });
        }
        Expression::Ct {
            key,
            direction,
            dreg,
        } => put_named(writer, "ct", |writer| {
            writer.put_u32_be(2, key.code());
            put_register(writer, 1, *dreg);
            if let Some(direction) = direction {
                writer.put_u8(3, *direction as u8);
            }
        }),
        Expression::Numgen {
            r#type,
            modulus,
            dreg,
        } => put_named(writer, "numgen", |writer| {
            put_register(writer, 1, *dreg);
            writer.put_u32_be(2, *modulus);
            writer.put_u32_be(3, r#type.code());
            writer.put_u32_be(4, 0);
        }),
        Expression::Hash {
            r#type,
            sreg,
            length,
            modulus,
            seed,
            dreg,
        } => put_named(writer, "hash", |writer| {
            put_register(writer, 1, *sreg);
            put_register(writer, 2, *dreg);
            writer.put_u32_be(3, *length);
            writer.put_u32_be(4, *modulus);
            writer.put_u32_be(5, *seed);
            writer.put_u32_be(7, r#type.code());
        }),
        Expression::Immediate { dreg, bytes } => put_named(writer, "immediate", |writer| {
            put_register(writer, 1, *dreg);
            put_value(writer, 2, &bytes.0);
        }),
        _ => {}
    }
}

fn put_match(writer: &mut AttributeListBuilder, expression: &Expression) {
    match expression {
        Expression::Cmp { op, sreg, bytes } => put_named(writer, "cmp", |writer| {
            put_register(writer, 1, *sreg);
            writer.put_u32_be(2, op.code());
            put_value(writer, 3, &bytes.0);
        }),
        Expression::Bitwise {
            sreg,
            dreg,
            mask,
            xor,
        } => put_named(writer, "bitwise", |writer| {
            put_register(writer, 1, *sreg);
            put_register(writer, 2, *dreg);
            writer.put_u32_be(3, u32::try_from(mask.0.len()).unwrap_or(u32::MAX));
            writer.put_u32_be(6, 0);
            put_value(writer, 4, &mask.0);
            put_value(writer, 5, &xor.0);
        }),
        Expression::Lookup {
            set,
            sreg,
            dreg,
            is_inverted,
        } => put_named(writer, "lookup", |writer| {
            put_register(writer, 2, *sreg);
            if let Some(dreg) = dreg {
                put_register(writer, 3, *dreg);
            }
            writer.put_text(1, set);
            if *is_inverted {
                writer.put_u32_be(5, 1);
            }
        }),
        _ => {}
    }
}

fn put_store(writer: &mut AttributeListBuilder, expression: &Expression) {
    match expression {
        Expression::CtSet {
            key,
            direction,
            sreg,
        } => put_named(writer, "ct", |writer| {
            writer.put_u32_be(2, key.code());
            put_register(writer, 4, *sreg);
            if let Some(direction) = direction {
                writer.put_u8(3, *direction as u8);
            }
        }),
        Expression::MetaSet { key, sreg } => put_named(writer, "meta", |writer| {
            writer.put_u32_be(2, key.code());
            put_register(writer, 3, *sreg);
        }),
        Expression::Setmss { sreg } => put_named(writer, "exthdr", |writer| {
            put_register(writer, 7, *sreg);
            // The option's kind, the offset and length of its value, and `NFT_EXTHDR_OP_TCPOPT`.
            writer.put_u8(2, 2);
            writer.put_u32_be(3, 2);
            writer.put_u32_be(4, 2);
            writer.put_u32_be(6, 1);
        }),
        Expression::Setport { offset, sreg } => put_named(writer, "payload", |writer| {
            put_register(writer, 5, *sreg);
            writer.put_u32_be(2, super::codes::PayloadBase::Transport.code());
            writer.put_u32_be(3, *offset);
            writer.put_u32_be(4, 2);
            // `NFT_PAYLOAD_L4CSUM_PSEUDOHDR`: the kernel finds the checksum of TCP or UDP itself.
            writer.put_u32_be(8, 1);
        }),
        Expression::Setdestination { length, sreg } => put_named(writer, "payload", |writer| {
            let is_ipv4 = *length == 4;
            put_register(writer, 5, *sreg);
            writer.put_u32_be(2, super::codes::PayloadBase::Network.code());
            writer.put_u32_be(3, if is_ipv4 { 16 } else { 24 });
            writer.put_u32_be(4, *length);
            if is_ipv4 {
                // `NFT_PAYLOAD_CSUM_INET`, and the offset of the header checksum.
                writer.put_u32_be(6, 1);
                writer.put_u32_be(7, 10);
            }
            // `NFT_PAYLOAD_L4CSUM_PSEUDOHDR`
            writer.put_u32_be(8, 1);
        }),
        _ => {}
    }
}

fn put_action(writer: &mut AttributeListBuilder, expression: &Expression) {
    match expression {
        Expression::Verdict { code, chain } => put_named(writer, "immediate", |writer| {
            writer.put_u32_be(1, 0);
            writer.nest(2, |writer| put_verdict(writer, *code, chain.as_deref()));
        }),
        Expression::Nat {
            r#type,
            family,
            address_register,
            port_register,
            last_port_register,
        } => put_named(writer, "nat", |writer| {
            writer.put_u32_be(1, r#type.code());
            writer.put_u32_be(2, family.code());
            put_register(writer, 3, *address_register);
            if let Some(port) = port_register {
                put_register(writer, 5, *port);
            }
            if let Some(port) = last_port_register {
                put_register(writer, 6, *port);
                writer.put_u32_be(7, super::codes::NAT_PORT_OFFSET_FLAG);
            }
        }),
        Expression::Masquerade {} => put_named(writer, "masq", |_| {}),
        Expression::Redirect {} => put_named(writer, "redir", |_| {}),
        Expression::Notrack {} => put_named(writer, "notrack", |_| {}),
        Expression::Reject { r#type, code } => put_named(writer, "reject", |writer| {
            writer.put_u32_be(
                1,
                match r#type {
                    RejectType::TcpReset => 1,
                    RejectType::Icmpx => 2,
                },
            );
            // Send ICMP code 0 with a TCP reset, to match the bytes that `nft` sends. The kernel
            // ignores it.
            if let Some(code) = code.or((*r#type == RejectType::TcpReset).then_some(0)) {
                writer.put_u8(2, code);
            }
        }),
        Expression::Counter {} => put_named(writer, "counter", |_| {}),
        Expression::Dynset {
            op,
            set,
            sreg,
            timeout_ms,
            is_counting,
        } => put_named(writer, "dynset", |writer| {
            put_register(writer, 4, *sreg);
            writer.put_u32_be(3, op.code());
            writer.put_u64_be(6, *timeout_ms);
            writer.put_text(1, set);
            if *is_counting {
                writer.nest(DYNSET_EXPRESSION, |writer| {
                    writer.put_text(EXPRESSION_NAME, "counter");
                    writer.nest(EXPRESSION_BODY, |_| {});
                });
            }
        }),
        _ => {}
    }
}
