//! Templates of `-o jsonpath`: text, `{.path}`, `{"string"}` and `{range .path}...{end}`. The paths are those of
//! printer columns, which have neither slices nor recursive descent.

use sampan_api::custom::JsonPath;
use serde_json::Value;

/// Maximum number of ranges inside each other.
const MAX_DEPTH: usize = 32;

/// Why a template cannot be parsed or rendered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TemplateError {
    #[error("more than {MAX_DEPTH} ranges are nested")]
    TooDeep,
    #[error("unclosed action")]
    UnclosedAction,
    #[error("not in range, nothing to end")]
    UnmatchedEnd,
    #[error("slices and unions are not supported")]
    Unsupported,
    #[error("invalid string {0}")]
    InvalidString(String),
    #[error(transparent)]
    Path(Box<dyn std::error::Error + Send + Sync>),
}

impl TemplateError {
    fn path(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Path(error.into())
    }
}

/// A parsed template.
#[derive(Debug)]
pub(crate) struct Template(Vec<Part>);

#[derive(Debug)]
enum Part {
    Text(String),
    Values(JsonPath),
    Range(JsonPath, Template),
}

impl Template {
    pub(crate) fn parse(mut source: &str) -> Result<Self, TemplateError> {
        Self::parse_until_end(&mut source, 0)
    }

    /// Parses up to the `{end}` of the current range, or the end of the source.
    fn parse_until_end(source: &mut &str, depth: usize) -> Result<Self, TemplateError> {
        if depth > MAX_DEPTH {
            return Err(TemplateError::TooDeep);
        }
        let mut parts = Vec::new();
        loop {
            let remaining = std::mem::take(source);
            let Some((before, after)) = remaining.split_once('{') else {
                parts.push(Part::Text(remaining.to_owned()));
                return Ok(Self(parts));
            };
            parts.push(Part::Text(before.to_owned()));
            let (length, _) =
                unquoted(after).into_iter().find(|(_, c)| *c == '}').ok_or(TemplateError::UnclosedAction)?;
            let action = after.get(..length).unwrap_or_default().trim();
            *source = after.get(length + 1..).unwrap_or_default();
            if action == "end" {
                return if depth > 0 { Ok(Self(parts)) } else { Err(TemplateError::UnmatchedEnd) };
            }
            parts.push(match action.strip_prefix("range ") {
                Some(range) => Part::Range(path(range.trim())?, Self::parse_until_end(source, depth + 1)?),
                None if action.starts_with(['"', '\'']) => Part::Text(literal(action)?),
                None => Part::Values(path(action)?),
            });
        }
    }

    pub(crate) fn render(&self, object: &Value) -> Result<String, TemplateError> {
        let mut rendered = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => rendered.push_str(text),
                Part::Values(path) => {
                    let values: Vec<String> =
                        path.select(object).map_err(TemplateError::path)?.into_iter().map(plain).collect();
                    rendered.push_str(&values.join(" "));
                }
                Part::Range(path, body) => {
                    for value in path.select(object).map_err(TemplateError::path)? {
                        rendered.push_str(&body.render(value)?);
                    }
                }
            }
        }
        Ok(rendered)
    }
}

/// The characters outside quotes, with their offsets.
fn unquoted(source: &str) -> Vec<(usize, char)> {
    let (mut found, mut quote, mut chars) = (Vec::new(), None, source.char_indices());
    while let Some((at, c)) = chars.next() {
        match (c, quote) {
            ('\\', _) => {
                chars.next();
            }
            (_, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            ('"' | '\'', None) => quote = Some(c),
            (_, None) => found.push((at, c)),
        }
    }
    found
}

pub(super) fn path(source: &str) -> Result<JsonPath, TemplateError> {
    let mut is_in_brackets = false;
    for (_, c) in unquoted(source) {
        match c {
            '[' | ']' => is_in_brackets = c == '[',
            ':' | ',' if is_in_brackets => return Err(TemplateError::Unsupported),
            _ => {}
        }
    }
    JsonPath::parse(source.strip_prefix('@').unwrap_or(source)).map_err(TemplateError::path)
}

fn literal(source: &str) -> Result<String, TemplateError> {
    let single = source.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    let json =
        single.map_or_else(|| source.to_owned(), |inner| format!("\"{}\"", inner.replace('"', "\\\"")));
    serde_json::from_str(&json).map_err(|_| TemplateError::InvalidString(source.to_owned()))
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| sampan_manifests::escape_like_go(&value.to_string()), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(template: &str) -> Result<String, TemplateError> {
        let list = json!({"items": [{"name": "a", "n": 1, "x.y": "}"}, {"name": "b", "n": 2}]});
        Template::parse(template)?.render(&list)
    }

    #[test]
    fn templates_print_values_text_and_ranges() {
        for (template, expected) in [
            ("{.items[*].name}", "a b"),
            ("n={.items[1].n}{.missing}.", "n=2."),
            ("{.items[-1]}", r#"{"n":2,"name":"b"}"#),
            (r#"{.items[?(@.x\.y=="}")].name}"#, "a"),
            (r#"{range .items[*]}{.name}{"\t"}{@.n}{'\n'}{end}!"#, "a\t1\nb\t2\n!"),
        ] {
            assert_eq!(rendered(template).unwrap(), expected, "{template}");
        }
    }

    #[test]
    fn what_would_print_wrong_values_is_an_error() {
        for template in ["{.items[2]}", "{.items[0:2]}", "{..name}", "{.items", "{end}"] {
            assert!(rendered(template).is_err(), "{template}");
        }
    }
}
