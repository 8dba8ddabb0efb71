//! The outline of an object: a tree in which some large members of `metadata` and `spec` are left as text. Most of the
//! time of a small change would go into parsing, writing and freeing those.

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Deserializer, Map, Value};

/// The parts of an object whose members may be left as text.
pub(super) const PARTS: [&str; 2] = ["metadata", "spec"];

/// Parses JSON without white space. The members named in `opaque` become strings that hold their JSON.
pub(super) fn parse(mut text: &str, opaque: &[&str]) -> Option<Value> {
    members(&mut text, |part, text| {
        if !PARTS.contains(&part) {
            return take(text);
        }
        members(text, |name, text| {
            if !opaque.contains(&name) {
                return take(text);
            }
            let before = *text;
            take::<IgnoredAny>(text)?;
            before.get(..before.len() - text.len()).map(Value::from)
        })
    })
}

/// Takes an object from the start of `text`; `value` takes the value of each member.
fn members(text: &mut &str, value: impl Fn(&str, &mut &str) -> Option<Value>) -> Option<Value> {
    let mut members = Map::new();
    *text = text.strip_prefix('{')?;
    loop {
        if let Some(rest) = text.strip_prefix('}') {
            *text = rest;
            return Some(members.into());
        }
        let name: String = take(text)?;
        *text = text.strip_prefix(':')?;
        let value = value(&name, text)?;
        members.insert(name, value);
        *text = text.strip_prefix(',').unwrap_or(text);
    }
}

/// Takes one value from the start of `text`.
fn take<T: DeserializeOwned>(text: &mut &str) -> Option<T> {
    let mut values = Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    *text = text.get(values.byte_offset()..)?;
    Some(value)
}
