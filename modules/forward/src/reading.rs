//! A reading, which Telegraf calls a metric, and its stored form. Pure.

use std::borrow::Cow;

use sampan_telegraf::config::Filter;
use sampan_telegraf::{Series, Tags};

use crate::binary::{Reader, Writer};

#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    pub series: Series,
    pub fields: Vec<(String, Value)>,
    /// Nanoseconds since 1970.
    pub time: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// It is always finite.
    Float(f64),
    Integer(i64),
    Unsigned(u64),
    Boolean(bool),
    String(String),
}

impl Value {
    pub fn number(&self) -> Option<f64> {
        match *self {
            Self::Float(number) => Some(number),
            Self::Integer(number) => Some(number as f64),
            Self::Unsigned(number) => Some(number as f64),
            Self::Boolean(_) | Self::String(_) => None,
        }
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Self::Float(number) => {
                writer.number(0);
                writer.float(*number);
            }
            Self::Integer(number) => {
                writer.number(1);
                writer.signed(*number);
            }
            Self::Unsigned(number) => {
                writer.number(2);
                writer.number(*number);
            }
            Self::Boolean(value) => {
                writer.number(3);
                writer.number((*value).into());
            }
            Self::String(text) => {
                writer.number(4);
                writer.string(text);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.number()? {
            0 => Self::Float(reader.float()?),
            1 => Self::Integer(reader.signed()?),
            2 => Self::Unsigned(reader.number()?),
            3 => Self::Boolean(reader.number()? != 0),
            4 => Self::String(reader.string()?),
            _ => return None,
        })
    }
}

impl Reading {
    /// What a plugin's filter leaves of the reading, if that has a field.
    pub fn into_filtered(mut self, filter: &Filter<'_>) -> Option<Self> {
        if !filter.selects(&self.series) {
            return None;
        }
        self.series = filter.modify(&self.series);
        self.fields.retain(|(name, _)| filter.allows_field(name));
        (!self.fields.is_empty()).then_some(self)
    }

    /// The same for a reading that others need too. A wide one takes much memory, so it is copied only for a change.
    pub fn filtered(&self, filter: &Filter<'_>) -> Option<Cow<'_, Self>> {
        if !filter.selects(&self.series) || self.fields.is_empty() {
            return None;
        }
        let keeps_fields = self.fields.iter().all(|(name, _)| filter.allows_field(name));
        if keeps_fields && filter.modify(&self.series) == self.series {
            return Some(Cow::Borrowed(self));
        }
        self.clone().into_filtered(filter).map(Cow::Owned)
    }

    /// Adds a field, or replaces the value of the one with this name.
    pub fn set_field(&mut self, name: String, value: Value) {
        match self.fields.iter_mut().find(|(own, _)| *own == name) {
            Some((_, own)) => *own = value,
            None => self.fields.push((name, value)),
        }
    }

    pub fn remove_field(&mut self, name: &str) -> Option<Value> {
        let index = self.fields.iter().position(|(own, _)| own == name)?;
        Some(self.fields.remove(index).1)
    }

    pub fn encode(&self) -> Box<[u8]> {
        let mut writer = Writer(encode_series(&self.series));
        writer.signed(self.time);
        writer.count(self.fields.len());
        for (name, value) in &self.fields {
            writer.string(name);
            value.write(&mut writer);
        }
        writer.0.into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let series = read_series(&mut reader)?;
        let time = reader.signed()?;
        let fields = reader.list(|reader| Some((reader.string()?, Value::read(reader)?)))?;
        Some(Self { series, fields, time })
    }
}

pub fn encode_series(series: &Series) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.string(&series.measurement);
    writer.count(series.tags.len());
    for (key, value) in &series.tags {
        writer.string(key);
        writer.string(value);
    }
    writer.0
}

pub fn read_series(reader: &mut Reader<'_>) -> Option<Series> {
    let measurement = reader.string()?;
    let mut tags = Tags::new();
    for _ in 0..reader.number()? {
        tags.insert(reader.string()?, reader.string()?);
    }
    Some(Series { measurement, tags })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::line::reading;

    #[test]
    fn a_stored_reading_keeps_its_types_and_a_cut_one_is_refused() {
        let original = reading(r#"m,a=b f=1,i=-9223372036854775808i,u=18446744073709551615u,b=t,s="ä" -5"#);
        let bytes = original.encode();
        assert_eq!(Reading::decode(&bytes), Some(original));
        for length in 0..bytes.len() {
            assert_eq!(Reading::decode(&bytes[..length]), None);
        }
    }
}
