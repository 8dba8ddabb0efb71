//! The output formats of `get` and `describe`. Nothing here does I/O.

pub(crate) mod description;
mod jsonpath;
pub(crate) mod order;
mod outline;
pub(crate) mod table;
mod yaml;

pub(crate) use sampan_util::json::text;
use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

/// A value of `--output`.
#[derive(Debug)]
pub(crate) enum Format {
    Table,
    Wide,
    Object(ObjectFormat),
}

/// A format for objects, as opposed to the server's tables.
#[derive(Debug)]
pub(crate) enum ObjectFormat {
    Yaml,
    Json,
    Name,
    JsonPath(jsonpath::Template),
}

/// Why there is no output in a format. Like all errors of these commands, it includes its cause in kubectl's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error(
        "unable to match a printer suitable for the output format {0:?}, allowed formats are: json,jsonpath,name,wide,yaml"
    )]
    Unknown(String),
    #[error("template format specified but no template given")]
    NoTemplate,
    #[error("error parsing jsonpath {template}, {error}")]
    InvalidTemplate { template: String, error: jsonpath::TemplateError },
    #[error("error executing jsonpath: {0}")]
    Render(jsonpath::TemplateError),
    #[error(transparent)]
    Json(serde_json::Error),
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self, FormatError> {
        Ok(match name.split_once('=').unwrap_or((name, "")) {
            ("", "") => Self::Table,
            ("wide", "") => Self::Wide,
            ("yaml", "") => Self::Object(ObjectFormat::Yaml),
            ("json", "") => Self::Object(ObjectFormat::Json),
            ("name", "") => Self::Object(ObjectFormat::Name),
            ("jsonpath", "") => return Err(FormatError::NoTemplate),
            ("jsonpath", template) => Self::Object(ObjectFormat::JsonPath(
                jsonpath::Template::parse(template)
                    .map_err(|error| FormatError::InvalidTemplate { template: template.to_owned(), error })?,
            )),
            (other, _) => return Err(FormatError::Unknown(other.to_owned())),
        })
    }
}

impl ObjectFormat {
    /// Formats an object or a `List`.
    pub(crate) fn render(&self, object: Value) -> Result<String, FormatError> {
        match self {
            Self::Yaml => Ok(yaml::render(&without_managed_fields(object))),
            Self::Json => {
                let mut bytes = Vec::new();
                let mut serializer =
                    Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"    "));
                without_managed_fields(object).serialize(&mut serializer).map_err(FormatError::Json)?;
                Ok(sampan_manifests::escape_like_go(&String::from_utf8_lossy(&bytes)) + "\n")
            }
            Self::Name if is_list(&object) => Ok(items(&object, "/items").iter().map(name_line).collect()),
            Self::Name => Ok(name_line(&object)),
            Self::JsonPath(template) => template.render(&object).map_err(FormatError::Render),
        }
    }
}

fn is_list(object: &Value) -> bool {
    text(object, "/kind") == "List"
}

fn name_line(object: &Value) -> String {
    let (kind, name) = (text(object, "/kind").to_lowercase(), text(object, "/metadata/name"));
    match text(object, "/apiVersion").split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{name}\n"),
        None => format!("{kind}/{name}\n"),
    }
}

fn without_managed_fields(mut object: Value) -> Value {
    fn strip(object: &mut Value) {
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            metadata.remove("managedFields");
        }
    }
    strip(&mut object);
    if is_list(&object)
        && let Some(Value::Array(items)) = object.get_mut("items")
    {
        items.iter_mut().for_each(strip);
    }
    object
}

/// A string on one line, with escape sequences in the place of characters that would control the terminal or reorder
/// the text.
pub(crate) fn printable(string: &str) -> String {
    let mut line = String::new();
    for c in string.chars() {
        if (c.is_control() && c != '\t') || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

/// The array at a JSON pointer; empty if there is none.
pub(crate) fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_are_printed_without_managed_fields() {
        let job =
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j", "managedFields": []}});
        let list = json!({"kind": "List", "items": [job]});
        let small = json!({"a": "<", "metadata": {"managedFields": []}});
        for (name, object, expected) in [
            ("name", &list, "job.batch/j\n"),
            (
                "yaml",
                &list,
                "items:\n- apiVersion: batch/v1\n  kind: Job\n  metadata:\n    name: j\nkind: List\n",
            ),
            ("json", &small, "{\n    \"a\": \"\\u003c\",\n    \"metadata\": {}\n}\n"),
        ] {
            let Ok(Format::Object(format)) = Format::parse(name) else { panic!("{name}") };
            assert_eq!(format.render(object.clone()).unwrap(), expected);
        }
        assert!(Format::parse("custom-columns=A:.a").unwrap_err().to_string().contains("\"custom-columns\""));
    }
}
