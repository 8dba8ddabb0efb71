//! The value of a tag or a field, by the type that the configuration asks for.

use gjson::{Kind, Value as Json};

use crate::convert::Type;
use crate::reading::Value;

/// A value with the type that it has in JSON.
pub fn value(json: &Json<'_>) -> Value {
    match json.kind() {
        Kind::Number => Value::Float(json.f64().clamp(f64::MIN, f64::MAX)),
        Kind::True | Kind::False => Value::Boolean(json.bool()),
        _ => Value::String(json.str().into()),
    }
}

pub fn convert(json: &Json<'_>, wanted: Type) -> Option<Value> {
    match (value(json), wanted) {
        (_, Type::String) => Some(Value::String(string(json))),
        (Value::String(text), _) => wanted.parse(&text),
        (_, Type::Integer) => Some(Value::Integer(json.i64())),
        (Value::Float(..0.0), Type::Unsigned) => None,
        (_, Type::Unsigned) => Some(Value::Unsigned(json.u64())),
        (Value::Float(number), Type::Boolean) => Type::Boolean.parse(&number.to_string()),
        // As in Telegraf, a boolean does not become a float.
        (value, _) => Some(value),
    }
}

/// A number is written as Go does, with an exponent from a million on, so that Telegraf's series continue.
pub fn string(json: &Json<'_>) -> String {
    if json.kind() != Kind::Number {
        return json.str().into();
    }
    let number = json.f64();
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>() {
        Ok(exponent @ (..-4 | 6..)) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
