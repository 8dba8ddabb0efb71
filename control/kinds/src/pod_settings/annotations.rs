//! The annotations that request and record the hashes of settings.

use std::collections::{BTreeMap, BTreeSet};

use sampan_api::meta::{self, ObjectMeta};
use sampan_api::scheme::split_api_version;
use serde_json::Value;

use super::reads::Group;
use crate::validation::view::text;

/// On a workload: the groups that this write refreshes, with commas. It is never stored.
pub const REFRESH: &str = "sampan.dev/refresh-settings";
/// On a workload: the first hash of each group, as `GROUP=HASH` with commas.
pub(super) const BASELINE: &str = "sampan.dev/settings-baseline";
/// On a template: the hashes that differ from the baseline, in the same form.
pub const HASH: &str = "sampan.dev/settings-hash";

/// The present hashes of the groups that a write refreshes; `None` for a group of which the pods read nothing.
pub type Hashes = BTreeMap<Group, Option<String>>;

/// A name in [`REFRESH`] that is not the name of a group.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownGroup(pub String);

/// Where a built-in kind has its pod.
pub fn template_pointer(object: &Value) -> Option<&'static str> {
    match group_kind(object) {
        ("", "Pod") => Some(""),
        ("", "ReplicationController")
        | ("batch", "Job")
        | ("apps" | "extensions", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") => {
            Some("/spec/template")
        }
        ("batch", "CronJob") => Some("/spec/jobTemplate/spec/template"),
        _ => None,
    }
}

/// The template of a workload. A Pod is its own.
pub fn template(object: &Value) -> Option<&Value> {
    object.pointer(template_pointer(object)?)
}

/// Whether the object's controller replaces its pods when its template changes.
pub fn has_update_strategy(object: &Value) -> bool {
    matches!(group_kind(object), ("apps" | "extensions", "Deployment" | "StatefulSet" | "DaemonSet"))
}

fn group_kind(object: &Value) -> (&str, &str) {
    let (group, _) = split_api_version(text(object, "apiVersion"));
    (group, text(object, "kind"))
}

/// Makes the write of this manifest or patch refresh these groups.
pub fn request(object: &mut Value, groups: &[Group]) {
    let mut names: Vec<&str> = groups.iter().map(|group| group.name()).collect();
    names.extend(ObjectMeta::of(object).annotation(REFRESH));
    let names = names.join(",");
    meta::set_annotation(object, REFRESH, &names);
}

/// Removes the request from an object that is being written, and returns the groups to refresh.
pub fn take_request(object: &mut Value) -> Result<BTreeSet<Group>, UnknownGroup> {
    let mut groups = BTreeSet::new();
    if has_update_strategy(object) {
        groups.insert(Group::SubPaths);
    }
    let names = ObjectMeta::of(object).annotation(REFRESH).unwrap_or_default();
    for name in names.split_terminator(',') {
        groups.insert(Group::parse(name.trim()).ok_or_else(|| UnknownGroup(name.to_owned()))?);
    }
    remove_annotation(object, REFRESH);
    Ok(groups)
}

/// Whether a change of this group would be noticed.
pub fn has_baseline(object: &Value, group: Group) -> bool {
    load(object, BASELINE).contains_key(group.name())
}

/// Records hashes in an object that replaces `old`. The other groups keep those of `old`, whatever the client has sent.
pub fn record(object: &mut Value, old: Option<&Value>, present: Hashes) {
    let Some(pointer) = template_pointer(object) else { return };
    let before = old.unwrap_or(object);
    let mut baseline = load(before, BASELINE);
    let mut differing = before.pointer(pointer).map(|template| load(template, HASH)).unwrap_or_default();
    for (group, hash) in present {
        differing.remove(group.name());
        let Some(hash) = hash else { continue };
        let first = baseline.entry(group.name().to_owned()).or_insert_with(|| hash.clone());
        if hash != *first {
            differing.insert(group.name().to_owned(), hash);
        }
    }
    store(object, BASELINE, &baseline);
    if let Some(template) = object.pointer_mut(pointer) {
        store(template, HASH, &differing);
    }
}

pub(super) fn load(object: &Value, annotation: &str) -> BTreeMap<String, String> {
    let entries = ObjectMeta::of(object).annotation(annotation).unwrap_or_default().split(',');
    let entries = entries.filter_map(|entry| entry.split_once('='));
    entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(super) fn store(object: &mut Value, annotation: &str, entries: &BTreeMap<String, String>) {
    if entries.is_empty() {
        return remove_annotation(object, annotation);
    }
    let entries: Vec<_> = entries.iter().map(|(name, value)| format!("{name}={value}")).collect();
    meta::set_annotation(object, annotation, &entries.join(","));
}

/// Leaves no empty map behind, which would make a template differ from its earlier self.
fn remove_annotation(object: &mut Value, annotation: &str) {
    let Some(all) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else {
        return;
    };
    if all.remove(annotation).is_some() && all.is_empty() {
        meta::remove(object, "annotations");
    }
}
