//! Parses manifests: YAML and JSON, several documents, lists. Errors name the
//! document and, if the kind is known, the field.

use std::path::{Path, PathBuf};

use sampan_api::codec::{json, yaml};
use sampan_api::{schema, strict};
use sampan_resources::{Budget, Consumer, Lease, Refusal};
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::prune::text;

use crate::ManifestFootprint;

/// An object with its location in the files.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Manifest {
    /// Where the object is defined.
    pub location: Location,
    /// The parsed object.
    pub object: Value,
}

/// An object's location in the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Location {
    /// The file's path.
    pub file: PathBuf,
    /// The number of the document, from 1; `None`: the file has only one.
    pub document: Option<usize>,
    /// `Deployment web`, as far as kind and name are given.
    pub what: String,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.file.display())?;
        if let Some(document) = self.document {
            write!(f, ", document {document}")?;
        }
        if self.what.is_empty() { Ok(()) } else { write!(f, " ({})", self.what) }
    }
}

/// An error in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{location}: {what}")]
pub struct ManifestError {
    /// Where the error is.
    pub location: Location,
    /// The error message.
    pub what: String,
}

/// The content of a file.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) manifests: Vec<Manifest>,
    pub(super) errors: Vec<ManifestError>,
    /// Whether some document looks like a Kubernetes object.
    pub(super) of_kubernetes: bool,
}

/// Leases the memory for [`read`] and for applying its objects.
pub(super) fn lease(budget: &Budget, text: &str) -> Result<Lease, Refusal> {
    let mut footprint = ManifestFootprint::default();
    let mut is_json = text.trim_start().starts_with('{');
    if is_json {
        footprint = ManifestFootprint::of_json(text.as_bytes()).unwrap_or_default();
        is_json = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>().all(|one| one.is_ok());
    }
    let mut scratch = 0;
    if !is_json {
        let _copy = budget.try_acquire(Consumer::Files, 2 * text.len() as u64)?;
        for (_, document) in split(text) {
            let bytes = ManifestFootprint::memory_for_measuring(&document);
            let _tokens = budget.try_acquire(Consumer::Files, bytes)?;
            footprint.add_yaml(&document);
            scratch = bytes.max(scratch);
        }
    }
    budget.try_acquire(Consumer::Files, footprint.peak().max(footprint.values.saturating_add(scratch)))
}

/// Reads all documents of a file.
pub(super) fn read(file: &Path, text: &str) -> Content {
    let parsed = if text.trim_start().starts_with('{') { json_documents(text) } else { yaml_documents(text) };
    let many = parsed.len() > 1;
    let mut content = Content::default();
    for (index, document) in parsed.into_iter().enumerate() {
        let location =
            Location { file: file.to_owned(), document: many.then_some(index + 1), what: String::new() };
        match document {
            Ok(Value::Null) => {}
            Ok(object) => {
                content.of_kubernetes |= object.get("kind").is_some() && object.get("apiVersion").is_some();
                expand(location, object, &mut content);
            }
            Err(what) => content.errors.push(ManifestError { location, what }),
        }
    }
    content
}

/// Parses a configuration file, which must have exactly one document.
pub fn read_one(text: &str) -> Result<Value, String> {
    let parsed = if text.trim_start().starts_with('{') { json_documents(text) } else { yaml_documents(text) };
    let count = parsed.len();
    match parsed.into_iter().next() {
        Some(document) if count == 1 => document,
        _ => Err(format!("one document is expected, and there are {count}")),
    }
}

/// The text of a configuration file without the empty documents around its only one; lines keep their numbers.
pub fn without_empty_documents(text: &str) -> String {
    let mut documents = split(text);
    documents.retain(|(_, document)| !yaml::decode(document).is_ok_and(|decoded| decoded.value.is_null()));
    match documents.as_slice() {
        [] => String::new(),
        [(lines_before, only)] => "\n".repeat(*lines_before) + only,
        _ => text.to_owned(),
    }
}

