//! Conversions between the types of values, for parsers and processors. Pure.

use crate::reading::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Integer,
    Unsigned,
    Float,
    Boolean,
    String,
}

impl Type {
    /// The type with a name of `json_v2` and `topic_parsing`.
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "int" => Self::Integer,
            "uint" => Self::Unsigned,
            "float" => Self::Float,
            "bool" => Self::Boolean,
            "string" => Self::String,
            _ => return None,
        })
    }

    /// The type's name in a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Integer => "an integer",
            Self::Unsigned => "an unsigned integer",
            Self::Float => "a finite number",
            Self::Boolean => "a boolean",
            Self::String => "a string",
        }
    }

    /// The value of a string that spells one of this type.
    pub fn parse(self, text: &str) -> Option<Value> {
        match self {
            Self::Integer => text.parse().ok().map(Value::Integer),
            Self::Unsigned => text.parse().ok().map(Value::Unsigned),
            Self::Float => float(text.parse().ok()?),
            Self::Boolean => match text {
                "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(Value::Boolean(true)),
                "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(Value::Boolean(false)),
                _ => None,
            },
            Self::String => Some(Value::String(text.into())),
        }
    }

    /// Converts as processors do: an integer is rounded and clamped, and a string may be hexadecimal.
    pub fn coerce(self, value: &Value) -> Option<Value> {
        match (self, value) {
            (Self::String, _) => Some(Value::String(string(value))),
            (Self::Boolean, Value::String(text)) => self.parse(text),
            (Self::Boolean, _) => Some(Value::Boolean(number(value)? > 0.0)),
            (Self::Float, _) => float(number(value)?),
            (Self::Integer, _) => {
                Some(Value::Integer(integer(value)?.clamp(i64::MIN.into(), i64::MAX.into()) as i64))
            }
            (Self::Unsigned, _) => Some(Value::Unsigned(integer(value)?.clamp(0, u64::MAX.into()) as u64)),
        }
    }
}

/// The value of a number that is finite.
pub fn float(number: f64) -> Option<Value> {
    number.is_finite().then_some(Value::Float(number))
}

pub fn string(value: &Value) -> String {
    match value {
        Value::Float(number) => number.to_string(),
        Value::Integer(number) => number.to_string(),
        Value::Unsigned(number) => number.to_string(),
        Value::Boolean(value) => value.to_string(),
        Value::String(text) => text.clone(),
    }
}

pub fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Boolean(value) => Some(u8::from(*value).into()),
        Value::String(text) => match exact_integer(text) {
            Some(integer) => Some(integer as f64),
            None => text.parse().ok().filter(|number: &f64| number.is_finite()),
        },
        _ => value.number(),
    }
}

fn integer(value: &Value) -> Option<i128> {
    let exact = match value {
        Value::Integer(number) => Some((*number).into()),
        Value::Unsigned(number) => Some((*number).into()),
        Value::String(text) => exact_integer(text),
        Value::Float(_) | Value::Boolean(_) => None,
    };
    exact.or_else(|| Some(number(value)?.round() as i128))
}

fn exact_integer(text: &str) -> Option<i128> {
    match text.strip_prefix("0x") {
        Some(digits) => i128::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}
