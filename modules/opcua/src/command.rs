//! Checks the value of a command, and converts it to the type of its node. Pure.

use std::ops::RangeInclusive;

use opcua_types::{
    Array, ByteString, DataTypeId, DateTime, Guid, LocalizedText, NodeId, Variant,
    VariantScalarTypeId as Type,
};
use serde_json::Value as Json;

use crate::ua::{Content, Sample, Scalar, type_name};

/// What a server tells of the values that a node takes.
pub struct Shape {
    pub data_type: Sample,
    pub rank: Sample,
    pub current: Sample,
}

/// Checks a value, or each element of an array, against the map's `min` and `max`.
pub fn check_range(value: &Json, range: &RangeInclusive<f64>) -> Result<(), String> {
    if range.start().is_infinite() && range.end().is_infinite() {
        return Ok(());
    }
    for element in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
        let number = element.as_f64().ok_or("the value is not a number")?;
        if number < *range.start() {
            return Err(format!("the value is below the minimum of {}", range.start()));
        }
        if number > *range.end() {
            return Err(format!("the value is above the maximum of {}", range.end()));
        }
    }
    Ok(())
}

impl Shape {
    /// The value in the node's own type, since servers convert nothing.
    pub fn convert(&self, value: &Json) -> Result<Variant, String> {
        let kind = self.kind()?;
        let rank = match (self.rank.scalar(), &self.current.value.content) {
            (_, Content::Matrix(_)) | (Some(Scalar::Signed(2..)), _) => {
                return Err("an array with several dimensions cannot be written".into());
            }
            (_, Content::Array(_)) | (Some(Scalar::Signed(0..)), _) => Rank::Array,
            _ => Rank::Scalar,
        };
        match (value.as_array(), rank) {
            (None, Rank::Scalar) => scalar(value, kind),
            (Some(elements), Rank::Array) => {
                let elements =
                    elements.iter().map(|element| scalar(element, kind)).collect::<Result<Vec<_>, _>>()?;
                Array::new(kind, elements).map(Variant::from).map_err(|error| error.to_string())
            }
            (None, Rank::Array) => Err("the node takes an array".into()),
            (Some(_), Rank::Scalar) => Err("the node takes no array".into()),
        }
    }

    /// The declared type if it is a built-in one. Otherwise, as for an enumeration, the current value shows it.
    fn kind(&self) -> Result<Type, String> {
        let is_declared = |number: &u32| matches!(self.data_type.scalar(), Some(Scalar::Text(id)) if *id == NodeId::new(0, *number).to_string());
        let declared = (DataTypeId::Boolean as u32..=DataTypeId::LocalizedText as u32).find(is_declared);
        let kind = declared.and_then(|number| Type::try_from(number).ok()).or(self.current.value.kind);
        kind.ok_or_else(|| format!("the node's type is unknown: {}", self.why_unknown()))
    }

    fn why_unknown(&self) -> String {
        match [&self.data_type, &self.current].into_iter().find(|sample| !sample.status.is_good()) {
            Some(sample) => crate::ua::status_name(sample.status),
            None => "it has no value".into(),
        }
    }
}

enum Rank {
    Scalar,
    Array,
}

fn scalar(value: &Json, kind: Type) -> Result<Variant, String> {
    let variant = match kind {
        Type::Boolean => match integer::<u8>(value) {
            Some(number @ (0 | 1)) => Some(Variant::Boolean(number == 1)),
            _ => value.as_bool().map(Variant::Boolean),
        },
        Type::SByte => integer(value).map(Variant::SByte),
        Type::Byte => integer(value).map(Variant::Byte),
        Type::Int16 => integer(value).map(Variant::Int16),
        Type::UInt16 => integer(value).map(Variant::UInt16),
        Type::Int32 => integer(value).map(Variant::Int32),
        Type::UInt32 => integer(value).map(Variant::UInt32),
        Type::Int64 => integer(value).map(Variant::Int64),
        Type::UInt64 => integer(value).map(Variant::UInt64),
        Type::Float => {
            value.as_f64().map(|number| number as f32).filter(|number| number.is_finite()).map(Variant::Float)
        }
        Type::Double => value.as_f64().map(Variant::Double),
        Type::String => value.as_str().map(Variant::from),
        Type::LocalizedText => value.as_str().map(|text| LocalizedText::from(text).into()),
        Type::DateTime => value.as_str().and_then(time).map(Variant::from),
        Type::Guid => value.as_str().and_then(|text| text.parse::<Guid>().ok()).map(Variant::from),
        Type::ByteString => value.as_str().and_then(ByteString::from_base64).map(Variant::from),
        _ => return Err(format!("a value of the type {} cannot be written", type_name(Some(kind)))),
    };
    variant.ok_or_else(|| format!("the value does not fit the node's type {}", type_name(Some(kind))))
}

