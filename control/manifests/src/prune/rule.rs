//! The one rule for objects that no manifest names any more: which are deleted, and which are kept. Pure.

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use sampan_util::json::text;
use serde_json::Value;

use crate::Target;

/// The annotation or label with which an object asks to be pruned (`enabled`) or kept (`disabled`).
pub(super) const PRUNE: &str = "sampan.dev/prune";
/// The annotations and labels against pruning, with their values: ours, Helm's and Flux's.
const MARKS: [(&str, &str); 5] = [
    (PRUNE, "disabled"),
    ("helm.sh/resource-policy", "keep"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
    ("kustomize.toolkit.fluxcd.io/reconcile", "disabled"),
    ("kustomize.toolkit.fluxcd.io/ssa", "Ignore"),
];
/// The kinds whose deletion takes data with it: the group, the kind, and the path of all their objects.
pub(super) const DATA_KINDS: [(&str, &str, &str); 5] = [
    ("", "PersistentVolumeClaim", "/api/v1/persistentvolumeclaims"),
    ("", "PersistentVolume", "/api/v1/persistentvolumes"),
    ("", "Namespace", "/api/v1/namespaces"),
    ("", "Node", "/api/v1/nodes"),
    (
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    ),
];

/// Why an object is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protection {
    /// It has this annotation or label, with this value.
    Marked(&'static str, &'static str),
    /// Its kind holds data.
    HoldsData,
    /// It was only created, or has generated keys, so no manifest has its content.
    OwnContent,
    /// Its deletion would delete this object, which holds data.
    OwnsData(String),
    /// Its deletion would delete this object, which is still needed.
    Contains(String),
    /// The Release with this name needs it to get or verify bundles.
    Source(String),
    /// It asks to be deleted with its data, but a rollback may still need that.
    Deferred,
    /// The API has refused the deletion, with this message.
    Refused(String),
}

impl std::fmt::Display for Protection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Marked(key, value) => write!(f, "it is marked with {key}: {value}"),
            Self::HoldsData => f.write_str("deleting it would delete data"),
            Self::OwnContent => f.write_str("its content was generated or may have been changed here"),
            Self::OwnsData(owned) => write!(f, "deleting it would delete {owned} and its data"),
            Self::Contains(needed) => write!(f, "deleting it would delete {needed}"),
            Self::Source(release) => write!(f, "the Release {release} needs it to get updates"),
            Self::Deferred => f.write_str("its data is deleted only when no rollback can need it any more"),
            Self::Refused(message) => write!(f, "the API has refused to delete it: {message}"),
        }
    }
}

/// What becomes of objects with data that ask to be deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataDeletion {
    /// They are deleted.
    #[default]
    Delete,
    /// They are kept until a later pruning.
    Defer,
    /// Those that are pruned now lose their request, because nobody has removed them from a manifest. The others are deferred.
    Withdraw,
}

/// What the rule must know of the rest of the cluster.
#[derive(Default)]
pub(super) struct ClusterContext {
    /// The objects that manifests name, and those that are protected by a mark.
    pub(super) needed: BTreeSet<Target>,
    /// For the UID of each direct or indirect owner of an object with data, the name of that object.
    pub(super) owners: BTreeMap<String, String>,
    pub(super) requested: DataDeletion,
    /// All Releases.
    pub(super) releases: Vec<Value>,
}

fn has(live: &Value, key: &str, value: &str) -> bool {
    let maps = ["/metadata/annotations", "/metadata/labels"].into_iter().filter_map(|at| live.pointer(at));
    maps.filter_map(|map| map.get(key)?.as_str()).any(|found| found.trim().eq_ignore_ascii_case(value))
}

/// The mark against pruning that an object has.
pub(super) fn mark(live: &Value) -> Option<Protection> {
    MARKS
        .into_iter()
        .find(|(key, value)| has(live, key, value))
        .map(|(key, value)| Protection::Marked(key, value))
}

/// Whether the deletion of such an object takes data with it.
pub fn holds_data(object: &Value) -> bool {
    let group = text(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group);
    is_data_kind(group, text(object, "/kind"))
}

fn is_data_kind(group: &str, kind: &str) -> bool {
    DATA_KINDS.iter().any(|known| (known.0, known.1) == (group, kind))
}

/// The Secrets and ConfigMaps without which a Release gets no update, as kind, namespace and name.
fn release_sources(release: &Value) -> Vec<(&str, &str, &str)> {
    let secrets = ["/spec/verify/secretRef", "/spec/secretRef", "/spec/certSecretRef"];
    let variables = release.pointer("/spec/postBuild/substituteFrom").and_then(Value::as_array);
    let references =
        secrets.into_iter().filter_map(|at| release.pointer(at)).chain(variables.into_iter().flatten());
    references
        .map(|reference| {
            let field = |key: &str, default| reference.get(key).and_then(Value::as_str).unwrap_or(default);
            (field("kind", "Secret"), field("namespace", "kube-system"), field("name", ""))
        })
        .collect()
}

