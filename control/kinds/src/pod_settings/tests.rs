//! What pods read. The controllers' tests have the rollouts that follow.

use serde_json::{Value, json};

use super::*;

/// The keys of a group that a pod gets where only the objects named `there` exist; `None` if it lacks one.
fn keys(spec: &Value, group: Group) -> Option<String> {
    let there = json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": "Mw=="}});
    let mut keys = String::new();
    for read in reads(&json!({"spec": spec})).iter().filter(|read| read.group == group) {
        keys.extend(read.values((read.source.name == "there").then_some(&there))?.into_keys());
    }
    Some(keys)
}

#[test]
fn a_sub_path_reads_only_the_keys_below_it() {
    let plain = json!({"configMap": {"name": "there"}});
    let items =
        json!([{"key": "a", "path": "d/x"}, {"key": "b", "path": "./d/y"}, {"key": "c", "path": "dd"}]);
    let renamed = json!({"secret": {"secretName": "there", "items": items}});
    let sources = json!([{"secret": {"name": "there"}}, {"serviceAccountToken": {"path": "token"}}]);
    let projected = json!({"projected": {"sources": sources}});
    for (volume, field, path, expected) in [
        (&plain, "subPath", "a", Some("a")),
        (&plain, "subPath", "./c", Some("c")),
        (&plain, "subPath", ".", Some("abc")),
        (&plain, "subPath", "removed", None),
        (&plain, "subPathExpr", "$(POD)", Some("abc")),
        (&renamed, "subPath", "d/y", Some("b")),
        (&renamed, "subPath", "d", Some("ab")),
        (&projected, "subPath", "b", Some("b")),
        (&projected, "subPath", "token", Some("")),
        (&json!({"configMap": {"name": "gone"}}), "subPath", "a", None),
        (&json!({"configMap": {"name": "gone", "optional": true}}), "subPath", "a", Some("")),
        (&json!({"emptyDir": {}}), "subPath", "a", Some("")),
    ] {
        let mut volume = volume.clone();
        volume["name"] = json!("v");
        let spec =
            json!({"volumes": [volume], "containers": [{"volumeMounts": [{"name": "v", field: path}]}]});
        assert_eq!(keys(&spec, Group::SubPaths).as_deref(), expected, "{spec}");
    }
}

#[test]
fn variables_and_the_files_of_init_containers_are_read_at_the_start() {
    let spec = json!({
        "volumes": [{"name": "v", "configMap": {"name": "there"}}],
        "initContainers": [
            {"volumeMounts": [{"name": "v", "subPath": "a"}]},
            {"restartPolicy": "Always", "volumeMounts": [{"name": "v", "subPath": "b"}]},
        ],
        "containers": [{
            "env": [{"valueFrom": {"secretKeyRef": {"name": "there", "key": "c"}}}],
            "volumeMounts": [{"name": "v"}],
        }],
    });
    assert_eq!(Group::ALL.map(|group| keys(&spec, group).unwrap()), ["b", "ac", "abc"]);
}
