//! `processors.converter`: changes the types of values, and moves them between tags, fields, measurement and timestamp.

use base64ct::{Base64, Encoding as _};

use super::{Failure, Patterns};
use crate::convert::{self, Type};
use crate::reading::{Reading, Value};
use crate::timestamp;

pub struct Conversion {
    pub names: Patterns,
    pub target: Target,
}

pub enum Target {
    Measurement,
    Tag,
    Field(Type),
    /// A field from the four bytes of a float in Base64.
    Float32,
    Timestamp(timestamp::Format),
}

/// A tag that cannot be converted is removed, unless it was to be the timestamp.
pub fn convert_tags(conversions: &[Conversion], reading: &mut Reading) -> Failure {
    let mut failure = None;
    for (key, text) in std::mem::take(&mut reading.series.tags) {
        if let Some(target) = target(conversions, &key) {
            if target.store(&key, &Value::String(text.clone()), reading).is_some() {
                continue;
            }
            failure = Some(key.clone());
            if !matches!(target, Target::Timestamp(_)) {
                continue;
            }
        }
        reading.series.tags.insert(key, text);
    }
    failure
}

/// A field that cannot be converted is removed, unless it was to be the timestamp.
pub fn convert_fields(conversions: &[Conversion], reading: &mut Reading) -> Failure {
    let mut failure = None;
    for (name, value) in std::mem::take(&mut reading.fields) {
        if let Some(target) = target(conversions, &name) {
            if target.store(&name, &value, reading).is_some() {
                continue;
            }
            failure = Some(name.clone());
            if !matches!(target, Target::Timestamp(_)) {
                continue;
            }
        }
        reading.fields.push((name, value));
    }
    failure
}

fn target<'a>(conversions: &'a [Conversion], name: &str) -> Option<&'a Target> {
    conversions.iter().find(|conversion| conversion.names.contains(name)).map(|conversion| &conversion.target)
}

impl Target {
    /// Puts a value into the reading, if it can be converted.
    fn store(&self, name: &str, value: &Value, reading: &mut Reading) -> Option<()> {
        match self {
            Self::Measurement => reading.series.measurement = convert::string(value),
            Self::Tag => _ = reading.series.tags.insert(name.into(), convert::string(value)),
            Self::Field(wanted) => reading.set_field(name.into(), wanted.coerce(value)?),
            Self::Float32 => {
                let bytes = Base64::decode_vec(&convert::string(value)).ok()?.try_into().ok()?;
                reading.set_field(name.into(), convert::float(f32::from_be_bytes(bytes).into())?);
            }
            Self::Timestamp(format) => reading.time = format.parse(&convert::string(value))?,
        }
        Some(())
    }
}