/// A whole number that the type can hold. Nothing is rounded.
fn integer<T: TryFrom<i128>>(value: &Json) -> Option<T> {
    /// Beyond this, a float does not hold every whole number, so it may differ from what was sent.
    const EXACT: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    let float = || value.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < EXACT);
    let number = value.as_number()?.as_i128().or_else(|| float().map(|number| number as i128))?;
    number.try_into().ok()
}

fn time(text: &str) -> Option<DateTime> {
    let time = chrono::DateTime::parse_from_rfc3339(text).ok()?.to_utc();
    (DateTime::epoch().as_chrono()..=DateTime::endtimes().as_chrono()).contains(&time).then(|| time.into())
}

#[cfg(test)]
mod tests {
    use opcua_types::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::ua::Value;

    fn sample(kind: Option<Type>, content: Content) -> Sample {
        Sample { value: Value { kind, content }, ..Sample::default() }
    }

    fn shape(data_type: &str, rank: i64, current: Sample) -> Shape {
        let data_type = sample(None, Content::Scalar(Scalar::Text(data_type.into())));
        Shape { data_type, rank: sample(None, Content::Scalar(Scalar::Signed(rank))), current }
    }

    #[test]
    fn a_value_gets_the_nodes_type_or_is_refused() {
        for (kind, value, expected) in [
            (Type::Boolean, json!(1), Some(Variant::Boolean(true))),
            (Type::Boolean, json!(2), None),
            (Type::Int16, json!(-3.0), Some(Variant::Int16(-3))),
            (Type::Int16, json!(3.5), None),
            (Type::Int16, json!(32_768), None),
            (Type::Int16, json!("3"), None),
            (Type::Int16, json!([3]), None),
            (Type::UInt64, json!(u64::MAX), Some(Variant::UInt64(u64::MAX))),
            (Type::UInt64, json!(1e19), None),
            (Type::Float, json!(2), Some(Variant::Float(2.0))),
            (Type::Float, json!(1e39), None),
            (Type::String, json!(null), None),
            (Type::DateTime, json!("2026-01-01T01:00:00+01:00"), Some(DateTime::ymd(2026, 1, 1).into())),
            (Type::DateTime, json!("1500-01-01T00:00:00Z"), None),
        ] {
            let shape = shape(&format!("i={}", kind as u32), -1, Sample::bad(StatusCode::BadNotReadable));
            assert_eq!(shape.convert(&value).ok(), expected, "{kind:?} {value}");
        }
    }

    #[test]
    fn the_current_value_shows_a_derived_type() {
        let current = sample(Some(Type::Int32), Content::Array(Vec::new()));
        assert_eq!(shape("ns=3;i=11", -2, current.clone()).convert(&json!([1, 2])), Ok(vec![1i32, 2].into()));
        assert_eq!(
            shape("ns=3;i=11", -2, current).convert(&json!(1)).unwrap_err(),
            "the node takes an array"
        );
        assert!(
            shape("i=24", -1, Sample::default()).convert(&json!(1)).unwrap_err().contains("type is unknown")
        );
    }

    #[test]
    fn a_range_holds_for_each_element_and_admits_only_numbers() {
        let passes = |value: Json| check_range(&value, &(0.0..=5.0)).is_ok();
        assert_eq!(
            [json!(5), json!([0, 5]), json!([0, 6]), json!("1"), json!(true)].map(passes),
            [true, true, false, false, false]
        );
        assert!(check_range(&json!("text"), &(f64::NEG_INFINITY..=f64::INFINITY)).is_ok());
    }
}
