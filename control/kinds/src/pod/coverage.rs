//! Walks the schema of a pod's spec: each field acts, or the API server names it in a warning.

use std::collections::BTreeSet;
use std::path::Path;

use sampan_api::field::FieldPath;
use sampan_api::schema::{self, Field, Kind, Message, Shape};
use serde_json::json;

use super::warnings::of_spec;

/// The code that gives fields their effect.
const IMPLEMENTATIONS: [&str; 5] = [
    "control/apiserver/src/admission",
    "control/controllers/src",
    "control/scheduler/src",
    "runtime/kubelet/src",
    "runtime/network/src/dns",
];

fn acting() -> BTreeSet<(&'static str, &'static str)> {
    let types = include_str!("acting-fields.txt").lines().skip(1).map(|line| line.split_once(':').unwrap());
    types.flat_map(|(name, fields)| fields.split_whitespace().map(move |field| (name, field))).collect()
}

/// Whether a spec with some value in the last of these nested fields gets a warning that names it.
fn is_warned_about(fields: &[&Field]) -> bool {
    let element = |field: &Field| if field.shape == Shape::List { "[0]" } else { "" };
    let (last, parents) = fields.split_last().unwrap();
    let path: String = parents.iter().map(|field| format!(".{}{}", field.name, element(field))).collect();
    let path = format!("spec{path}.{}", last.name);
    let values = match last.kind {
        Kind::Bool => vec![json!(true), json!(false)],
        Kind::Int32 | Kind::Int64 => vec![json!(1)],
        Kind::Message(_) => vec![json!({"name": "x"})],
        _ => vec![json!("x")],
    };
    values.into_iter().any(|value| {
        let spec = fields.iter().rev().fold(value, |value, field| match field.shape {
            Shape::One => json!({field.name: value}),
            Shape::List => json!({field.name: [value]}),
            Shape::Map => json!({field.name: {"x": value}}),
        });
        of_spec(&spec, &FieldPath::new("spec")).iter().any(|warning| warning.starts_with(&format!("{path}:")))
    })
}

/// Removes the fields that the schema has from `unseen`, and returns the paths of those that neither act nor warn.
fn silent(message: &Message, parents: &[&Field], unseen: &mut BTreeSet<(&str, &str)>) -> Vec<String> {
    // Validation refuses the fields that an ephemeral container cannot use.
    let name = if message.short_name() == "EphemeralContainer" { "Container" } else { message.short_name() };
    let (acting, mut found) = (acting(), Vec::new());
    // The tests of `newer_fields` cover the others.
    for field in message.fields.iter().filter(|field| !field.newer) {
        let fields = [parents, &[field]].concat();
        if acting.contains(&(name, field.name)) {
            unseen.remove(&(name, field.name));
            if let Kind::Message(nested) = field.kind {
                found.extend(silent(nested.get(), &fields, unseen));
            }
        // Validation also refuses all other metadata in the template of a claim.
        } else if name != "ObjectMeta" && !is_warned_about(&fields) {
            found.push(fields.iter().map(|field| field.name).collect::<Vec<_>>().join("."));
        }
    }
    found
}

#[test]
fn each_field_of_a_pods_spec_acts_or_is_warned_about() {
    let mut unseen = acting();
    let silent = silent(schema::message("io.k8s.api.core.v1.PodSpec").unwrap(), &[], &mut unseen);
    // Validation refuses the pod's own claims.
    assert_eq!(
        silent,
        ["resources.claims"],
        "implement these fields and list them in acting-fields.txt, or warn about them"
    );
    assert_eq!(unseen, BTreeSet::new(), "these listed fields are not in the schema");
}

/// The words in a directory's sources without comments and tests, in lower case and without underscores.
fn identifiers(path: &Path, found: &mut BTreeSet<String>) {
    if path.is_dir() {
        std::fs::read_dir(path).unwrap().for_each(|entry| identifiers(&entry.unwrap().path(), found));
    } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs") {
        let source = std::fs::read_to_string(path).unwrap();
        let code =
            source.split("\nmod tests {").next().unwrap().lines().flat_map(|line| line.split("//").next());
        let words = code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
        found.extend(words.map(|word| word.replace('_', "").to_lowercase()));
    }
}

#[test]
fn each_field_that_is_listed_as_acting_is_read_by_some_component() {
    let (root, mut read) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), BTreeSet::new());
    IMPLEMENTATIONS.iter().for_each(|directory| identifiers(&root.join(directory), &mut read));
    let unread: Vec<_> =
        acting().into_iter().filter(|(_, field)| !read.contains(&field.to_lowercase())).collect();
    assert_eq!(unread, []);
}
