//! OpenAPI documents from the scheme's rows and the schema table: one of v3 for each group and version, and one of v2
//! for all.
//!
//! kubectl reads them to explain, to validate and to compute patches; what is said here about merge
//! keys decides what `kubectl apply` sends. As a tree, a document would take tens of megabytes, so it is written
//! piece by piece: the paths of one resource, or one schema.

mod components;
mod custom;
mod descriptions;
mod parameters;
mod paths;
mod v2;

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::schema;
use crate::scheme::Resource;
use components::Components;
use descriptions::Descriptions;

/// What the server can do beyond the verbs in the scheme.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Features {
    /// PATCH takes `application/apply-patch+yaml`.
    pub server_side_apply: bool,
}

/// The forms of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Form {
    /// OpenAPI v3, as JSON.
    V3,
    /// OpenAPI v2, as JSON.
    V2,
    /// OpenAPI v2, in the protobuf form that kubectl reads.
    V2Protobuf,
}

/// A group and version with the resources that it serves.
#[derive(Clone, Debug)]
pub struct Group<'a> {
    /// The group; empty for the core.
    pub group: &'a str,
    /// The version.
    pub version: &'a str,
    /// The resources.
    pub resources: Vec<&'a Resource>,
}

/// The two large parts of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Section {
    Paths,
    Schemas,
}

/// About the most memory that [`write`] needs at a time: for the descriptions, and for the text and
/// the tree of the largest custom schema.
pub fn working_memory(groups: &[Group<'_>]) -> u64 {
    let customs = groups.iter().flat_map(|group| &group.resources).filter_map(|row| row.custom.as_ref());
    let largest = customs.map(|custom| custom.footprint.tree() + custom.footprint.text).max();
    (3 << 19) + largest.unwrap_or_default()
}

/// Writes the document with paths for the groups' resources, and schemas for all that they refer to.
pub fn write(
    out: &mut dyn Write,
    form: Form,
    groups: &[Group<'_>],
    git_version: &str,
    features: Features,
) -> io::Result<()> {
    let text = descriptions::text();
    let descriptions = Descriptions::parse(&text);
    let versions = groups.iter().map(|group| (group.group, group.version)).collect();
    let mut components = Components::new(versions, &descriptions);
    let mut document = Document { out, form, names: HashSet::new() };
    document.begin(git_version)?;
    for Group { group, version, resources } in groups {
        let discovery = paths::discovery(group, version, &mut components);
        document.entry(Section::Paths, format!("{}/", prefix(group, version)), discovery)?;
        for resource in resources {
            let mut paths = Map::new();
            paths::add(resource, features, &descriptions, &mut components, &mut paths);
            paths.into_iter().try_for_each(|(path, item)| document.entry(Section::Paths, path, item))?;
        }
    }
    document.begin_schemas()?;
    while let Some((name, schema)) = components.next_schema() {
        document.entry(Section::Schemas, name, schema)?;
    }
    document.end()
}

/// A document that is being written.
struct Document<'a> {
    out: &'a mut dyn Write,
    form: Form,
    /// The names in the current section. Two custom kinds may claim one, as `FooList` and the list of `Foo` do.
    names: HashSet<String>,
}

impl Document<'_> {
    fn begin(&mut self, git_version: &str) -> io::Result<()> {
        let info = json!({"title": "Kubernetes", "version": git_version});
        match self.form {
            Form::V3 => write!(self.out, r#"{{"openapi":"3.0.0","info":{info},"paths":{{"#),
            Form::V2 => write!(self.out, r#"{{"swagger":"2.0","info":{info},"paths":{{"#),
            Form::V2Protobuf => self.out.write_all(&v2::gnostic::head(&info)),
        }
    }

    fn begin_schemas(&mut self) -> io::Result<()> {
        self.names.clear();
        self.out.write_all(match self.form {
            Form::V3 => br#"},"components":{"schemas":{"#.as_slice(),
            Form::V2 => br#"},"definitions":{"#,
            Form::V2Protobuf => b"",
        })
    }

    /// Writes a path or a schema, given in the form of v3.
    fn entry(&mut self, section: Section, name: String, value: Value) -> io::Result<()> {
        if !self.names.insert(name.clone()) {
            return Ok(());
        }
        let value = match (self.form, section) {
            (Form::V3, _) => value,
            (_, Section::Paths) => v2::path_item(value),
            (_, Section::Schemas) => v2::definition(value),
        };
        match (self.form, section) {
            (Form::V2Protobuf, Section::Paths) => self.out.write_all(&v2::gnostic::path(name, &value)),
            (Form::V2Protobuf, Section::Schemas) => self.out.write_all(&v2::gnostic::definition(name, value)),
            _ => {
                let comma = if self.names.len() > 1 { "," } else { "" };
                write!(self.out, "{comma}{}:", Value::from(name))?;
                Ok(serde_json::to_writer(&mut *self.out, &value)?)
            }
        }
    }

    fn end(self) -> io::Result<()> {
        let security = json!({"BearerToken": {
            "description": "Bearer Token authentication",
            "in": "header",
            "name": "authorization",
            "type": "apiKey",
        }});
        match self.form {
            Form::V3 => write!(self.out, r#"}},"securitySchemes":{security}}}}}"#),
            Form::V2 => {
                write!(self.out, r#"}},"securityDefinitions":{security},"security":[{{"BearerToken":[]}}]}}"#)
            }
            Form::V2Protobuf => Ok(()),
        }
    }
}

/// A short text that changes when the document would: for the index, before any document is made.
pub fn v3_hash(
    group: &str,
    version: &str,
    resources: &[&Resource],
    git_version: &str,
    features: Features,
) -> String {
    let mut hasher = DefaultHasher::new();
    (group, version, git_version, features, schema::source()).hash(&mut hasher);
    // `Hash` would add the slice's length as a `usize`, and servers with 32 and 64 bits would disagree.
    hasher.write(descriptions::COMPRESSED);
    for resource in resources {
        // A row is plain data, and all of it counts.
        format!("{resource:?}").hash(&mut hasher);
    }
    format!("{:016X}", hasher.finish())
}

/// The index at `/openapi/v3`: group, version and hash of each document.
pub fn v3_index<'a>(documents: impl IntoIterator<Item = (&'a str, &'a str, &'a str)>) -> Value {
    let entries = documents.into_iter().map(|(group, version, hash)| {
        let path = prefix(group, version);
        let url = format!("/openapi/v3{path}?hash={hash}");
        (path.trim_start_matches('/').to_owned(), json!({"serverRelativeURL": url}))
    });
    json!({"paths": entries.collect::<Map<_, _>>()})
}

/// Where a group and version are served: `/api/v1`, `/apis/apps/v1`.
fn prefix(group: &str, version: &str) -> String {
    if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") }
}

#[cfg(test)]
mod tests;