/// Parses a sequence of JSON documents.
fn json_documents(text: &str) -> Vec<Result<Value, String>> {
    let mut found = Vec::new();
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut begin = 0;
    while let Some(document) = stream.next() {
        if let Err(error) = document {
            // A YAML mapping in flow style begins with a brace too.
            let yaml = yaml_documents(text);
            if found.is_empty() && yaml.iter().all(Result::is_ok) {
                return yaml;
            }
            found.push(Err(format!("not JSON: {error}")));
            break;
        }
        let end = stream.byte_offset();
        let decoded = json::decode(text.get(begin..end).unwrap_or_default().as_bytes());
        begin = end;
        found.push(match decoded {
            Ok(document) => match document.duplicates.first() {
                None => Ok(document.value),
                Some(field) => Err(format!("duplicate field {field}")),
            },
            Err(error) => Err(format!("not JSON: {error}")),
        });
    }
    found
}

fn yaml_documents(text: &str) -> Vec<Result<Value, String>> {
    split(text)
        .into_iter()
        .map(|(lines_before, document)| {
            yaml::decode(&document)
                .and_then(|decoded| decoded.duplicate.map_or(Ok(decoded.value), Err))
                .map_err(|error| format!("not YAML: {} at line {}", error.what, lines_before + error.line))
        })
        // A file may end with a separator, and have only comments before the first one.
        .filter(|document| !matches!(document, Ok(Value::Null)))
        .collect()
}

/// Splits a file at lines that begin with `---`. Returns each document with the number of lines before it.
fn split(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(0, String::new())];
    for (number, line) in text.lines().enumerate() {
        // Files that were joined into one keep their byte-order marks.
        let line = line.trim_start_matches('\u{feff}');
        let rest = line.strip_prefix("---").filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t']));
        if let Some(rest) = rest {
            // Millions of separators must not become as many entries.
            documents.pop_if(|(_, before)| before.trim().is_empty());
            documents.push((number, format!("{}\n", rest.trim_start())));
        } else if let Some((_, document)) = documents.last_mut() {
            // The end mark of a document and directives such as `%YAML 1.1` are skipped.
            let marker = line.trim_end() == "..." || line.starts_with('%');
            document.push_str(if marker { "" } else { line });
            document.push('\n');
        }
    }
    documents
}

/// Splits lists into objects, and validates each object as far as that is possible without a server.
fn expand(mut location: Location, mut object: Value, content: &mut Content) {
    name_hook(&mut object, &content.manifests);
    let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (version, kind) = (text("apiVersion"), text("kind"));
    let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
    location.what = format!("{kind} {name}").trim().to_owned();
    let mut wrong = |what: String| content.errors.push(ManifestError { location: location.clone(), what });
    if !object.is_object() {
        return wrong("must be an object with apiVersion, kind and metadata".to_owned());
    }
    for (field, value) in [("apiVersion", &version), ("kind", &kind)] {
        if value.is_empty() {
            return wrong(format!("{field} is missing"));
        }
    }
    if let (Some(of), Some(items)) =
        (kind.strip_suffix("List"), object.get_mut("items").and_then(Value::as_array_mut))
    {
        for mut item in std::mem::take(items) {
            // In a typed list the objects may have no kind of their own.
            if let Some(members) = item.as_object_mut().filter(|_| !of.is_empty()) {
                members.entry("apiVersion").or_insert_with(|| version.clone().into());
                members.entry("kind").or_insert_with(|| of.into());
            }
            expand(location.clone(), item, content);
        }
        return;
    }
    if name.is_empty() {
        return wrong("metadata.name is missing".to_owned());
    }
    let (group, short) = version.split_once('/').unwrap_or(("", &version));
    if let Some(message) = schema::kind(group, short, &kind) {
        match strict::conform(message, &mut object.clone()) {
            Ok(unknown) => unknown.iter().for_each(|field| wrong(format!("unknown field {field}"))),
            Err(error) => wrong(error.to_string()),
        }
    }
    content.manifests.push(Manifest { location, object });
}

