//! Definitions read into rows of the scheme.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::sync::{Arc, OnceLock};

use serde_json::Value;

use super::{Column, Conversion, Custom, JsonPath, Scale, announce};
use crate::codec::footprint::Footprint;
use crate::intern;
use crate::meta::ObjectMeta;
use crate::scheme::{GroupVersion, Resource, Subresource, Verb};
use crate::structural::Schema;

/// Of Zstandard; higher levels need megabytes for their tables.
const LEVEL: i32 = 1;
const STATUS_VERBS: [Verb; 3] = [Verb::Get, Verb::Patch, Verb::Update];

/// A definition, ready to be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Where its objects lie in the store: `example.com/widgets`.
    pub storage_prefix: String,
    /// The version in which they are stored.
    pub stored: Arc<Resource>,
    /// The versions that are served.
    pub served: Vec<Arc<Resource>>,
}

impl Definition {
    /// Reads a definition that was found valid; nothing where it is not. One that is being deleted takes no new
    /// objects.
    pub fn read(definition: &Value) -> Option<Self> {
        let spec = definition.get("spec")?;
        let group = spec.get("group")?.as_str()?;
        let names = spec.get("names")?;
        let name = |field: &str| names.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        let list = |field: &str| -> Vec<String> {
            let texts = names.get(field).and_then(Value::as_array).into_iter().flatten();
            texts.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let storage_prefix = format!("{group}/{}", name("plural"));
        let mut verbs = Verb::ALL.to_vec();
        if ObjectMeta::of(definition).is_deleting() {
            verbs.retain(|verb| *verb != Verb::Create);
        }
        let conversion = conversion(spec);
        let row = |version: &Value| -> Option<Arc<Resource>> {
            let kind = name("kind");
            let custom = custom(version, group, (&kind, &name("listKind")), conversion.as_ref())?;
            Some(Arc::new(Resource {
                group: group.to_owned(),
                version: version.get("name")?.as_str()?.to_owned(),
                plural: name("plural"),
                singular: name("singular"),
                namespaced: spec.get("scope").and_then(Value::as_str) == Some("Namespaced"),
                short_names: list("shortNames"),
                categories: list("categories"),
                verbs: verbs.clone(),
                subresources: subresources(&custom, &kind),
                schema: custom.name.to_owned(),
                storage: Some(storage_prefix.clone()),
                custom: Some(custom),
                kind,
            }))
        };
        let (mut stored, mut served) = (None, Vec::new());
        for version in spec.get("versions")?.as_array()? {
            let set = |name: &str| version.get(name).and_then(Value::as_bool).unwrap_or_default();
            if !set("served") && !set("storage") {
                continue;
            }
            let row = row(version)?;
            if set("storage") {
                stored = Some(Arc::clone(&row));
            }
            if set("served") {
                served.push(row);
            }
        }
        Some(Self { storage_prefix, stored: stored?, served })
    }
}

fn subresources(custom: &Custom, kind: &str) -> Vec<Subresource> {
    let verbs = STATUS_VERBS.to_vec();
    let mut subresources = Vec::new();
    if custom.scale.is_some() {
        let group_version = GroupVersion { group: "autoscaling".to_owned(), version: "v1".to_owned() };
        subresources.push(Subresource {
            name: "scale".to_owned(),
            kind: "Scale".to_owned(),
            group_version: Some(group_version),
            verbs: verbs.clone(),
        });
    }
    if custom.has_status {
        subresources.push(Subresource {
            name: "status".to_owned(),
            kind: kind.to_owned(),
            group_version: None,
            verbs,
        });
    }
    subresources
}

/// The conversion webhook, for definitions whose versions have different schemas.
fn conversion(spec: &Value) -> Option<Arc<Conversion>> {
    let conversion = spec.get("conversion")?;
    if conversion.get("strategy")?.as_str()? != "Webhook" {
        return None;
    }
    let webhook = conversion.get("webhook")?;
    let versions = list(webhook, "conversionReviewVersions").filter_map(Value::as_str);
    let versions = versions.map(str::to_owned).collect();
    Some(Arc::new(Conversion { client: webhook.get("clientConfig")?.clone(), versions }))
}

fn custom(
    version: &Value,
    group: &str,
    (kind, list_kind): (&str, &str),
    conversion: Option<&Arc<Conversion>>,
) -> Option<Arc<Custom>> {
    let name = version.get("name")?.as_str()?;
    let nothing = Value::Null;
    let schema = version.pointer("/schema/openAPIV3Schema").unwrap_or(&nothing);
    let text = format!("{version}{list_kind}{conversion:?}");
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    drop(text);
    let reversed: Vec<&str> = group.rsplit('.').collect();
    let full_name = format!("{}.{name}.{kind}#{:016x}", reversed.join("."), hasher.finish());
    if let Some(known) = super::find(&full_name) {
        return Some(known);
    }
    let warned = version.get("deprecationWarning").and_then(Value::as_str);
    let usual = || format!("{group}/{name} {kind} is deprecated");
    let deprecated = version.get("deprecated").and_then(Value::as_bool).unwrap_or_default();
    let selectable: Vec<&str> = list(version, "selectableFields")
        .filter_map(|field| field.get("jsonPath")?.as_str())
        .map(|path| path.trim_start_matches('.'))
        .collect();
    let document = schema.to_string();
    let custom = Arc::new(Custom {
        name: intern::text(&full_name),
        kind: (intern::text(group), intern::text(name), intern::text(kind)),
        list_kind: list_kind.to_owned(),
        schema: Schema::read(schema),
        has_status: version.pointer("/subresources/status").is_some_and(|status| !status.is_null()),
        scale: version.pointer("/subresources/scale").and_then(scale),
        columns: list(version, "additionalPrinterColumns").filter_map(column).collect(),
        selectable: intern::list(selectable),
        deprecation: deprecated.then(|| warned.map_or_else(usual, str::to_owned)),
        conversion: conversion.cloned(),
        document: zstd::bulk::compress(document.as_bytes(), LEVEL).unwrap_or_default().as_slice().into(),
        footprint: Footprint::of_json(document.as_bytes()),
        message: OnceLock::new(),
    });
    Some(announce(custom))
}

fn list<'a>(version: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    version.get(name).and_then(Value::as_array).into_iter().flatten()
}

fn scale(scale: &Value) -> Option<Scale> {
    let path = |name: &str| -> Option<Vec<Box<str>>> {
        let path = JsonPath::parse(scale.get(name)?.as_str()?).ok()?;
        Some(path.names()?.into_iter().map(Into::into).collect())
    };
    Some(Scale {
        spec: path("specReplicasPath")?,
        status: path("statusReplicasPath")?,
        selector: path("labelSelectorPath").filter(|names| !names.is_empty()),
    })
}

fn column(column: &Value) -> Option<Column> {
    let text = |name: &str| column.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    Some(Column {
        name: text("name"),
        kind: text("type"),
        format: text("format"),
        description: text("description"),
        priority: column.get("priority").and_then(Value::as_i64).unwrap_or_default(),
        path: JsonPath::parse(&text("jsonPath")).ok()?,
    })
}
