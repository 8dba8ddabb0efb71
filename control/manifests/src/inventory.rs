//! Records in the cluster which objects were applied from which file. So objects can be deleted that were removed
//! from the files while sampan was not running.

use std::collections::{BTreeMap, BTreeSet};

use sampan_api::sites;
use serde_json::{Value, json};

use super::apply::ApplyError;
use super::{Applier, Target, order};

/// The namespace of the ConfigMaps with these records.
const NAMESPACE: &str = "kube-system";
/// The label of these ConfigMaps.
const LABEL: &str = "sampan.dev/applied-manifests";
/// The label that the records of confined appliers have instead. Its value is their namespace: a cluster may have
/// thousands of them, and only those of one namespace can name the same object.
const CONFINED_LABEL: &str = "sampan.dev/applied-in-namespace";
/// The key of a ConfigMap's data that contains the record.
const KEY: &str = "files";
/// The key with the objects that pruning has kept.
const KEPT_KEY: &str = "kept";

/// The objects of each file.
pub type Applied = BTreeMap<String, BTreeSet<Target>>;

/// The record of one component that applies files.
pub struct Inventory {
    name: String,
}

impl Inventory {
    /// The record in the ConfigMap with this name.
    pub fn new(name: String) -> Self {
        Self { name }
    }

    /// Returns the objects in this record, by file, and the objects in all other records.
    pub async fn read(&self, applier: &Applier) -> Result<(Applied, BTreeSet<Target>), ApplyError> {
        let (mut own, mut others) = (Applied::new(), BTreeSet::new());
        let mut maps = applier.list(NAMESPACE, "configmaps", "labelSelector", LABEL).await?;
        if let Some(namespace) = &applier.namespace {
            maps.extend(confined_records(applier, namespace).await?);
        }
        for map in maps {
            let applied = recorded_in(&map);
            if map.pointer("/metadata/name").and_then(Value::as_str) == Some(&self.name) {
                own = applied;
            } else {
                others.extend(applied.into_values().flatten());
            }
        }
        Ok((own, others))
    }

    /// Writes the record, if it has changed.
    pub async fn write(&self, applier: &Applier, held: &Applied, now: &Applied) -> Result<(), ApplyError> {
        if held == now {
            return Ok(());
        }
        let text = serde_json::to_string(now).unwrap_or_default();
        let (label, value) = applier.namespace.as_deref().map_or((LABEL, ""), |own| (CONFINED_LABEL, own));
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": self.name, "namespace": NAMESPACE, "labels": {label: value}},
            "data": {KEY: text},
        });
        applier.unconfined().apply(&map).await.map(drop)
    }

    fn target(&self) -> Target {
        Target {
            api_version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            name: self.name.clone(),
            plural: "configmaps".to_owned(),
        }
    }

    /// The objects that pruning has kept. Some may have been deleted or taken over since.
    pub async fn kept(&self, applier: &Applier) -> Result<BTreeSet<Target>, ApplyError> {
        let map = applier.get(&self.target()).await?.unwrap_or_default();
        let text = map.pointer(&format!("/data/{KEPT_KEY}")).and_then(Value::as_str).unwrap_or_default();
        Ok(serde_json::from_str(text).unwrap_or_default())
    }

    /// A patch leaves the key out of the annotation of applied fields, so that [`Self::write`] does not remove it.
    pub(crate) async fn write_kept(
        &self,
        applier: &Applier,
        kept: &BTreeSet<Target>,
    ) -> Result<(), ApplyError> {
        applier.patch(&self.target(), &json!({"data": {KEPT_KEY: json!(kept).to_string()}})).await
    }
}

fn recorded_in(map: &Value) -> Applied {
    let text = map.pointer(&format!("/data/{KEY}")).and_then(Value::as_str).unwrap_or_default();
    serde_json::from_str(text).unwrap_or_default()
}

async fn confined_records(applier: &Applier, namespace: &str) -> Result<Vec<Value>, ApplyError> {
    applier.list(NAMESPACE, "configmaps", "labelSelector", &format!("{CONFINED_LABEL}={namespace}")).await
}

