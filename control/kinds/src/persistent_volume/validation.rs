//! Validation of persistent volumes.

use std::path::Path;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use sampan_api::quantity::Quantity;
use serde_json::Value;

use crate::validation::checks::{Errors, each, immutable, one_of};
use crate::validation::resources::quantity;
use crate::validation::selectors::node_selector;
use crate::validation::view::{map, member, opt_text, part, same, text, walk};
use crate::validation::volumes::{claim, persistent};

/// `Recycle` is known to the API, but nothing here empties volumes; Kubernetes gave it up as well.
const RECLAIM_POLICIES: &[&str] = &["Delete", "Retain"];

/// Validates a volume.
pub(super) fn spec(volume: &Value) -> Vec<FieldError> {
    let mut out = Errors::new();
    let (spec, path) = (member(volume, "spec"), FieldPath::new("spec"));
    claim::access_modes(spec, &path.child("accessModes"), "", &mut out);
    capacity(spec, &path.child("capacity"), &mut out);
    reclaim_policy(spec, &path.child("persistentVolumeReclaimPolicy"), &mut out);
    let affinity = part(spec, "nodeAffinity");
    if let Some(affinity) = affinity {
        node_affinity(affinity, &path.child("nodeAffinity"), &mut out);
    }
    persistent::source(spec, &path, &mut out);
    if part(spec, "local").is_some() && affinity.is_none() {
        out.push(FieldError::required(&path.child("nodeAffinity"), "Local volume requires node affinity"));
    }
    let class = text(spec, "storageClassName");
    if !class.is_empty() {
        each(&path.child("storageClassName"), class, names::is_dns1123_subdomain(class), &mut out);
    }
    if let Some(mode) = opt_text(spec, "volumeMode") {
        one_of(mode, claim::VOLUME_MODES, &path.child("volumeMode"), &mut out);
    }
    if opt_text(spec, "volumeAttributesClassName").is_some() && part(spec, "csi").is_none() {
        let why = "has to be specified when using volumeAttributesClassName";
        out.push(FieldError::required(&path.child("csi"), why));
    }
    out
}

fn capacity(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let capacity = map(spec, "capacity");
    if capacity.is_empty() {
        out.push(FieldError::required(path, ""));
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        out.push(FieldError::not_supported(path, member(spec, "capacity").clone(), &["storage"]));
    }
    for (name, value) in capacity {
        if quantity(value).is_some_and(|amount| amount <= Quantity::default()) {
            out.push(FieldError::invalid(&path.key(name), value.clone(), "must be greater than zero"));
        }
    }
}

fn reclaim_policy(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let policy = text(spec, "persistentVolumeReclaimPolicy");
    if policy == "Recycle" {
        let of_root = text(member(spec, "hostPath"), "path");
        let why = if !of_root.is_empty() && Path::new(of_root) == Path::new("/") {
            "may not be 'recycle' for a hostPath mount of '/'"
        } else {
            "volumes are not recycled: use Retain, or Delete with a storage class that provisions volumes"
        };
        out.push(FieldError::forbidden(path, why));
    } else if !policy.is_empty() {
        one_of(policy, RECLAIM_POLICIES, path, out);
    }
}

fn node_affinity(affinity: &Value, path: &FieldPath, out: &mut Errors) {
    match part(affinity, "required") {
        Some(required) => node_selector(required, &path.child("required"), out),
        None => {
            out.push(FieldError::required(&path.child("required"), "must specify required node constraints"));
        }
    }
}

/// Validates an updated volume: where its data is may not change.
pub(super) fn change(volume: &Value, old: &Value) -> Vec<FieldError> {
    let mut out = spec(volume);
    let (new, before) = (member(volume, "spec"), member(old, "spec"));
    // `sampan node replace` gives a node's directories to its successor, with their paths and affinities.
    let has_moved =
        matches!((directory_node(old), directory_node(volume)), (Some(from), Some(to)) if from != to);
    let mut fixed = persistent::sources().filter(|source| !(has_moved && *source == "hostPath"));
    if fixed.any(|source| !same(member(new, source), member(before, source))) {
        let path = FieldPath::new("spec").child("persistentvolumesource");
        out.push(FieldError::forbidden(&path, "spec.persistentvolumesource is immutable after creation"));
    }
    immutable(
        member(new, "volumeMode"),
        member(before, "volumeMode"),
        &FieldPath::new("volumeMode"),
        &mut out,
    );
    let affinity = walk(old, &["spec", "nodeAffinity"]);
    if !affinity.is_null() && !has_moved {
        immutable(member(new, "nodeAffinity"), affinity, &FieldPath::new("nodeAffinity"), &mut out);
    }
    out
}

/// The node of a volume that the built-in provisioner has made.
fn directory_node(volume: &Value) -> Option<&str> {
    opt_text(walk(volume, &["metadata", "annotations"]), "local.path.provisioner/selected-node")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    fn volume(change: Value) -> Value {
        let mut spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]});
        for (name, value) in change.as_object().unwrap() {
            spec[name] = value.clone();
        }
        json!({"spec": spec})
    }

    #[test]
    fn volumes_say_where_they_are_and_how_large() {
        let local = json!({"path": "/a"});
        let near = json!({"required": {"nodeSelectorTerms": [{}]}});
        for (change, expected) in [
            (json!({"hostPath": {"path": "/a", "type": ""}}), vec![]),
            (json!({"local": local, "nodeAffinity": near}), vec![]),
            (json!({}), vec!["spec: Required value: must specify a volume type"]),
            (
                json!({"local": local}),
                vec!["spec.nodeAffinity: Required value: Local volume requires node affinity"],
            ),
            (
                json!({"hostPath": {"path": "/a"}, "nfs": {"server": "s", "path": "/"}}),
                vec!["spec.nfs: Forbidden: may not specify more than 1 volume type"],
            ),
            (
                json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Recycle"}),
                vec![
                    "spec.persistentVolumeReclaimPolicy: Forbidden: volumes are not recycled: use Retain, or Delete with a storage class that provisions volumes",
                ],
            ),
            (
                json!({"hostPath": {"path": "/a"}, "capacity": {}, "accessModes": []}),
                vec![
                    "spec.accessModes: Required value",
                    "spec.capacity: Required value",
                    "spec.capacity: Unsupported value: {}: supported values: \"storage\"",
                ],
            ),
            (json!({"csi": {"driver": "d"}}), vec!["spec.csi.volumeHandle: Required value"]),
        ] {
            assert_eq!(texts(&spec(&volume(change.clone()))), expected, "{change}");
        }
    }

    #[test]
    fn what_a_volume_is_does_not_change() {
        let old = volume(json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Delete"}));
        let kept = volume(json!({"hostPath": {"path": "/a"}, "persistentVolumeReclaimPolicy": "Retain"}));
        assert_eq!(texts(&change(&kept, &old)), [""; 0]);
        let moved = volume(json!({"hostPath": {"path": "/b"}}));
        assert_eq!(
            texts(&change(&moved, &old)),
            [
                "spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable after creation"
            ]
        );
    }
}
