//! YAML as Kubernetes reads it, for request bodies and manifests: scalars by the rules of YAML 1.1 (`0644` is octal,
//! `yes` is true), anchors and merge keys. Keys stay as they are written.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Number, Value};
use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, StrInput, Tag};

use super::extent::{Extent, MAX_COPIED, MAX_COPIED_NODES, MAX_DEPTH};

/// What is wrong in a text, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct YamlError {
    /// The line, from 1.
    pub line: usize,
    /// What is wrong there.
    pub what: String,
}

/// A document, read.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// Its value; `null` for an empty document.
    pub value: Value,
    /// The first key that a mapping has twice. The last value of such a key counts.
    pub duplicate: Option<YamlError>,
}

/// Reads the first document of a text.
///
/// Errors: it is not YAML, has no JSON form, is nested too deeply, or its aliases add more than 3 MiB of text
/// or about 8 MiB of memory.
pub fn decode(text: &str) -> Result<Decoded, YamlError> {
    let mut options = Options::default();
    options.emit_comments = false;
    let mut reader = Reader {
        parser: Parser::new_from_str_with_options(text, options),
        line: 1,
        anchors: HashMap::new(),
        spare: MAX_COPIED + text.len(),
        // An anchor is a copy, too, and a byte of text can take about so much as a tree.
        spare_nodes: MAX_COPIED_NODES.saturating_add(text.len().saturating_mul(128)),
        duplicate: None,
    };
    let value = match reader.next()? {
        Event::StreamEnd => Value::Null,
        first => reader.node(first, 0)?,
    };
    // Text that follows the value is reported with the end of the document.
    reader.next()?;
    Ok(Decoded { value, duplicate: reader.duplicate })
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    anchors: HashMap<usize, Value>,
    /// How many more bytes anchors and aliases may copy.
    spare: usize,
    /// How much more memory the trees of copies may take.
    spare_nodes: usize,
    duplicate: Option<YamlError>,
}

impl<'a> Reader<'a> {
    fn error(&self, what: impl Into<String>) -> YamlError {
        YamlError { line: self.line, what: what.into() }
    }

    fn next(&mut self) -> Result<Event<'a>, YamlError> {
        for found in self.parser.by_ref() {
            let (event, span) =
                found.map_err(|error| YamlError { line: error.marker().line(), what: error.info() })?;
            self.line = span.start.line();
            if !matches!(event, Event::StreamStart | Event::DocumentStart(..)) {
                return Ok(event);
            }
        }
        Ok(Event::StreamEnd)
    }

    /// The value that begins with `event`, inside `depth` lists and mappings.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Value, YamlError> {
        let value = match &event {
            Event::Scalar(text, style, _, tag) => {
                scalar(text, *style, tag.as_deref()).map_err(|why| self.error(why))?
            }
            Event::Alias(anchor) => {
                let value = self
                    .anchors
                    .get(anchor)
                    .cloned()
                    .ok_or_else(|| self.error("an anchor contains itself"))?;
                self.count_copy(&value, depth)?;
                return Ok(value);
            }
            _ if depth >= MAX_DEPTH => return Err(self.too_deep()),
            Event::SequenceStart(..) => self.sequence(depth + 1)?,
            Event::MappingStart(..) => self.mapping(depth + 1)?,
            _ => return Err(self.error("a value is missing")),
        };
        if let Some(anchor) = event.anchor_id() {
            self.count_copy(&value, depth)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn too_deep(&self) -> YamlError {
        self.error(format!("exceeded max depth of {MAX_DEPTH}"))
    }

    fn count_copy(&mut self, value: &Value, depth: usize) -> Result<(), YamlError> {
        let extent = Extent::of(value);
        let spare = self.spare.checked_sub(extent.bytes).zip(self.spare_nodes.checked_sub(extent.nodes));
        (self.spare, self.spare_nodes) =
            spare.ok_or_else(|| self.error("document contains excessive aliasing"))?;
        if depth + extent.depth > MAX_DEPTH { Err(self.too_deep()) } else { Ok(()) }
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(items.into()),
                event => items.push(self.node(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, YamlError> {
        let (mut members, mut merged) = (Map::new(), Vec::new());
        loop {
            let event = self.next()?;
            if matches!(event, Event::MappingEnd) {
                break;
            }
            let merges = event.scalar() == Some(("<<", ScalarStyle::Plain));
            let key = self.key(event, depth)?;
            if self.duplicate.is_none() && members.contains_key(&key) {
                self.duplicate = Some(self.error(format!("key {key:?} already set in map")));
            }
            let event = self.next()?;
            match self.node(event, depth)? {
                Value::Array(sources) if merges => merged.extend(sources),
                source if merges => merged.push(source),
                value => drop(members.insert(key, value)),
            }
        }
        for source in merged.into_iter().filter(|source| !source.is_null()) {
            let Value::Object(source) = source else {
                return Err(self.error("map merge requires map or sequence of maps as the value"));
            };
            for (key, value) in source {
                members.entry(key).or_insert(value);
            }
        }
        Ok(members.into())
    }

    fn key(&mut self, event: Event<'a>, depth: usize) -> Result<String, YamlError> {
        if let (Some((text, _)), None) = (event.scalar(), event.anchor_id()) {
            return Ok(text.to_owned());
        }
        match self.node(event, depth)? {
            Value::String(text) => Ok(text),
            Value::Array(_) | Value::Object(_) => {
                Err(self.error("a key is a list or a mapping, as in a {{ template }}"))
            }
            other => Ok(other.to_string()),
        }
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    match tag.map(Tag::suffix) {
        Some("binary") => {
            let digits: String = text.split_whitespace().collect();
            let bytes = STANDARD.decode(digits).map_err(|_| "!!binary value contains invalid base64 data")?;
            Ok(String::from_utf8_lossy(&bytes).into())
        }
        Some("bool" | "int" | "float" | "null") => plain(text),
        None if style == ScalarStyle::Plain => plain(text),
        _ => Ok(text.into()),
    }
}

/// The value of a scalar without quotes.
fn plain(text: &str) -> Result<Value, String> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => true.into(),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => false.into(),
        _ if matches!(
            text.trim_start_matches(['+', '-']),
            ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN"
        ) =>
        {
            return Err(format!("number {text} cannot be represented in JSON"));
        }
        _ => number(text).map_or_else(|| text.into(), Value::Number),
    })
}

fn number(text: &str) -> Option<Number> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '+' | '-' | '.')) {
        return None;
    }
    let text = text.replace('_', "");
    integer(&text).or_else(|| {
        let float: f64 = text.parse().ok()?;
        // Go writes 1.0 as 1, so it is accepted where an integer is wanted.
        float.to_string().parse::<i64>().ok().map(Number::from).or_else(|| Number::from_f64(float))
    })
}

fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    let size = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Number::from_i128(if text.starts_with('-') { -size } else { size })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_those_that_kubernetes_reads() {
        for (text, expected) in [
            ("[yes, Off, y, yEs, ~, 'true']", json!([true, false, true, "yEs", null, "true"])),
            ("[0644, 0o17, 089, 0x1F, 0b11, 1_000, +1, -7]", json!([420, 15, 89, 31, 3, 1000, 1, -7])),
            ("[1.0, 1e3, 1.10, .5]", json!([1, 1000, 1.1, 0.5])),
            (
                "[12e4567, inf, -inf, nan, 0.0.0, ++1]",
                json!(["12e4567", "inf", "-inf", "nan", "0.0.0", "++1"]),
            ),
            ("[2020-01-01, !!str 1, !!binary YQ==, !own 2]", json!(["2020-01-01", "1", "a", "2"])),
            ("a: b\t\r\nc:\t# d\r\n80: |\r\n  e\r\n", json!({"a": "b", "c": null, "80": "e\n"})),
            ("- &x {a: 1, b: 2}\n- {<<: [*x], b: 3}", json!([{"a": 1, "b": 2}, {"a": 1, "b": 3}])),
            ("---\na: 1\n---\nb: 2", json!({"a": 1})),
            ("# nothing", json!(null)),
        ] {
            assert_eq!(decode(text), Ok(Decoded { value: expected, duplicate: None }), "{text}");
        }
    }

    #[test]
    fn an_anchor_may_be_used_often_but_not_multiplied() {
        let often = decode(&format!("[&a x, {}]", "*a, ".repeat(2_000))).unwrap();
        assert_eq!(often.value, json!(vec!["x"; 2_001]));
        let levels = (1..40).map(|level| format!("- &a{level} [*a{0}, *a{0}]\n", level - 1));
        let multiplied = format!("- &a0 {}\n{}", "x".repeat(100), levels.collect::<String>());
        assert_eq!(decode(&multiplied).unwrap_err().what, "document contains excessive aliasing");
    }

    #[test]
    fn errors_name_their_line() {
        let deep = "- ".repeat(MAX_DEPTH + 1);
        for (text, expected) in [
            ("a: 1\nb: .inf", "line 2: number .inf cannot be represented in JSON"),
            ("a: &a [*a]", "line 1: an anchor contains itself"),
            ("a:\n  b: {{ c }}", "line 2: a key is a list or a mapping"),
            ("a: 1\nb: c: d", "line 2: "),
            (&deep, "line 1: exceeded max depth"),
        ] {
            let error = decode(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn aliases_of_small_objects_are_limited_by_their_memory() {
        let text = |levels| {
            let doubled = (0..levels).map(|level| format!("- &a{} [*a{level}, *a{level}]\n", level + 1));
            "- &a0 {b: 1}\n".to_owned() + &doubled.collect::<String>()
        };
        assert!(decode(&text(8)).is_ok());
        assert_eq!(decode(&text(14)).unwrap_err().what, "document contains excessive aliasing");
    }
}
