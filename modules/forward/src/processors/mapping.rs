//! `processors.enum`: replaces values by those of a table.

use std::collections::BTreeMap;

use super::Patterns;
use crate::convert;
use crate::reading::{Reading, Value};

pub struct Mapping {
    pub fields: Patterns,
    pub tags: Patterns,
    /// The name of the result, if that does not replace the value.
    pub destination: Option<String>,
    pub values: BTreeMap<String, Value>,
    pub default: Option<Value>,
}

impl Mapping {
    /// The name and the value of the result, if there is one.
    fn look_up<'a>(&'a self, name: &'a str, text: &str) -> Option<(String, &'a Value)> {
        let value = self.values.get(text).or(self.default.as_ref())?;
        Some((self.destination.as_deref().unwrap_or(name).into(), value))
    }
}

/// No mapping sees the results of another.
pub fn apply(mappings: &[Mapping], reading: &mut Reading) {
    let mut fields = BTreeMap::new();
    let mut tags = BTreeMap::new();
    for mapping in mappings {
        for (name, value) in reading.fields.iter().filter(|(name, _)| mapping.fields.contains(name)) {
            let result = mapping.look_up(name, &convert::string(value));
            fields.extend(result.map(|(name, value)| (name, value.clone())));
        }
        for (key, text) in reading.series.tags.iter().filter(|(key, _)| mapping.tags.contains(key)) {
            let result = mapping.look_up(key, text);
            tags.extend(result.map(|(key, value)| (key, convert::string(value))));
        }
    }
    reading.fields.retain(|(name, _)| !fields.contains_key(name));
    reading.fields.extend(fields);
    reading.series.tags.extend(tags);
}
