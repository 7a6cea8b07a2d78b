//! Decodes the `NFTA_EXPR_*` attributes of a dumped rule into expressions.
//!
//! Dumps include values that the kernel filled in: the second address register of `nat`, flags
//! implied by the registers, zero offsets and counter values. The decoder drops redundant values,
//! so that a rule reads back as it was written. An expression with settings that [`Expression`]
//! cannot represent decodes as `unknown`.

use super::body::NftObjectAttributes;
use super::bytes::HexBytes;
use super::codes::{
    CompareOperator, CtDirection, CtKey, DynsetOperation, FIB_RESULT_INTERFACE,
    FIB_REVERSE_PATH_FLAGS, HashType, MetaKey, NatFamily, NatType, NumgenType, PayloadBase,
    verdict,
};
use super::expression::{Expression, RejectType, VerdictCode};
use super::register::Register;
use crate::netlink::Attribute;

/// The NAT flags `NF_NAT_RANGE_MAP_IPS | NF_NAT_RANGE_PROTO_SPECIFIED`. The kernel sets them itself
/// when a `nat` expression has an address or port register.
const NAT_IMPLIED_FLAGS: u32 = 1 | 2;

/// The expressions of one rule, from the content of `NFTA_RULE_EXPRESSIONS`.
#[must_use]
pub fn decode_expressions(list: NftObjectAttributes<'_>) -> Vec<Expression> {
    list.attributes()
        .map(|element| expression(&element))
        .collect()
}

/// Decodes the bytes of an `NFTA_DATA_VALUE` that is nested in `attribute`.
fn value(attribute: &Attribute<'_>) -> Option<Vec<u8>> {
    NftObjectAttributes::new(attribute)
        .find(1)
        .map(|value| value.payload.to_vec())
}

/// Decodes a nested `NFTA_DATA_VERDICT` into its verdict code and its target chain, if any.
fn verdict(attribute: &Attribute<'_>) -> Option<(VerdictCode, Option<String>)> {
    let content = NftObjectAttributes::new(&NftObjectAttributes::new(attribute).find(2)?);
    let code = match content.u32(1)?.cast_signed() {
        verdict::DROP => VerdictCode::Drop,
        verdict::ACCEPT => VerdictCode::Accept,
        verdict::JUMP => VerdictCode::Jump,
        verdict::GOTO => VerdictCode::Goto,
        verdict::RETURN => VerdictCode::Return,
        _ => return None,
    };
    Some((code, content.text(2)))
}

fn expression(element: &Attribute<'_>) -> Expression {
    let content = NftObjectAttributes::new(element);
    let name = content.text(1).unwrap_or_default();
    let body = content.find(2).map_or(NftObjectAttributes::EMPTY, |body| {
        NftObjectAttributes::new(&body)
    });
    decode_known(&name, &body).unwrap_or(Expression::Unknown { name })
}

fn decode_known(name: &str, body: &NftObjectAttributes<'_>) -> Option<Expression> {
    match name {
        "meta" if body.find(3).is_some() => Some(Expression::MetaSet {
            key: MetaKey::from_code(body.u32(2)?)?,
            sreg: register(body, 3)?,
        }),
        "exthdr" if body.find(2)?.payload == [2] && body.u32(6)? == 1 => Some(Expression::Setmss {
            sreg: register(body, 7)?,
        }),
        "meta" => Some(Expression::Meta {
            key: MetaKey::from_code(body.u32(2)?)?,
            dreg: register(body, 1)?,
        }),
        "payload" if body.find(5).is_some() => {
            let (offset, length, sreg) = (body.u32(3)?, body.u32(4)?, register(body, 5)?);
            match (PayloadBase::from_code(body.u32(2)?)?, offset, length) {
                (PayloadBase::Transport, _, 2) => Some(Expression::Setport { offset, sreg }),
                (PayloadBase::Network, 16, 4) | (PayloadBase::Network, 24, 16) => {
                    Some(Expression::Setdestination { length, sreg })
                }
                _ => None,
            }
        }
        "payload" => Some(Expression::Payload {
            base: PayloadBase::from_code(body.u32(2)?)?,
            offset: body.u32(3)?,
            length: body.u32(4)?,
            dreg: register(body, 1)?,
        }),
        "cmp" => Some(Expression::Cmp {
            op: CompareOperator::from_code(body.u32(2)?)?,
            sreg: register(body, 1)?,
            bytes: bytes(body, 3)?,
        }),
        "fib" if body.u32(2)? == FIB_RESULT_INTERFACE && body.u32(3)? == FIB_REVERSE_PATH_FLAGS => {
            Some(Expression::ReversePath {
                dreg: register(body, 1)?,
            })
        }
        "bitwise" => bitwise(body),
        "lookup" => lookup(body),
        "immediate" => immediate(body),
        "numgen" if has_no_offset(body, 4) => Some(Expression::Numgen {
            r#type: NumgenType::from_code(body.u32(3)?)?,
            modulus: body.u32(2)?,
            dreg: register(body, 1)?,
        }),
        "hash" => hash(body),
        "nat" => nat(body),
        "masq" => body.is_empty().then_some(Expression::Masquerade {}),
        "redir" => body.is_empty().then_some(Expression::Redirect {}),
        "notrack" => Some(Expression::Notrack {}),
        "reject" => reject(body),
        "ct" => ct(body),
        "counter" => Some(Expression::Counter {}),
        "dynset" => dynset(body),
        _ => None,
    }
}

