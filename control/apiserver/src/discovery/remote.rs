//! Adds aggregated APIs to the discovery documents of this server.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::remotes::Remote;
use sampan_kinds::validation::view::{is_set, list, member, opt_text, text};

/// Adds aggregated APIs to the `APIGroupList` of `/apis`.
pub(super) fn add_groups(document: &mut Value, remotes: &[Arc<Remote>]) {
    let Some(groups) = document.get_mut("groups").and_then(Value::as_array_mut) else { return };
    for remote in remotes {
        match groups.iter_mut().find(|group| text(group, "name") == remote.group) {
            Some(group) => add_version(group, remote),
            None => groups.extend(group(None, &remote.group, std::slice::from_ref(remote))),
        }
    }
}

fn add_version(group: &mut Value, remote: &Remote) {
    let version =
        json!({"groupVersion": format!("{}/{}", remote.group, remote.version), "version": remote.version});
    if let Some(versions) = group.get_mut("versions").and_then(Value::as_array_mut) {
        versions.push(version);
    }
}

/// The `APIGroup` document of a group, with the versions that aggregated API servers serve. `own` is the document
/// with the versions that this server serves itself.
pub(super) fn group(own: Option<Value>, name: &str, remotes: &[Arc<Remote>]) -> Option<Value> {
    let versions: Vec<&Arc<Remote>> = remotes.iter().filter(|remote| remote.group == name).collect();
    let is_new = own.is_none();
    if is_new && versions.is_empty() {
        return None;
    }
    let mut group = own.unwrap_or_else(|| json!({"name": name, "versions": []}));
    for remote in versions {
        add_version(&mut group, remote);
    }
    let first = list(&group, "versions").first().cloned();
    if let Some(members) = group.as_object_mut().filter(|_| is_new) {
        members.insert("preferredVersion".to_owned(), first.unwrap_or_default());
    }
    Some(group)
}

/// Adds aggregated APIs to the `APIGroupDiscoveryList` of `/apis`. An API whose server is not available is listed
/// as stale and without resources.
pub(super) fn add_aggregated(document: &mut Value, remotes: &[Arc<Remote>]) {
    let Some(groups) = document.get_mut("items").and_then(Value::as_array_mut) else { return };
    for remote in remotes {
        let freshness = if remote.resources.is_some() { "Current" } else { "Stale" };
        let version =
            json!({"version": remote.version, "freshness": freshness, "resources": resources(remote)});
        let known = groups.iter_mut().find(|group| text(member(group, "metadata"), "name") == remote.group);
        match known.and_then(|group| group.get_mut("versions")).and_then(Value::as_array_mut) {
            Some(versions) => versions.push(version),
            None => groups.push(json!({"metadata": {"name": remote.group}, "versions": [version]})),
        }
    }
}

/// The resources of an aggregated API, each with its subresources.
fn resources(remote: &Remote) -> Vec<Value> {
    let all = remote.resources.as_ref().map(|resources| list(resources, "resources")).unwrap_or_default();
    let kind = |resource: &Value| {
        json!({"group": opt_text(resource, "group").unwrap_or(&remote.group),
            "version": opt_text(resource, "version").unwrap_or(&remote.version), "kind": text(resource, "kind")})
    };
    let main = all.iter().filter(|resource| !text(resource, "name").contains('/'));
    main.map(|resource| {
        let name = text(resource, "name");
        let mut found = Map::new();
        found.insert("resource".into(), name.into());
        found.insert("responseKind".into(), kind(resource));
        let scope = if is_set(resource, "namespaced") { "Namespaced" } else { "Cluster" };
        found.insert("scope".into(), scope.into());
        found.insert("singularResource".into(), text(resource, "singularName").into());
        for field in ["verbs", "shortNames", "categories"] {
            if let Some(value) = resource.get(field) {
                found.insert(field.into(), value.clone());
            }
        }
        let below = all.iter().filter_map(|sub| {
            let (of, subresource) = text(sub, "name").split_once('/')?;
            let value =
                json!({"subresource": subresource, "responseKind": kind(sub), "verbs": sub.get("verbs")});
            (of == name).then_some(value)
        });
        let below: Vec<Value> = below.collect();
        if !below.is_empty() {
            found.insert("subresources".into(), below.into());
        }
        Value::Object(found)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote(answers: bool) -> Arc<Remote> {
        let object = json!({"metadata": {"name": "v1.a.b"},
            "spec": {"group": "a.b", "version": "v1", "service": {"namespace": "n", "name": "s"}}});
        let mut remote = Remote::of(&object).unwrap();
        let resources = json!({"resources": [
            {"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["get"]},
            {"name": "things/scale", "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get"]},
        ]});
        remote.resources = answers.then_some(resources);
        Arc::new(remote)
    }

    #[test]
    fn groups_of_others_stand_beside_ours() {
        let mut plain = json!({"groups": [{"name": "apps", "versions": [{"version": "v1"}]}]});
        add_groups(&mut plain, &[remote(true)]);
        assert_eq!(
            plain["groups"][1]["preferredVersion"],
            json!({"groupVersion": "a.b/v1", "version": "v1"})
        );
        let own = json!({"name": "a.b", "versions": [{"version": "v2"}]});
        assert_eq!(
            group(Some(own), "a.b", &[remote(true)]).unwrap()["versions"].as_array().unwrap().len(),
            2
        );
        assert_eq!(group(None, "c.d", &[remote(true)]), None);
    }

    #[test]
    fn resources_of_others_have_their_subresources() {
        for (answers, freshness, count) in [(true, "Current", 1), (false, "Stale", 0)] {
            let mut document = json!({"items": []});
            add_aggregated(&mut document, &[remote(answers)]);
            let version = &document["items"][0]["versions"][0];
            assert_eq!(
                (&version["freshness"], version["resources"].as_array().unwrap().len()),
                (&json!(freshness), count)
            );
            if answers {
                assert_eq!(
                    version["resources"][0]["subresources"][0]["responseKind"]["group"],
                    "autoscaling"
                );
            }
        }
    }
}
