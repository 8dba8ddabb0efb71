//! The data format `value`: a message is the value of one field.

use base64ct::{Base64, Encoding as _};
use sampan_telegraf::{Series, Tags};

use super::Parsed;
use super::parser::{self, Limit, MEASUREMENT};
use crate::convert::Type;
use crate::reading::{Reading, Value};

pub struct Config {
    pub field: String,
    pub data_type: DataType,
}

#[derive(Clone, Copy)]
pub enum DataType {
    Exactly(Type),
    /// What is not of the type is a string.
    Preferably(Type),
    Base64,
}

impl Config {
    /// A blank message has no reading, unless strings are expected.
    pub fn parse(&self, payload: &[u8], mut limit: Limit, now: i64) -> Result<Option<Parsed>, String> {
        let Some(value) = self.value(payload)? else { return Ok(None) };
        if let Value::String(text) = &value {
            limit.spend(limit.reading_bytes + text.len())?;
        }
        let series = Series { measurement: MEASUREMENT.into(), tags: Tags::new() };
        let reading = Reading { series, fields: vec![(self.field.clone(), value)], time: now };
        Ok(Some(Parsed { reading, has_timestamp: false }))
    }

    fn value(&self, payload: &[u8]) -> Result<Option<Value>, String> {
        let last_word = || parser::text(payload).map(|text| text.split_whitespace().next_back());
        Ok(match self.data_type {
            DataType::Base64 => Some(Value::String(Base64::encode_string(payload))),
            DataType::Exactly(Type::String) => Some(Value::String(parser::text(payload)?.into())),
            DataType::Exactly(wanted) => {
                let error = || format!("it is not {}, which data_type asks for", wanted.noun());
                last_word()?.map(|word| wanted.parse(word).ok_or_else(error)).transpose()?
            }
            DataType::Preferably(wanted) => {
                last_word()?.map(|word| wanted.parse(word).unwrap_or_else(|| Value::String(word.into())))
            }
        })
    }
}