fn dynset(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    let name = body.nested(7).map(|expression| expression.text(1));
    if body.find(10).is_some()
        || name
            .as_ref()
            .is_some_and(|name| name.as_deref() != Some("counter"))
    {
        return None;
    }
    Some(Expression::Dynset {
        op: DynsetOperation::from_code(body.u32(3)?)?,
        set: body.text(1)?,
        sreg: register(body, 4)?,
        timeout_ms: body.u64(6).unwrap_or(0),
        is_counting: name.is_some(),
    })
}

fn bitwise(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    if body.u32(6).unwrap_or(0) != 0 {
        return None;
    }
    Some(Expression::Bitwise {
        sreg: register(body, 1)?,
        dreg: register(body, 2)?,
        mask: bytes(body, 4)?,
        xor: bytes(body, 5)?,
    })
}

fn lookup(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    // A `lookup` whose destination is register 0, the verdict register, reads a verdict map.
    // navstar creates no verdict maps, so it decodes such a lookup as an unknown expression.
    let dreg = match body.u32(3) {
        None => None,
        Some(number) => Some(Register::from_wire(number)?),
    };
    let flags = body.u32(5).unwrap_or(0);
    (flags <= 1).then_some(())?;
    Some(Expression::Lookup {
        set: body.text(1)?,
        sreg: register(body, 2)?,
        dreg,
        is_inverted: flags == 1,
    })
}

fn immediate(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    if body.u32(1)? == 0 {
        let (code, chain) = verdict(&body.find(2)?)?;
        return Some(Expression::Verdict { code, chain });
    }
    Some(Expression::Immediate {
        dreg: register(body, 1)?,
        bytes: bytes(body, 2)?,
    })
}

fn hash(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    has_no_offset(body, 6).then_some(())?;
    Some(Expression::Hash {
        r#type: HashType::from_code(body.u32(7).unwrap_or(0))?,
        sreg: register(body, 1)?,
        length: body.u32(3)?,
        modulus: body.u32(4)?,
        seed: body.u32(5)?,
        dreg: register(body, 2)?,
    })
}

fn nat(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    let address = register(body, 3)?;
    let port_register = match body.u32(5) {
        None => None,
        Some(number) => Some(Register::from_wire(number)?),
    };
    let last_port_register = register(body, 6).filter(|_| body.u32(6) != body.u32(5));
    let is_range = body.u32(4).is_some_and(|last| Some(last) != body.u32(3));
    let options = body.u32(7).unwrap_or(0) & !NAT_IMPLIED_FLAGS;
    let expected_options = last_port_register.map_or(0, |_| super::codes::NAT_PORT_OFFSET_FLAG);
    if is_range || options != expected_options {
        return None;
    }
    Some(Expression::Nat {
        r#type: NatType::from_code(body.u32(1)?)?,
        family: NatFamily::from_code(body.u32(2)?)?,
        address_register: address,
        port_register,
        last_port_register,
    })
}

fn reject(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    let code = body.find(2).and_then(|code| code.payload.first().copied());
    match body.u32(1)? {
        1 => Some(Expression::Reject {
            r#type: RejectType::TcpReset,
            code: None,
        }),
        2 => Some(Expression::Reject {
            r#type: RejectType::Icmpx,
            code,
        }),
        _ => None,
    }
}

fn ct(body: &NftObjectAttributes<'_>) -> Option<Expression> {
    let key = CtKey::from_code(body.u32(2)?)?;
    let direction = match body.find(3) {
        None => None,
        Some(number) => Some(CtDirection::from_code(u32::from(*number.payload.first()?))?),
    };
    if let Some(sreg) = register(body, 4) {
        return Some(Expression::CtSet {
            key,
            direction,
            sreg,
        });
    }
    Some(Expression::Ct {
        key,
        direction,
        dreg: register(body, 1)?,
    })
}

fn register(body: &NftObjectAttributes<'_>, kind: u16) -> Option<Register> {
    Register::from_wire(body.u32(kind)?)
}

fn bytes(body: &NftObjectAttributes<'_>, kind: u16) -> Option<HexBytes> {
    value(&body.find(kind)?).map(HexBytes)
}

fn has_no_offset(body: &NftObjectAttributes<'_>, kind: u16) -> bool {
    body.u32(kind).unwrap_or(0) == 0
}
