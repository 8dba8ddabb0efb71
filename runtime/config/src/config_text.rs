//! Reads the values of a configuration file as they are written. YAML would make the number 7 of the node name `007`.

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value};

/// Reads a mapping again whose values YAML has typed like this.
struct AsWritten(Map<String, Value>);

fn is_scalar(value: &Value) -> bool {
    matches!(value, Value::Bool(_) | Value::Number(_) | Value::String(_))
}

impl<'de> Visitor<'de> for AsWritten {
    type Value = Map<String, Value>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a mapping of option names to values")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while let Some(key) = entries.next_key::<String>()? {
            match self.0.get_mut(&key) {
                Some(value) if is_scalar(value) => *value = entries.next_value::<String>()?.into(),
                Some(value) if value.as_array().is_some_and(|items| items.iter().all(is_scalar)) => {
                    *value = entries.next_value::<Vec<String>>()?.into();
                }
                _ => {
                    entries.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(self.0)
    }
}

/// The content of a file, in which each option's value is a string or a list of them, if it can be.
pub(crate) fn parse(text: &str) -> Result<Value, String> {
    let text = sampan_manifests::without_empty_documents(text);
    let not_yaml = |error: serde_saphyr::Error| {
        format!("not YAML: {}", error.to_string().lines().next().unwrap_or_default())
    };
    match serde_saphyr::from_str(&text).map_err(not_yaml)? {
        Value::Object(typed) => {
            let written = serde_saphyr::with_deserializer_from_str(&text, |yaml| {
                yaml.deserialize_map(AsWritten(typed))
            });
            written.map(Value::Object).map_err(not_yaml)
        }
        other => Ok(other),
    }
}

/// The truth value that a text has in YAML, as `yes` does.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    serde_saphyr::from_str(text).ok()
}

/// The value for an option. Only if the option refuses the text, it gets what that means in YAML, as for `no` or `1_000`.
pub(crate) fn value_for(option: &clap::Arg, text: String) -> String {
    let accepts = |value: &String| {
        let alone = clap::Arg::new("value").long("value").value_parser(option.get_value_parser().clone());
        clap::Command::new("")
            .arg(alone)
            .try_get_matches_from([String::new(), format!("--value={value}")])
            .is_ok()
    };
    if accepts(&text) {
        return text;
    }
    let integer = || serde_saphyr::from_str::<i64>(&text).ok().map(|number| number.to_string());
    let meaning = boolean(&text).map(|truth| truth.to_string()).or_else(integer);
    meaning.filter(accepts).unwrap_or(text)
}
