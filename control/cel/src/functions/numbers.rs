//! Functions on types and their conversions, numbers, quantities and optional values.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::eval::EvalError;
use crate::operators::{compare, number};
use crate::value::Val;
use sampan_api::quantity::Quantity;

pub(super) const NAMES: &[&str] = &[
    "add",
    "asApproximateFloat",
    "asInteger",
    "base64.decode",
    "base64.encode",
    "bool",
    "bytes",
    "compareTo",
    "double",
    "dyn",
    "hasValue",
    "int",
    "isGreaterThan",
    "isInteger",
    "isLessThan",
    "isQuantity",
    "math.abs",
    "math.ceil",
    "math.floor",
    "math.greatest",
    "math.least",
    "math.round",
    "math.sign",
    "math.sqrt",
    "math.trunc",
    "optional.none",
    "optional.of",
    "optional.ofNonZeroValue",
    "or",
    "orValue",
    "quantity",
    "sign",
    "string",
    "sub",
    "type",
    "uint",
    "value",
];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    if let Some(math) = name.strip_prefix("math.") {
        return Ok(math_of(math, arguments));
    }
    Ok(match (name, arguments) {
        ("type", [value]) => Some(Val::Type(value.type_name())),
        ("dyn", [value]) => Some(value.clone()),
        ("bool", [Val::String(text)]) => Some(Val::Bool(match &**text {
            "true" | "True" | "TRUE" | "t" | "1" => true,
            "false" | "False" | "FALSE" | "f" | "0" => false,
            _ => return Err(EvalError::new("type conversion error from 'string' to 'bool'")),
        })),
        ("bool", [Val::Bool(flag)]) => Some(Val::Bool(*flag)),
        ("int", [value]) => Some(Val::Int(int(value)?)),
        ("uint", [value]) => Some(Val::Uint(
            u64::try_from(int(value)?).map_err(|_| EvalError::new("unsigned integer overflow"))?,
        )),
        ("double", [Val::String(text)]) => {
            let parsed =
                text.parse().map_err(|_| EvalError::new("type conversion error from 'string' to 'double'"));
            Some(Val::Double(parsed?))
        }
        ("double", [value]) => number(value).map(Val::Double),
        ("string", [value]) => string(value).map(Val::text),
        ("bytes", [Val::String(text)]) => Some(Val::Bytes(Cow::Owned(text.as_bytes().to_vec()))),
        ("bytes", [Val::Bytes(bytes)]) => Some(Val::Bytes(bytes.clone())),
        ("base64.encode", [Val::Bytes(bytes)]) => Some(Val::text(STANDARD.encode(bytes))),
        ("base64.decode", [Val::String(text)]) => {
            let decoded = STANDARD.decode(text.as_bytes()).map_err(|error| EvalError::new(error.to_string()));
            Some(Val::Bytes(Cow::Owned(decoded?)))
        }
        _ => optional(name, arguments)?.or(quantity(name, arguments)?),
    })
}

fn optional<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    Ok(match (name, arguments) {
        ("optional.none", []) => Some(Val::Optional(None)),
        ("optional.of", [value]) => Some(Val::maybe(Some(value.clone()))),
        ("optional.ofNonZeroValue", [value]) => {
            Some(Val::maybe(Some(value.clone()).filter(|value| !is_zero(value))))
        }
        ("hasValue", [Val::Optional(value)]) => Some(Val::Bool(value.is_some())),
        ("value", [Val::Optional(value)]) => {
            let value = value.as_ref().ok_or_else(|| EvalError::new("optional.none() dereference"))?;
            Some((**value).clone())
        }
        ("orValue", [Val::Optional(value), other]) => {
            Some(value.as_ref().map_or_else(|| other.clone(), |value| (**value).clone()))
        }
        ("or", [Val::Optional(value), other]) => {
            Some(if value.is_some() { Val::Optional(value.clone()) } else { other.clone() })
        }
        _ => None,
    })
}

fn is_zero(value: &Val<'_>) -> bool {
    match value {
        Val::Null | Val::Bool(false) => true,
        Val::String(text) => text.is_empty(),
        Val::List(items) => items.is_empty(),
        Val::Map(fields) => fields.is_empty(),
        value => number(value) == Some(0.0),
    }
}