/// The sites' own namespaces that are among these objects, or contain one of them.
fn site_namespaces(targets: &[Target]) -> BTreeSet<String> {
    let namespace = |target: &Target| {
        if target.is("", "Namespace") { Some(target.name.clone()) } else { target.namespace.clone() }
    };
    targets.iter().filter_map(namespace).filter(|name| name.starts_with(sites::NAMESPACE_PREFIX)).collect()
}

/// What confined appliers have recorded in the namespaces of these objects, if [`Inventory::read`] leaves that out.
pub(crate) async fn recorded_at_sites(
    applier: &Applier,
    targets: &[Target],
) -> Result<Vec<Target>, ApplyError> {
    let mut found = Vec::new();
    if applier.namespace.is_none() {
        for namespace in site_namespaces(targets) {
            for map in confined_records(applier, &namespace).await? {
                found.extend(recorded_in(&map).into_values().flatten());
            }
        }
    }
    Ok(found)
}

/// The union of two records.
pub fn union(a: &Applied, b: &Applied) -> Applied {
    let mut both = a.clone();
    for (file, targets) in b {
        both.entry(file.clone()).or_default().extend(targets.iter().cloned());
    }
    both
}

/// The objects that were applied before and are in no file any more, in the order in which they must be deleted.
/// Objects that differ only in their API version count as the same object.
pub fn superfluous(before: &Applied, wanted: &Applied, others: &BTreeSet<Target>) -> Vec<Target> {
    let object = |target: &Target| (target.kind.clone(), target.namespace.clone(), target.name.clone());
    let kept: BTreeSet<_> = wanted.values().flatten().chain(others).map(object).collect();
    let removed: BTreeSet<&Target> =
        before.values().flatten().filter(|target| !kept.contains(&object(target))).collect();
    let mut removed: Vec<Target> = removed.into_iter().cloned().collect();
    removed.sort_by_key(|target| std::cmp::Reverse(order::rank(&target.kind)));
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(kind: &str, name: &str) -> Target {
        let (kind, name) = (kind.to_owned(), name.to_owned());
        Target {
            api_version: "v1".into(),
            plural: format!("{}s", kind.to_lowercase()),
            kind,
            namespace: None,
            name,
        }
    }

    #[test]
    fn the_records_of_a_site_are_read_before_its_namespace_or_an_object_in_it_is_pruned() {
        let pod = |namespace: &str| Target { namespace: Some(namespace.to_owned()), ..target("Pod", "p") };
        let targets = [pod("site-a"), pod("office"), target("Namespace", "site-b"), target("Node", "site-c")];
        assert_eq!(Vec::from_iter(site_namespaces(&targets)), ["site-a", "site-b"]);
    }

    #[test]
    fn what_no_file_has_any_more_is_deleted_unless_another_server_has_it() {
        let applied = |files: &[(&str, &[&Target])]| -> Applied {
            files
                .iter()
                .map(|(file, all)| ((*file).to_owned(), all.iter().map(|&one| one.clone()).collect()))
                .collect()
        };
        let (space, map, pod, shared) =
            (target("Namespace", "n"), target("ConfigMap", "m"), target("Pod", "p"), target("Pod", "shared"));
        let before = applied(&[("a.yaml", &[&space, &map, &pod]), ("b.yaml", &[&shared])]);
        let others = BTreeSet::from([shared.clone()]);
        assert_eq!(superfluous(&before, &before, &others), []);
        let newer = Target { api_version: "v2".into(), ..pod.clone() };
        let rewritten = applied(&[("a.yaml", &[&space, &map, &newer]), ("b.yaml", &[&shared])]);
        assert_eq!(superfluous(&before, &rewritten, &others), []);
        // One object was moved to another file, another one was removed from its file.
        let moved = applied(&[("a.yaml", &[&space]), ("c.yaml", &[&map])]);
        assert_eq!(superfluous(&before, &moved, &others), std::slice::from_ref(&pod));
        assert_eq!(superfluous(&before, &Applied::new(), &others), [pod, map, space]);
        assert_eq!(superfluous(&before, &Applied::new(), &BTreeSet::new()).len(), 4);
    }
}