/// Names one of Helm's hooks that has only a `generateName`. The name is the same in each version of a chart, so the object of
/// an earlier run is replaced, and none pile up on a small machine.
fn name_hook(object: &mut Value, earlier: &[Manifest]) {
    let is_hook = object.pointer("/metadata/annotations/helm.sh~1hook").is_some();
    let prefix = text(object, "/metadata/generateName").to_owned();
    if !is_hook || prefix.is_empty() || !text(object, "/metadata/name").is_empty() {
        return;
    }
    // The API server cuts a prefix at this length, too.
    let start: String = prefix.chars().take(58).collect();
    let count = earlier
        .iter()
        .filter(|other| text(&other.object, "/metadata/generateName").starts_with(&start))
        .count();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert("name".to_owned(), format!("{start}{count:05}").into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> (Vec<String>, Vec<String>) {
        let content = read(Path::new("f.yaml"), text);
        let whats = content.manifests.iter().map(|manifest| manifest.location.what.clone()).collect();
        (whats, content.errors.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn documents_and_lists_are_split() {
        let map = |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n");
        let list =
            "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: s}}\n";
        let typed =
            r#"{"apiVersion": "v1", "kind": "ConfigMapList", "items": [{"metadata": {"name": "c"}}]}"#;
        for (text, expected) in [
            (map("a"), &["ConfigMap a"][..]),
            (
                format!("# first\n---\n{}---  # second\n{}---\n# none\n", map("a"), map("b")),
                &["ConfigMap a", "ConfigMap b"],
            ),
            (format!("%YAML 1.1\n---\n{}...\n", map("a")), &["ConfigMap a"]),
            (list.to_owned(), &["Secret s"]),
            (format!("{typed}\n{typed}"), &["ConfigMap c", "ConfigMap c"]),
            ("{apiVersion: v1, kind: Secret, metadata: {name: flow}}".to_owned(), &["Secret flow"]),
            (String::new(), &[]),
            ("---\n---\n# nothing\n".to_owned(), &[]),
            (format!("{}data:\n  text: |\n    a\n    ---\n    b\n", map("a")), &["ConfigMap a"]),
        ] {
            let (found, errors) = parts(&text);
            assert_eq!(
                (found.iter().map(String::as_str).collect::<Vec<_>>().as_slice(), &errors[..]),
                (expected, &[][..]),
                "{text}"
            );
        }
    }

    #[test]
    fn errors_name_their_position() {
        let good = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
        for (text, expected) in [
            (
                "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  containers:\n  - {name: c, imagee: x}\n",
                "f.yaml (Pod p): unknown field spec.containers[0].imagee",
            ),
            ("apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {containers: 5}\n", "f.yaml (Pod p): "),
            (
                &format!("{good}---\nkind: Pod\nmetadata: {{name: p}}\n"),
                "f.yaml, document 2 (Pod p): apiVersion is missing",
            ),
            (
                &format!("{good}---\napiVersion: v1\nmetadata: {{name: p}}\n"),
                "f.yaml, document 2 (p): kind is missing",
            ),
            ("apiVersion: v1\nkind: Pod\n", "f.yaml (Pod): metadata.name is missing"),
            ("just text", "f.yaml: must be an object with apiVersion, kind and metadata"),
            (&format!("{good}---\na: b\n  c: d\n"), "f.yaml, document 2: not YAML: "),
            (r#"{"apiVersion": "v1", "kind": "Pod", "kind": "Pod"}"#, "f.yaml: duplicate field kind"),
        ] {
            let (_, errors) = parts(text);
            assert!(errors.len() == 1 && errors[0].starts_with(expected), "{text}: {errors:?}");
        }
        let (_, errors) = parts(&format!("{good}---\na: b\n  c: d\n"));
        assert!(errors[0].contains("line 6"), "{errors:?}");
    }

    #[test]
    fn numbers_are_read_as_kubernetes_reads_them() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  containers: []\n  volumes:\n  \
                    - name: v\n    configMap: {name: m, defaultMode: 0644, optional: yes}\n";
        let content = read(Path::new("f.yaml"), text);
        assert_eq!(content.errors, []);
        let map = &content.manifests[0].object["spec"]["volumes"][0]["configMap"];
        assert_eq!((&map["defaultMode"], &map["optional"]), (&420.into(), &true.into()));
    }
}