fn quantity<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    let order = |a: &Val<'a>, b: &Val<'a>| match (a, b) {
        (Val::Quantity(_), Val::Quantity(_)) | (Val::Version(_), Val::Version(_)) => compare(a, b),
        _ => None,
    };
    Ok(match (name, arguments) {
        ("quantity", [Val::String(text)]) => {
            let parsed = Quantity::parse(text).map_err(|error| EvalError::new(error.to_string()));
            Some(Val::Quantity(parsed?))
        }
        ("isQuantity", [Val::String(text)]) => Some(Val::Bool(Quantity::parse(text).is_ok())),
        ("isInteger", [Val::Quantity(amount)]) => Some(Val::Bool(amount.is_whole())),
        ("asInteger", [Val::Quantity(amount)]) if amount.is_whole() => Some(Val::Int(amount.value())),
        ("asInteger", [Val::Quantity(_)]) => return Err(EvalError::new("cannot convert value to integer")),
        #[expect(clippy::cast_precision_loss, reason = "approximate, as it says")]
        ("asApproximateFloat", [Val::Quantity(amount)]) => Some(Val::Double(if amount.is_whole() {
            amount.value() as f64
        } else {
            amount.milli_value() as f64 / 1e3
        })),
        ("sign", [Val::Quantity(amount)]) => Some(Val::Int(if amount.is_zero() {
            0
        } else if amount.is_negative() {
            -1
        } else {
            1
        })),
        ("add" | "sub", [Val::Quantity(a), b]) => {
            let b = match b {
                Val::Quantity(b) => *b,
                Val::Int(b) => Quantity::from_units(*b),
                _ => return Ok(None),
            };
            Some(Val::Quantity(if name == "add" { *a + b } else { *a - b }))
        }
        ("isLessThan", [a, b]) => order(a, b).map(|order| Val::Bool(order.is_lt())),
        ("isGreaterThan", [a, b]) => order(a, b).map(|order| Val::Bool(order.is_gt())),
        ("compareTo", [a, b]) => order(a, b).map(|order| Val::Int(order as i64)),
        _ => None,
    })
}

fn math_of<'a>(name: &str, arguments: &[Val<'a>]) -> Option<Val<'a>> {
    match (name, arguments) {
        ("greatest" | "least", arguments) => {
            let all: Vec<Val<'a>> = match arguments {
                [Val::List(items)] => items.iter().collect(),
                many => many.to_vec(),
            };
            all.into_iter().try_fold(None::<Val<'a>>, |best, next| {
                let Some(best) = best else { return number(&next).map(|_| Some(next)) };
                let order = compare(&next, &best)?;
                let better = if name == "greatest" { order.is_gt() } else { order.is_lt() };
                Some(Some(if better { next } else { best }))
            })?
        }
        ("abs", [Val::Int(value)]) => value.checked_abs().map(Val::Int),
        ("abs", [Val::Double(value)]) => Some(Val::Double(value.abs())),
        ("sign", [Val::Int(value)]) => Some(Val::Int(value.signum())),
        ("sign", [Val::Double(value)]) => Some(Val::Double(if *value == 0.0 { 0.0 } else { value.signum() })),
        ("ceil", [Val::Double(value)]) => Some(Val::Double(value.ceil())),
        ("floor", [Val::Double(value)]) => Some(Val::Double(value.floor())),
        ("round", [Val::Double(value)]) => Some(Val::Double(value.round())),
        ("trunc", [Val::Double(value)]) => Some(Val::Double(value.trunc())),
        ("sqrt", [value]) => number(value).map(|value| Val::Double(value.sqrt())),
        _ => None,
    }
}

fn int(value: &Val<'_>) -> Result<i64, EvalError> {
    let overflow = || EvalError::new("integer overflow");
    match value {
        Val::Int(number) => Ok(*number),
        Val::Uint(number) => i64::try_from(*number).map_err(|_| overflow()),
        #[expect(clippy::cast_possible_truncation, reason = "the fraction goes, as CEL has it")]
        Val::Double(number) if number.abs() < 9.2e18 => Ok(*number as i64),
        Val::Double(_) => Err(overflow()),
        Val::String(text) => {
            text.parse().map_err(|_| EvalError::new("type conversion error from 'string' to 'int'"))
        }
        Val::Time(at) => Ok(at.as_second()),
        _ => Err(EvalError::no_overload()),
    }
}

/// Converts a value to a string; `None` if its type has no such conversion.
pub(crate) fn string(value: &Val<'_>) -> Option<String> {
    Some(match value {
        Val::String(text) | Val::Url(text) => text.to_string(),
        Val::Bool(flag) => flag.to_string(),
        Val::Int(number) => number.to_string(),
        Val::Uint(number) => number.to_string(),
        Val::Double(number) => number.to_string(),
        Val::Bytes(bytes) => String::from_utf8(bytes.to_vec()).ok()?,
        Val::Time(at) => at.to_string(),
        Val::Duration(length) => format!("{}s", length.as_secs_f64()),
        Val::Quantity(amount) => amount.to_string(),
        Val::Address(address) => address.to_string(),
        Val::Range(address, bits) => format!("{address}/{bits}"),
        Val::Type(name) => (*name).to_owned(),
        _ => return None,
    })
}
