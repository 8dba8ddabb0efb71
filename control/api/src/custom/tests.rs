use serde_json::json;

use super::*;
use crate::schema::{self, Kind, ListType, Shape};

fn definition() -> Value {
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "replicas": {"type": "integer"},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}}},
    }}}});
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
                "shortNames": ["wd"]},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
                    "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                        "statusReplicasPath": ".status.replicas"}}},
                {"name": "v1alpha1", "served": false, "storage": false},
                {"name": "v1beta1", "served": true, "storage": false, "deprecated": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}}},
            ],
        },
    })
}

#[test]
fn a_definition_becomes_a_row_for_each_version_that_is_served() {
    let read = Definition::read(&definition()).unwrap();
    assert_eq!(read.storage_prefix, "example.com/widgets");
    let versions: Vec<&str> = read.served.iter().map(|row| row.version.as_str()).collect();
    assert_eq!(versions, ["v1", "v1beta1"]);
    assert_eq!(read.stored.version, "v1");
    let subresources: Vec<&str> = read.stored.subresources.iter().map(|sub| sub.name.as_str()).collect();
    assert_eq!(subresources, ["scale", "status"]);
    let deprecation = read.served.get(1).unwrap().custom.as_ref().unwrap().deprecation.as_deref();
    assert_eq!(deprecation, Some("example.com/v1beta1 Widget is deprecated"));
    assert_eq!(Definition::read(&definition()).unwrap(), read);
    let mut changed = definition();
    changed["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["description"] = "other".into();
    assert_ne!(Definition::read(&changed).unwrap().stored, read.stored);
}

#[test]
fn a_change_of_the_review_versions_alone_takes_effect() {
    let read = |version: &str| {
        let mut converted = definition();
        let webhook =
            json!({"clientConfig": {"url": "https://example.com"}, "conversionReviewVersions": [version]});
        converted["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
        Definition::read(&converted).unwrap().stored.custom.clone().unwrap()
    };
    let both = [read("v1beta1"), read("v1")];
    assert_eq!(both[1].conversion.as_ref().unwrap().versions, ["v1"]);
}

#[test]
fn a_definition_that_two_threads_read_at_once_is_known_until_both_drop_it() {
    let mut shared = definition();
    shared["spec"]["group"] = "threads.example.com".into();
    // Reading a large schema takes long enough for the threads to overlap, also on one core.
    let fields = (0..2000).map(|number| (format!("field{number}"), json!({"type": "string"})));
    shared["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] =
        Value::Object(fields.collect());
    for round in 0..10 {
        let start = std::sync::Barrier::new(2);
        let read = || {
            start.wait();
            Definition::read(&shared).unwrap()
        };
        let mut both = std::thread::scope(|scope| {
            let other = scope.spawn(read);
            vec![read(), other.join().unwrap()]
        });
        both.remove(round % 2);
        assert!(find(&both[0].stored.schema).is_some(), "round {round}");
    }
}

#[test]
fn the_schema_table_knows_a_custom_resource_while_it_is_served() {
    let mut only = definition();
    only["spec"]["group"] = "table.example.com".into();
    let read = Definition::read(&only).unwrap();
    let name = read.stored.schema.clone();
    let message = schema::message(&name).unwrap();
    assert!(message.custom);
    assert_eq!(message.kind, Some(("table.example.com", "v1", "Widget")));
    let Kind::Message(spec) = message.field("spec").unwrap().kind else { panic!("the spec has fields") };
    let ports = spec.get().field("ports").unwrap();
    assert_eq!((ports.shape, ports.list_type), (Shape::List, Some(ListType::Map(&["name"]))));
    assert_eq!(message.field("metadata").unwrap().message().unwrap().short_name(), "ObjectMeta");
    drop(read);
    assert!(schema::message(&name).is_none());
}