/// Why a live object that no manifest names is kept; `None` if it is to be deleted.
pub(super) fn protection(target: &Target, live: &Value, around: &ClusterContext) -> Option<Protection> {
    let needs = |release: &&Value| {
        release_sources(release).into_iter().any(|(kind, namespace, name)| {
            (target.is("", kind) && target.namespace.as_deref() == Some(namespace) && target.name == name)
                || (target.is("", "Namespace") && target.name == namespace)
        })
    };
    let source = around.releases.iter().find(needs).map(|release| text(release, "/metadata/name"));
    let contains = |other: &&Target| {
        (target.is("", "Namespace") && other.namespace.as_ref() == Some(&target.name))
            || (target.is("apiextensions.k8s.io", "CustomResourceDefinition")
                && other.is(text(live, "/spec/group"), text(live, "/spec/names/kind")))
    };
    let data = match around.owners.get(text(live, "/metadata/uid")) {
        _ if is_data_kind(target.group(), &target.kind) => Some(Protection::HoldsData),
        None if crate::apply::belongs_to_cluster(live) && !target.runs_once() => Some(Protection::OwnContent),
        owned => owned.cloned().map(Protection::OwnsData),
    };
    if let Some(mark) = mark(live) {
        Some(mark)
    } else if let Some(release) = source {
        Some(Protection::Source(release.to_owned()))
    } else if has(live, PRUNE, "enabled") {
        let needed =
            around.needed.iter().find(contains).map(|needed| Protection::Contains(needed.to_string()));
        needed
            .or((data.is_some() && around.requested != DataDeletion::Delete).then_some(Protection::Deferred))
    } else if target.is("sampan.dev", "Release") {
        Some(Protection::Source(target.name.clone()))
    } else {
        data
    }
}

/// Whether an object asks to be pruned even with its data.
pub(super) fn asks_for_deletion(live: &Value) -> bool {
    has(live, PRUNE, "enabled")
}

/// Whether an object is a StatefulSet that would take its claims with it, although it does not ask to be pruned.
pub(super) fn deletes_claims(target: &Target, live: &Value) -> bool {
    target.is("apps", "StatefulSet")
        && text(live, "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted") == "Delete"
        && mark(live).is_none()
        && !has(live, PRUNE, "enabled")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Protection::*;
    use super::*;

    fn target(api_version: &str, kind: &str, namespace: &str, name: &str) -> Target {
        Target {
            api_version: api_version.into(),
            kind: kind.into(),
            namespace: Some(namespace.to_owned()).filter(|namespace| !namespace.is_empty()),
            name: name.into(),
            plural: String::new(),
        }
    }

    #[test]
    fn only_objects_without_data_or_with_the_annotation_are_deleted() {
        let variables =
            json!({"substituteFrom": [{"kind": "ConfigMap", "name": "site", "namespace": "values"}]});
        let spec = json!({"verify": {"secretRef": {"name": "vendor"}}, "postBuild": variables});
        let around = ClusterContext {
            needed: [target("v1", "Pod", "used", "p"), target("a.example/v2", "Boat", "", "b")].into(),
            owners: [("owner".to_owned(), "claim".to_owned())].into(),
            requested: DataDeletion::Delete,
            releases: vec![json!({"metadata": {"name": "shop"}, "spec": spec})],
        };
        let (plain, asks) = (json!({}), json!({"metadata": {"annotations": {PRUNE: "enabled"}}}));
        let defines = |kind: &str| json!({"metadata": asks["metadata"], "spec": {"group": "a.example", "names": {"kind": kind}}});
        let definition = || target("apiextensions.k8s.io/v1", "CustomResourceDefinition", "", "d");
        let shop = || Some(Source("shop".into()));
        for (target, live, expected) in [
            (target("v1", "ConfigMap", "n", "a"), plain.clone(), None),
            (target("v1", "PersistentVolumeClaim", "n", "a"), plain.clone(), Some(HoldsData)),
            (target("v1", "PersistentVolumeClaim", "n", "a"), asks.clone(), None),
            (target("v1", "PersistentVolume", "", "a"), plain.clone(), Some(HoldsData)),
            (target("v1", "Namespace", "", "empty"), plain.clone(), Some(HoldsData)),
            (target("v1", "Namespace", "", "empty"), asks.clone(), None),
            (target("v1", "Namespace", "", "used"), asks.clone(), Some(Contains("pod/p".into()))),
            (target("a.example/v1", "Namespace", "", "a"), plain.clone(), None),
            (definition(), plain.clone(), Some(HoldsData)),
            (definition(), defines("Car"), None),
            (definition(), defines("Boat"), Some(Contains("boat.a.example/b".into()))),
            (target("a.example/v1", "Db", "n", "a"), json!({"metadata": {"uid": "other"}}), None),
            (
                target("a.example/v1", "Db", "n", "a"),
                json!({"metadata": {"uid": "owner"}}),
                Some(OwnsData("claim".into())),
            ),
            (target("sampan.dev/v1", "Release", "", "shop"), plain.clone(), shop()),
            (target("v1", "Secret", "kube-system", "vendor"), asks.clone(), shop()),
            (target("v1", "Secret", "default", "vendor"), plain.clone(), None),
            (target("v1", "ConfigMap", "kube-system", "vendor"), plain.clone(), None),
            (target("v1", "ConfigMap", "values", "site"), plain.clone(), shop()),
            (target("v1", "Namespace", "", "values"), asks.clone(), shop()),
        ] {
            assert_eq!(protection(&target, &live, &around), expected, "{target:?} {live}");
        }
        let around = ClusterContext { requested: DataDeletion::Defer, ..around };
        assert_eq!(
            protection(&target("v1", "PersistentVolumeClaim", "n", "a"), &asks, &around),
            Some(Deferred)
        );
        assert_eq!(protection(&target("v1", "ConfigMap", "n", "a"), &asks, &around), None);
    }

    #[test]
    fn marks_protect_every_kind_also_against_the_annotation() {
        for (key, value) in MARKS {
            for (place, other) in [("annotations", "labels"), ("labels", "annotations")] {
                let live =
                    json!({"metadata": {place: {key: value.to_uppercase()}, other: {PRUNE: "enabled"}}});
                let found =
                    protection(&target("apps/v1", "Deployment", "n", "a"), &live, &ClusterContext::default());
                assert_eq!(found, Some(Marked(key, value)));
            }
        }
    }
}
