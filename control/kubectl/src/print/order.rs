//! `--sort-by`: orders objects by a field, as kubectl does.

use std::cmp::Ordering;

use sampan_api::custom::JsonPath;
use sampan_api::quantity::Quantity;
use serde_json::Value;

use super::{FormatError, jsonpath};

/// The field to sort by.
#[derive(Debug)]
pub(crate) struct SortField(JsonPath);

/// Missing values come first, then numbers and quantities, then all else.
#[derive(Debug, PartialEq, PartialOrd)]
enum Key {
    Missing,
    Amount(f64),
    /// Runs of other characters, each with the number that follows it, so that `shop-9` precedes `shop-10`.
    Words(Vec<(String, u128)>),
}

impl SortField {
    /// Parses `.a.b`, `a.b`, `{.a.b}` or `{a.b}`.
    pub(crate) fn parse(source: &str) -> Result<Self, FormatError> {
        let bare = source.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(source);
        jsonpath::path(&format!(".{}", bare.strip_prefix('.').unwrap_or(bare)))
            .map(Self)
            .map_err(|error| FormatError::InvalidTemplate { template: source.to_owned(), error })
    }

    /// Sorts items whose objects are at a JSON pointer. Returns whether the field exists, or there are no items.
    pub(crate) fn sort(&self, items: &mut Vec<Value>, object: &str) -> bool {
        let keyed = |item: Value| (key(item.pointer(object).and_then(|object| self.0.first(object))), item);
        let mut keyed: Vec<(Key, Value)> = items.drain(..).map(keyed).collect();
        keyed.sort_by(|(a, _), (b, _)| a.partial_cmp(b).unwrap_or(Ordering::Equal));
        let exists = keyed.last().is_none_or(|(key, _)| *key != Key::Missing);
        items.extend(keyed.into_iter().map(|(_, item)| item));
        exists
    }
}

fn key(value: Option<&Value>) -> Key {
    match value {
        None | Some(Value::Null) => Key::Missing,
        Some(Value::Number(number)) => number.as_f64().map_or(Key::Missing, Key::Amount),
        // Quantities begin with a digit, but the parser also takes a suffix alone, such as `m`.
        Some(Value::String(text)) => match Quantity::parse(text) {
            Ok(amount) if text.starts_with(|c: char| c.is_ascii_digit()) => {
                Key::Amount(amount.milli_value() as f64 / 1000.0)
            }
            _ => words(text),
        },
        Some(other) => words(&other.to_string()),
    }
}

fn words(text: &str) -> Key {
    let (mut words, mut in_number) = (Vec::<(String, u128)>::new(), true);
    for character in text.chars() {
        match (character.to_digit(10).map(u128::from), words.last_mut()) {
            (Some(digit), Some((_, number))) => *number = number.saturating_mul(10).saturating_add(digit),
            (Some(digit), None) => words.push((String::new(), digit)),
            (None, Some((word, _))) if !in_number => word.push(character),
            (None, _) => words.push((character.to_string(), 0)),
        }
        in_number = character.is_ascii_digit();
    }
    Key::Words(words)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_ordered_by_their_meaning() {
        for ordered in [
            json!([null, 9, 10.5, 200]),
            json!(["900Mi", "2Gi", "10Gi"]),
            json!(["a", "m", "shop-9", "shop-10", "shop-10a"]),
            json!(["0.4.0", "0.4.2", "0.10.0"]),
            json!(["2025-12-31T23:00:00Z", "2026-01-01T00:00:00Z", "2026-01-01T00:00:09Z"]),
        ] {
            let expected: Vec<Value> =
                ordered.as_array().unwrap().iter().map(|x| json!({"a": {"b": x}})).collect();
            for source in [".a.b", "a.b", "{.a.b}"] {
                let mut items: Vec<Value> = expected.iter().rev().cloned().collect();
                assert!(SortField::parse(source).unwrap().sort(&mut items, ""));
                assert_eq!(items, expected);
            }
        }
        assert!(!SortField::parse(".typo").unwrap().sort(&mut vec![json!({"a": 1})], ""));
        assert!(SortField::parse(".a[1:2]").is_err());
    }
}
